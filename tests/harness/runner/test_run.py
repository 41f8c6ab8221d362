"""A run from top to bottom, over a cluster in memory and virtual time."""

from __future__ import annotations

import errno
import itertools
import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pandas as pd
import pytest

from splitbrain.checker import Budget, History, Model, Verdict
from splitbrain.harness import run_dir
from splitbrain.harness.analysis import analyze as judge_module
from splitbrain.harness.cluster import (
    NANOSECONDS,
    ClusterError,
    Completion,
    Fault,
    FaultTime,
    NodeEvent,
    OperationAttempt,
    OperationRequest,
    Trigger,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver import scenario
from splitbrain.harness.reports import run_report
from splitbrain.harness.run_dir import ResultsWriteError, RunFolder, find_run_folder
from splitbrain.harness.runner import cluster_lifecycle, run_result
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_cluster import LATENCY_NS, MILLISECOND, FakeCluster, correct_response
from tests.support.harness.sample_run_folder import write_run_folder

Runner = Callable[..., RunResult]
READS = {"read", "elements"}
FIRED = ("triggered", "installed", "healed")


@pytest.fixture
def make_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Runner:
    def make(fake: FakeCluster, *, drawn: bool = False, **options: Any) -> RunResult:
        """Without its tables and pages, which take most of the time, unless they are asked for."""
        monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", lambda **_: fake)
        plan = Plan(**{"seconds": 12.0, "rate": 100.0, "concurrency": 10, "out": str(tmp_path), **options})
        with monkeypatch.context() as patch:
            if not drawn:
                patch.setattr(run_result, "_draw", lambda *_: None)
            return run_plan(plan, SilentProgress())

    return make


def lines(record: RunResult, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(record.run) / name).read_text().splitlines()]


def test_a_right_store_under_faults_that_bite_passes_and_leaves_its_folder(make_run: Runner, tmp_path: Path) -> None:
    cluster = FakeCluster()
    record = make_run(cluster, faults=("partition", "kill", "pause"), drawn=True)
    assert (record.outcome, record.explanation) == ("pass", None)
    assert cluster.close_count == 1
    folder = Path(record.run)
    names = {path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()}
    expected = {"run.json", "schedule.json", "history.jsonl", "faults.jsonl", "cluster.jsonl", "report.html"}
    assert expected | {"checks/register.json", "checks/append.json", "tables/operations.parquet"} <= names
    kept = json.loads((folder / "run.json").read_text())
    assert (kept["phase"], kept["outcome"], kept["seed"]) == ("reported", "pass", 1)
    assert all(floor["met"] for floor in kept["floors"])
    assert find_run_folder(tmp_path, "latest") == folder


@pytest.mark.parametrize("lost", [False, True], ids=["pass", "violation"])
def test_the_nodes_data_are_kept_unless_the_run_passed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, lost: bool
) -> None:
    """nodes/<n>/ has standard output and the event logs, and the data directory after a failure."""

    def opener(folder: Path, **_: Any) -> FakeCluster:
        (folder / "nodes" / "n1" / "data").mkdir(parents=True)
        fake = FakeCluster()
        fake.respond = forgetful if lost else fake.respond
        return fake

    def forgetful(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        return (
            OperationAttempt("n1", 200, body={"value": None})
            if request.f in READS
            else correct_response(request, state)
        )

    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", opener)
    record = run_plan(Plan(seconds=12.0, rate=100.0, concurrency=10, out=str(tmp_path)), SilentProgress())
    assert record.outcome == ("violation" if lost else "pass"), record.reasons
    assert (Path(record.run) / "nodes" / "n1" / "data").exists() == lost


def test_a_plain_run_stands_in_the_list_of_all_runs(make_run: Runner, tmp_path: Path) -> None:
    """results/index.html lists all runs, failing ones first, with links."""
    first, second = make_run(FakeCluster(), drawn=True), make_run(FakeCluster(), seed=2, drawn=True)
    page = (tmp_path / "index.html").read_text()
    for record in (first, second):
        assert f'href="runs/{Path(record.run).name}/report.html"' in page
    assert sorted(pd.read_parquet(tmp_path / "runs.parquet")["seed"]) == [1, 2]


def test_a_list_that_cannot_be_written_changes_no_outcome(make_run: Runner, tmp_path: Path) -> None:
    (tmp_path / "index.html").mkdir()
    record = make_run(FakeCluster(), drawn=True)
    assert record.outcome == "pass"
    assert (Path(record.run) / "report.html").is_file()


def test_what_a_run_keeps_names_no_folder_of_this_machine(
    make_run: Runner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Folders of runs are sent to others."""
    monkeypatch.chdir(tmp_path)
    folder = Path(make_run(FakeCluster(), out="kept", drawn=True).run)
    assert [path for path in folder.rglob("*") if path.is_file() and str(tmp_path).encode() in path.read_bytes()] == []


def test_one_operation_is_one_invoke_and_one_completion_and_time_never_goes_back(make_run: Runner) -> None:
    events = lines(make_run(FakeCluster()), "history.jsonl")
    assert [event["i"] for event in events] == list(range(len(events)))
    assert all(one["t"] <= two["t"] for one, two in itertools.pairwise(events))
    by_op: dict[str, list[str]] = {}
    for event in events:
        by_op.setdefault(event["op"], []).append(event["type"])
    assert all(types in (["invoke", "ok"], ["invoke", "fail"]) for types in by_op.values())


def test_the_load_is_open_loop_at_the_rate_that_was_asked(make_run: Runner) -> None:
    events = lines(make_run(FakeCluster(), rate=200.0), "history.jsonl")
    invoked = [event for event in events if event["type"] == "invoke" and event["t"] < 12 * NANOSECONDS]
    assert len(invoked) == pytest.approx(12 * 200, rel=0.1)


def test_the_same_seed_asks_the_same_of_the_same_cluster(make_run: Runner) -> None:
    first, second, other = (lines(make_run(FakeCluster(), seed=seed), "history.jsonl") for seed in (5, 5, 6))
    assert first == second
    assert first != other


@pytest.mark.parametrize("families", [("partition", "kill"), ("pause",), ("delay",)])
def test_a_nemesis_that_does_nothing_earns_no_pass(make_run: Runner, families: tuple[str, ...]) -> None:
    cluster = FakeCluster()
    cluster.faults_take_effect = False
    record = make_run(cluster, faults=families)
    assert record.outcome == "inconclusive"
    assert "took effect" in record.reasons[0]
    assert record.extended_seconds == 0, "more time would not have helped"


def keyed(name: str, at: FaultTime, until: FaultTime, family: str = "kill", target: str = "actor") -> Fault:
    return Fault(name, family, family, (target,), {"order": ("n1", "n2", "n3", "n4", "n5")}, at, until)


def with_schedule(monkeypatch: pytest.MonkeyPatch, *faults: Fault) -> None:
    monkeypatch.setattr(scenario, "draw_schedule", lambda *_: faults)


def test_a_fault_follows_the_event_that_its_trigger_names_and_hits_the_node_whose_event_it_was(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both instants are recorded: when the trigger fired, and when the fault took effect."""
    lasting = Trigger(on="installed", after=500 * MILLISECOND)
    with_schedule(
        monkeypatch,
        keyed("f1", 3 * NANOSECONDS, lasting, target="leader"),
        keyed("f2", Trigger(on="leader-elected", after=3 * MILLISECOND), lasting),
        keyed("f3", Trigger(on="f2:healed"), lasting, target="$f1"),
    )
    cluster = FakeCluster()
    record = make_run(cluster, faults=("kill",))
    steps = [each for each in lines(record, "faults.jsonl") if each["phase"] in {"triggered", "installed", "healed"}]
    elected, installed, healed = (next(each["t"] for each in steps if each["phase"] == name) for name in FIRED)
    assert [(each["fault"], each["phase"], each["t"] - elected) for each in steps][:4] == [
        ("f1", "installed", -300 * MILLISECOND),
        ("f2", "triggered", 0),
        ("f2", "installed", 3 * MILLISECOND),
        ("f1", "healed", 200 * MILLISECOND),
    ]
    assert (installed, healed) == (3 * NANOSECONDS, 3 * NANOSECONDS + 500 * MILLISECOND)
    assert [(at, fault.id, fault.targets) for at, fault in cluster.injected] == [
        (3 * NANOSECONDS, "f1", ("leader",)),
        (elected + 3 * MILLISECOND, "f2", ("n3",)),
        (elected + 503 * MILLISECOND, "f3", ("n2",)),
    ]
    assert record.outcome == "pass", record.reasons
    kept = json.loads((Path(record.run) / "schedule.json").read_text())
    assert kept[1]["at"] == {"on": "leader-elected", "nth": 1, "after": 3 * MILLISECOND, "within": 0, "node": ""}
    assert kept[1]["targets"] == ["actor"]
    assert "leader-elected" in cluster.subscribed_kinds


@pytest.mark.parametrize("elects", [True, False])
def test_a_kill_of_the_leader_waits_for_one_until_its_end(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch, *, elects: bool
) -> None:
    tenth = NANOSECONDS // 10
    first = keyed("f1", 30 * tenth, 35 * tenth, target="leader")
    second = keyed("f2", 31 * tenth, 40 * tenth, target="leader")
    with_schedule(monkeypatch, first, second)
    cluster = FakeCluster()
    cluster.elects_leaders = elects
    make_run(cluster, faults=("kill",))
    elected, end = 33 * tenth, second.until
    assert [at for at, _ in cluster.injected] == [first.at, elected if elects else end]


def test_clients_operations_are_events_too(make_run: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    lasting = Trigger(on="installed", after=500 * MILLISECOND)
    with_schedule(
        monkeypatch,
        keyed("f1", Trigger(on="op-invoked", nth=7), lasting, "pause"),
        keyed("f2", Trigger(on="op-ok", nth=400, node="n1"), lasting, "pause"),
    )
    cluster = FakeCluster()
    record = make_run(cluster, faults=("pause",))
    events = lines(record, "history.jsonl")
    asked = [event for event in events if event["type"] == "invoke"][6]
    answered = [event for event in events if event["type"] == "ok" and event["node"] == "n1"][399]
    home = f"n{asked['worker'] % 5 + 1}"
    assert [(at, fault.targets) for at, fault in cluster.injected] == [
        (asked["t"], (home,)),
        (answered["t"], ("n1",)),
    ]
    assert record.outcome == "pass", record.reasons


def test_a_moment_that_does_not_come_is_told_and_a_further_fault_follows_if_no_other_of_its_family_came(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    lasting = Trigger(on="installed", after=500 * MILLISECOND)
    never = keyed("f9", Trigger(on="cut", nth=3, within=4 * NANOSECONDS), lasting, "pause")
    timed = keyed("f1", 3 * NANOSECONDS, 4 * NANOSECONDS, "pause", "n1")
    with_schedule(monkeypatch, timed, never)
    record = make_run(FakeCluster(), faults=("pause",), drawn=True)
    (told,) = [each for each in lines(record, "faults.jsonl") if each["fault"] == "f9"]
    assert (told["phase"], told["t"]) == ("not-reached", 4 * NANOSECONDS)
    assert told["evidence"] == {"reason": "cut 3 did not come by 4 s"}
    assert record.outcome == "pass", record.reasons
    assert "f9 (pause actor at cut 3): cut 3 did not come by 4 s" in (Path(record.run) / "report.html").read_text()
    figures = pd.read_csv(Path(record.run) / "tables" / "summary.csv").set_index("name")["value"]
    assert (figures["faults"], figures["faults_not_reached"]) == (1, 1)
    with_schedule(monkeypatch, never)
    record = make_run(FakeCluster(), faults=("pause",), drawn=True)
    assert (record.outcome, record.extended_for) == ("pass", ["pause faults that started"])


def test_a_fault_that_nothing_ends_is_healed_at_the_end_of_the_faults(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_schedule(monkeypatch, keyed("f1", 3 * NANOSECONDS, Trigger(on="cut"), "pause", "n1"))
    record = make_run(FakeCluster(), faults=("pause",))
    steps = {each["phase"]: each["t"] for each in lines(record, "faults.jsonl")}
    assert steps["end-not-reached"] == steps["healed"] == Plan(seconds=12.0).faults_end_ns
    assert record.outcome == "pass", record.reasons


def test_a_broken_invariant_that_the_cluster_itself_sees_ends_the_run(make_run: Runner) -> None:
    class Watching(FakeCluster):
        def poll(self, until: int) -> list[Any]:
            found = super().poll(until)
            if 4 * NANOSECONDS < self.now() < 5 * NANOSECONDS:
                fields = {"rule": "election-safety", "cause": "", "sentence": "election-safety: two leaders in term 3"}
                found.append(NodeEvent("n2", "invariant-broken", self.now(), fields))
            return found

    record = make_run(Watching())
    assert (record.outcome, record.reasons[0]) == ("violation", "safety: election-safety: two leaders in term 3")
    assert lines(record, "history.jsonl")[-1]["t"] < 5 * NANOSECONDS


def test_kills_of_the_leader_that_force_no_election_earn_no_pass(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.elects_leaders = False
    record = make_run(cluster, faults=("kill",))
    assert record.outcome == "inconclusive"
    assert any("elections after kills of the leader" in reason for reason in record.reasons)


def test_clients_that_never_get_an_ok_earn_no_pass(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.respond = lambda _request, _state: OperationAttempt("n1", error="timeout")
    record = make_run(cluster, recovery_seconds=1.0)
    assert record.outcome != "pass"
    assert any("register write operations answered before the faults" in reason for reason in record.reasons)
    processes = [event["process"] for event in lines(record, "history.jsonl") if event["type"] == "info"]
    assert len(processes) == len(set(processes))
    assert processes


def test_a_lost_write_is_a_violation_with_a_sentence_and_a_counterexample(make_run: Runner, tmp_path: Path) -> None:
    count = itertools.count()

    def forgetful(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.f == "append" and next(count) % 50 == 49:
            return OperationAttempt("n1", 200, body={"index": 1})
        return correct_response(request, state)

    cluster = FakeCluster()
    cluster.respond = forgetful
    record = make_run(cluster, drawn=True)
    assert record.outcome == "violation"
    assert record.reasons[0].startswith("safety: append is not linearizable: ")
    assert record.explanation
    folder = find_run_folder(tmp_path, "latest-violation")
    assert folder == Path(record.run)
    assert (folder / "counterexample" / "explain.md").exists()


@pytest.mark.slow
def test_a_failed_run_leaves_little_of_what_its_nodes_wrote_and_can_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_dir, "MOST_OF_NODES", 1000)
    said: list[str] = []

    class Listening(SilentProgress):
        def print_message(self, sentence: str) -> None:
            said.append(sentence)

    def opened(*, folder: Path, **_: Any) -> FakeCluster:
        (folder / "nodes" / "n1" / "data").mkdir(parents=True)
        for name in ("stderr.log", "data/small", "data/large"):
            (folder / "nodes" / "n1" / name).write_bytes(b"x" * (5000 if name == "data/large" else 300))
        cluster = FakeCluster()
        cluster.respond = lambda request, state: (
            OperationAttempt("n1", 200, body={"value": 77}) if request.f == "read" else correct_response(request, state)
        )
        return cluster

    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", opened)
    plan = Plan(seconds=12.0, rate=100.0, concurrency=10, workloads=("register",), faults=(), out=str(tmp_path))
    folder = Path(run_plan(plan, Listening()).run)
    left = {str(path.relative_to(folder)) for path in folder.glob("nodes/**/*") if path.is_file()}
    assert left == {"nodes/n1/stderr.log", "nodes/n1/data/small", "nodes/left-out.txt"}
    assert (folder / "nodes" / "left-out.txt").read_text() == "5000 bytes of n1/data/large\n"
    assert any("nodes/left-out.txt" in each for each in said)
    page = (folder / "report.html").read_text()
    run_report.write_report(folder)
    assert (folder / "report.html").read_text() == page
    without_a_page = Path(run_scenario(scenario.generate_scenario(plan), SilentProgress(), report=False).run)
    assert not (without_a_page / "nodes" / "n1" / "data" / "large").exists(), "bisect leaves many such runs"


def test_the_moment_of_a_failure_is_known_by_the_clock(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    end = json.loads((folder / "history.jsonl").read_text().splitlines()[-1])["t"] / NANOSECONDS
    os.utime(folder / "history.jsonl", (1000 + end, 1000 + end))
    assert run_result._broke_at(folder) == pytest.approx(1005.12, abs=0.01)


GARBAGE = ("garbage", 7, {"of": "another kind"}, True)


@pytest.mark.parametrize("garbage", GARBAGE)
def test_an_answer_outside_the_model_is_a_violation_and_the_other_workload_is_judged(
    make_run: Runner, garbage: object
) -> None:
    """It used to end the run as a mistake of the user's, with whatever else had been proved."""

    def absurd(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.f in READS and request.key.startswith("a"):
            return OperationAttempt("n1", 200, body={"value": garbage})
        return correct_response(request, state)

    cluster = FakeCluster()
    cluster.respond = absurd
    record = make_run(cluster, drawn=True)
    assert record.outcome == "violation"
    assert record.reasons[0].startswith("safety: append is not linearizable: the read of a")
    assert f"a read of a list must give a list, this is {garbage!r}" in record.reasons[0]
    folder = Path(record.run)
    verdicts = {name: json.loads((folder / "checks" / f"{name}.json").read_text()) for name in ("append", "register")}
    assert [verdict["verdict"] for verdict in verdicts.values()] == ["invalid", "valid"]
    assert (folder / "counterexample" / "explain.md").exists()


@pytest.mark.parametrize("garbage", [*GARBAGE, None, [1, "x", {}, None, [2]], [[], 1.5, -0.0], 2**70])
def test_whatever_a_store_answers_it_is_judged(make_run: Runner, garbage: object) -> None:
    cluster = FakeCluster()
    cluster.respond = lambda request, state: (
        OperationAttempt("n1", 200, body={"value": garbage}) if request.f in READS else correct_response(request, state)
    )
    assert make_run(cluster).outcome == "violation"


def test_answers_without_what_they_must_tell_end_no_run(make_run: Runner) -> None:
    def mute(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        return msgspec.structs.replace(correct_response(request, state), body={})

    cluster = FakeCluster()
    cluster.respond = mute
    record = make_run(cluster, recovery_seconds=1.0)
    assert record.outcome != "pass"
    assert lines(record, "history.jsonl")[-1]["t"] >= 12 * NANOSECONDS
    assert any("append read operations answered before the faults" in reason for reason in record.reasons)


def test_a_check_that_breaks_hides_no_violation_of_another_workload(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = judge_module.check

    def breaks(history: History, model: Model, budget: Budget) -> Verdict:
        if model.name == "cas-register":
            raise ZeroDivisionError("by chance")
        return whole(history, model, budget)

    monkeypatch.setattr(judge_module, "check", breaks)
    record = make_run(FakeCluster())
    assert record.outcome == "infrastructure"
    assert record.reasons[0].startswith("register was not judged: internal error: ZeroDivision")
    cluster = FakeCluster()
    cluster.respond = lambda request, state: (
        OperationAttempt("n1", 200, body={"value": None}) if request.f in READS else correct_response(request, state)
    )
    record = make_run(cluster)
    assert record.outcome == "violation"
    assert record.reasons[0].startswith("safety: append is not linearizable")


def test_a_mistake_of_our_own_in_the_midst_of_a_run_hides_no_violation(make_run: Runner) -> None:
    class Breaking(FakeCluster):
        def poll(self, until: int) -> list[Any]:
            if self.now() > 4 * NANOSECONDS:
                raise ZeroDivisionError("by chance")
            return super().poll(until)

    assert make_run(Breaking()).outcome == "infrastructure"
    cluster = Breaking()
    cluster.respond = lambda request, state: (
        OperationAttempt("n1", 200, body={"value": None}) if request.f in READS else correct_response(request, state)
    )
    assert make_run(cluster).outcome == "violation"


def test_a_history_whose_last_line_is_torn_is_judged(make_run: Runner, tmp_path: Path) -> None:
    """So it is when the disk is full."""

    class Tearing(FakeCluster):
        def close(self) -> None:
            (history,) = tmp_path.glob("runs/*/history.jsonl")
            with history.open("a") as file:
                file.write('{"i":99')

    assert make_run(Tearing()).outcome == "pass"


def test_two_leaders_in_a_term_are_a_violation_after_what_the_clients_saw(make_run: Runner, tmp_path: Path) -> None:
    class Split(FakeCluster):
        def close(self) -> None:
            (nodes,) = tmp_path.glob("runs/*/nodes")
            for node in ("n2", "n5"):
                (nodes / node).mkdir()
                (nodes / node / "events.jsonl").write_text('{"kind":"leader-elected","term":13}\n')

    record = make_run(Split(), drawn=True)
    assert (record.outcome, record.reasons) == (
        "violation",
        ["safety: election-safety: two leaders in term 13: n2 and n5"],
    )
    kept = json.loads((Path(record.run) / "checks" / "invariants.json").read_text())
    assert (kept["verdict"], kept["broken"]) == ("invalid", ["election-safety: two leaders in term 13: n2 and n5"])
    assert "two leaders in term 13: n2 and n5" in (Path(record.run) / "report.html").read_text()
    shutil.rmtree(record.run)
    cluster = Split()
    cluster.respond = lambda request, state: (
        OperationAttempt("n1", 200, body={"value": None}) if request.f in READS else correct_response(request, state)
    )
    reasons = make_run(cluster, drawn=True).reasons
    subjects = list(dict.fromkeys(reason.partition(":")[2][:10] for reason in reasons))[:3]
    assert subjects == [" register ", " append is", " election-"], "\n".join(reasons)


def test_a_node_that_dies_by_itself_ends_the_run_with_its_last_lines(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.node_exit_at_ns = 3 * NANOSECONDS
    record = make_run(cluster)
    assert record.outcome == "infrastructure"
    assert record.reasons[0] == (
        "n2 died without having been killed (exit 3): the store itself may have crashed. Read its log in nodes/n2/ of the"
        " run's folder, and repair what ended it; its last lines: out of paper"
    )
    assert lines(record, "history.jsonl")[-1]["t"] < 4 * NANOSECONDS


@pytest.mark.parametrize(
    "crashed, silent, outcome", [(True, False, "violation"), (False, True, "violation"), (False, False, "pass")]
)
def test_a_node_that_ends_by_itself_is_a_finding_and_the_run_goes_on(
    make_run: Runner, *, crashed: bool, silent: bool, outcome: str
) -> None:
    """It is started again: whether it comes up only later, or never, is seen at the end."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns = 3 * NANOSECONDS
    cluster.exit_fields = {"starts_again": True, "crashed": crashed}
    if silent:
        cluster.respond = lambda request, state: (
            OperationAttempt("n2", error="connect-failed", sent=False)
            if request.preferred_node == "n2"
            else correct_response(request, state)
        )
    record = make_run(cluster)
    assert record.outcome == outcome
    assert lines(record, "history.jsonl")[-1]["t"] > 9 * NANOSECONDS
    if outcome == "violation":
        assert record.reasons[0].startswith(
            "safety: exit: n2 ended" if crashed else "safety: exit: n2 could not start again"
        )
        assert "; its last lines: out of paper; exit status 3 at 3.0 s" in record.reasons[0]


@pytest.mark.parametrize("crashed", [True, False])
def test_only_a_crash_loop_that_is_a_violation_already_ends_the_run_early(make_run: Runner, *, crashed: bool) -> None:
    """A node that has never accepted connections may yet come up, so it gets all the time for recovery."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns, cluster.node_exit_interval_ns = 3 * NANOSECONDS, NANOSECONDS
    cluster.exit_fields = {"starts_again": True, "crashed": crashed}
    cluster.respond = lambda request, state: (
        OperationAttempt("n2", error="connect-failed", sent=False)
        if request.preferred_node == "n2"
        else correct_response(request, state)
    )
    record = make_run(cluster)
    assert record.reasons[0].startswith("safety: exit: n2")
    assert (cluster.now() < 12 * NANOSECONDS) if crashed else (cluster.now() > 30 * NANOSECONDS)


@pytest.mark.parametrize("words", [{"code": 137}, {"last_lines": ["write failed: No space left on device"]}])
def test_what_this_machine_has_ended_is_no_crash_of_the_store(make_run: Runner, words: dict[str, Any]) -> None:
    """Memory or disk were short; a shell that started the store hands the signal on as a status."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns = 3 * NANOSECONDS
    cluster.exit_fields = {"starts_again": True, "crashed": True, **words}
    assert make_run(cluster).outcome == "infrastructure"


@pytest.mark.parametrize("family", ["members", "clock"])
def test_a_node_may_end_when_it_was_removed_or_cannot_trust_its_clock(make_run: Runner, family: str) -> None:
    cluster = FakeCluster()
    cluster.exit_fields = {"starts_again": True, "crashed": True}
    cluster.node_exits_under = family
    record = make_run(cluster, faults=(family,))
    assert cluster.node_exits_under == ""
    assert record.outcome == "pass", record.reasons


def test_a_node_may_not_end_because_another_ones_clock_is_wrong(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.exit_fields = {"starts_again": True, "crashed": True}
    cluster.node_exits_under = "clock"
    cluster._elect_next_leader(0)  # n3 leads now, which the fault hits
    record = make_run(cluster, faults=("clock",))
    assert record.outcome == "violation"
    assert record.reasons[0].startswith("safety: exit: n2 ended by itself")


def test_a_node_may_end_when_its_clock_is_set_right(make_run: Runner) -> None:
    """That may turn it back by a day."""

    class TurnsBack(FakeCluster):
        def heal(self, fault: str) -> None:
            super().heal(fault)
            self.node_exit_at_ns = self.node_exit_at_ns or self.now() + 100 * MILLISECOND

    cluster = TurnsBack()
    cluster.exit_fields = {"starts_again": True, "crashed": True}
    record = make_run(cluster, faults=("clock",))
    assert record.outcome == "pass", record.reasons
    assert "n2 ended, and started again" in record.reasons[0]


def test_ctrl_c_heals_stops_and_judges_what_there_is(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.interrupt_at_ns = 4 * NANOSECONDS
    record = make_run(cluster)
    assert cluster.close_count == 1
    assert record.outcome == "inconclusive"
    assert record.reasons[0] == "interrupted before the end"
    assert record.operations["ok"] > 100


def test_ctrl_c_does_not_hide_a_violation(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.interrupt_at_ns = 4 * NANOSECONDS
    cluster.respond = lambda request, state: (
        OperationAttempt("n1", 200, body={"value": None}) if request.f in READS else correct_response(request, state)
    )
    assert make_run(cluster).outcome == "violation"


@pytest.mark.parametrize("where", ["close", "check", "write_tables"])
def test_ctrl_c_later_on_stops_what_is_left_and_keeps_what_there_is(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """Taking down ends first, however often somebody asks for haste; a checker or a report is given up."""
    cluster = FakeCluster()

    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    owner = {"close": cluster, "check": judge_module, "write_tables": run_result}[where]
    monkeypatch.setattr(owner, where, interrupted)
    record = make_run(cluster, drawn=True)
    assert record.outcome == "inconclusive"
    assert "interrupted before the end" in record.reasons
    kept = json.loads((Path(record.run) / "run.json").read_text())
    assert kept["phase"] == ("checked" if where == "write_tables" else "reported")
    if where == "check":
        assert json.loads((Path(record.run) / "checks" / "append.json").read_text())["verdict"] == "unknown"


def test_ctrl_c_while_the_report_is_drawn_does_not_hide_a_violation(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(_: Path) -> None:
        raise KeyboardInterrupt

    cluster = FakeCluster()
    cluster.respond = lambda request, state: (
        OperationAttempt("n1", 200, body={"value": None}) if request.f in READS else correct_response(request, state)
    )
    monkeypatch.setattr(run_result, "write_tables", interrupted)
    assert make_run(cluster, drawn=True).outcome == "violation"


def test_what_cannot_be_taken_down_is_told_and_what_was_seen_is_judged(make_run: Runner) -> None:
    class Stuck(FakeCluster):
        def close(self) -> None:
            raise ClusterError("the run's network could not be removed: in use")

    record = make_run(Stuck())
    assert (record.outcome, record.reasons[0]) == (
        "infrastructure",
        "the run's network could not be removed: in use",
    )
    assert record.operations["ok"] > 100


def test_a_disk_that_fills_up_is_infrastructure(make_run: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    class Filling(FakeCluster):
        def poll(self, until: int) -> list[Any]:
            if self.now() > 4 * NANOSECONDS:
                raise OSError(errno.ENOSPC, "No space left on device")
            return super().poll(until)

    record = make_run(Filling())
    assert record.outcome == "infrastructure"
    assert "No space left on device" in record.reasons[0]


def test_a_cluster_that_does_not_start_is_infrastructure_and_keeps_its_reason(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(**_: Any) -> FakeCluster:
        raise ClusterError("no free port between 1 and 2")

    cluster = FakeCluster()
    make_run(cluster)
    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "docker", broken)
    record = make_run(cluster, cluster="docker")
    assert (record.outcome, record.reasons[0]) == ("infrastructure", "no free port between 1 and 2")


def test_a_fault_that_the_machine_cannot_do_is_said_before_the_run(make_run: Runner) -> None:
    cluster = FakeCluster()
    cluster.unsupported_faults = {"pause": "Operation not permitted"}
    record = make_run(cluster, faults=("partition", "pause"))
    assert record.outcome == "infrastructure"
    assert record.reasons[0] == "pause faults do not work here with --cluster local: Operation not permitted"
    assert record.operations["ok"] == 0


def test_final_reads_ask_for_every_key_at_every_node(make_run: Runner) -> None:
    asked: list[tuple[str, str]] = []

    def noting(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.preferred_node:
            asked.append((request.preferred_node, request.key))
        return correct_response(request, state)

    cluster = FakeCluster()
    cluster.respond = noting
    events = lines(make_run(cluster), "history.jsonl")
    keys = {event["key"] for event in events}
    assert set(asked) >= {(node, key) for node in cluster.node_ids for key in keys}


def test_unanswered_final_reads_are_asked_again_until_recovery_is_over(make_run: Runner) -> None:
    silent_until = 14 * NANOSECONDS
    cluster = FakeCluster()

    def late(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if cluster.now() > 12 * NANOSECONDS + 100 * MILLISECOND and cluster.now() < silent_until:
            return OperationAttempt("n1", 503, "no-leader", definite=True)
        return correct_response(request, state)

    cluster.respond = late
    assert make_run(cluster).outcome == "pass"


def test_a_node_that_serves_nobody_once_all_has_healed_is_named(make_run: Runner) -> None:
    """Its clients go on to the next node, and that one's answers used to count as its own."""
    cluster = FakeCluster()

    def without_n4(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        answer = correct_response(request, state)
        return msgspec.structs.replace(answer, node="n5") if request.preferred_node == "n4" else answer

    cluster.respond = without_n4
    record = make_run(cluster, recovery_seconds=1.0)
    assert record.outcome == "violation"
    assert record.reasons[0] == (
        "liveness: after all faults had healed, n4 answered no read of append and n4 answered no read of register,"
        " though this machine itself did not stall"
    )
    last = json.loads((Path(record.run) / "run.json").read_text())["floors"][-1]
    assert (last["name"], last["met"]) == ("final reads at every node", False)


@pytest.mark.parametrize("all_answer, outcome", [(True, "violation"), (False, "pass")])
def test_a_node_that_stays_unavailable_serves_nobody_where_all_nodes_answered_before(
    make_run: Runner, *, all_answer: bool, outcome: str
) -> None:
    """Where only the leader answers, its followers may say so in that way."""

    class WithoutN4(FakeCluster):
        def submit(self, request: OperationRequest) -> None:
            home = self.node_ids[request.worker % len(self.node_ids)] if all_answer else "n1"
            answer = msgspec.structs.replace(
                correct_response(request, self._state), node=request.preferred_node or home
            )
            unavailable = OperationAttempt("n4", error="KeyError", body={"answered": 503})
            attempts = (
                (unavailable, msgspec.structs.replace(answer, node="n1"))
                if request.preferred_node == "n4"
                else (answer,)
            )
            self._schedule_report(LATENCY_NS, Completion(request.worker, request.op, attempts))

    record = make_run(WithoutN4(), recovery_seconds=1.0)
    assert record.outcome == outcome, record.reasons
    assert ("n4 answered no read" in record.reasons[0]) == all_answer


def test_a_node_that_serves_late_is_asked_again_until_it_does(make_run: Runner) -> None:
    cluster = FakeCluster()

    def late_n4(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        answer = correct_response(request, state)
        late = request.preferred_node == "n4" and cluster.now() < 13 * NANOSECONDS
        return msgspec.structs.replace(answer, node="n5") if late else answer

    cluster.respond = late_n4
    assert make_run(cluster).outcome == "pass"


def test_results_that_cannot_be_written_are_said_before_anything_starts(tmp_path: Path) -> None:
    blocked = tmp_path / "file"
    blocked.write_text("in the way")
    with pytest.raises(ResultsWriteError, match=r"cannot write results to .*choose another place with --out"):
        run_plan(Plan(out=str(blocked)), SilentProgress())


def test_what_happened_before_the_start_has_a_time_below_zero(make_run: Runner) -> None:
    """Else the first leader would seem to be elected in the middle of the run, perhaps after it was killed."""
    cluster = FakeCluster()
    cluster._clock = 3 * NANOSECONDS
    elected = [line for line in lines(make_run(cluster), "cluster.jsonl") if line["kind"] == "leader-elected"]
    assert elected[0]["t"] == -3 * NANOSECONDS
    assert all(line["t"] > 0 for line in elected[1:])


class Watching:
    """Stands for the processes that check a run while it goes on: after so many looks they have proved a violation."""

    def __init__(self, looks: int) -> None:
        self.looks, self.closed = looks, 0

    def proved(self) -> bool:
        self.looks -= 1
        return self.looks < 0

    def close(self) -> list[str]:
        self.closed += 1
        return []


@pytest.mark.parametrize("lost, outcome", [(True, "violation"), (False, "infrastructure")])
def test_a_run_stops_at_the_first_violation_and_the_check_of_the_whole_is_what_counts(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch, *, lost: bool, outcome: str
) -> None:
    """The run can stop at the first violation; it heals, and checks what there is."""
    watching = Watching(looks=700)
    monkeypatch.setattr(cluster_lifecycle, "StreamingChecks", lambda *_: watching)

    def forgetful(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        return (
            OperationAttempt("n1", 200, body={"value": None})
            if request.f in READS
            else correct_response(request, state)
        )

    cluster = FakeCluster()
    cluster.respond = forgetful if lost else cluster.respond
    record = make_run(cluster, stop_at_violation=True, faults=("partition",), seconds=60.0)
    assert record.outcome == outcome
    assert "stopped before the end, at the first violation" in record.reasons
    retracted = "the live check stopped the run, but the check of the whole history found no violation"
    assert (retracted in record.reasons) != lost
    assert (watching.closed, cluster.close_count) == (1, 1)
    assert lines(record, "history.jsonl")[-1]["t"] < 30 * NANOSECONDS
    steps = [step["phase"] for step in lines(record, "faults.jsonl")]
    assert steps.count("installed") == steps.count("heal-shown")
    assert "--stop-at-violation" in record.command


@pytest.mark.parametrize("name", ["checks/", "run.json"])
@pytest.mark.parametrize("lost, outcome", [(True, "violation"), (False, "infrastructure")])
def test_a_verdict_that_cannot_be_written_is_told_all_the_same(
    make_run: Runner, monkeypatch: pytest.MonkeyPatch, *, name: str, lost: bool, outcome: str
) -> None:
    """Nothing that fails later can turn a violation into something else."""
    write = RunFolder.write_json

    def full(folder: RunFolder, place: str, value: Any) -> None:
        if place.startswith(name) and (name != "run.json" or value["phase"] == "checked"):
            raise OSError(errno.ENOSPC, "No space left on device")
        write(folder, place, value)

    def forgetful(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        return (
            OperationAttempt("n1", 200, body={"value": None})
            if request.f in READS
            else correct_response(request, state)
        )

    monkeypatch.setattr(RunFolder, "write", full)
    cluster = FakeCluster()
    cluster.respond = forgetful if lost else cluster.respond
    record = make_run(cluster)
    assert record.outcome == outcome
    assert bool(record.explanation) == lost
    assert any("could not be written: [Errno 28] No space left on device" in reason for reason in record.reasons)
