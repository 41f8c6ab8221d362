"""Runs made again: the same failure and the same trace in the simulator; on real clusters the same faults and operations."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters.builtin.builds import apply_limits, resolve_build, simulator_digest
from splitbrain.harness.analysis.findings import Failure, extract_failures
from splitbrain.harness.analysis.legacy import parse_legacy_reasons
from splitbrain.harness.campaigns.seed_search import simulate_seed
from splitbrain.harness.cluster import ClusterError, Fault, Trigger
from splitbrain.harness.commands.replay import _format_recurrence
from splitbrain.harness.commands.run import print_run_result
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario, scenario_as_run
from splitbrain.harness.failures.replay import _recurrence, format_run_timeline, load_replay_source, replay_simulated
from splitbrain.harness.failures.sim_to_real import is_failure_reproduced, translate_faults
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.__main__ import parse_limits
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.messages import Limits
from tests.support.sampling import some

CHAOS = Plan(cluster="sim", faults=("chaos",))
# Bugs that every few seeds show, by checks of all sorts: invariants of many names, histories, liveness.
OFTEN = (
    *("vote-twice", "vote-not-persisted", "votes-counted-by-message", "commits-older-term", "quorum-half"),
    *("truncates-on-reorder", "bad-conflict-hint", "no-dedup", "timeout-says-no", "step-down-says-no"),
)

LATER = pytest.mark.thorough
SCENARIO = Path(__file__).with_name("scenarios") / "no-dedup.json"


def failing(bug: str, count: int) -> list[RunResult]:
    """The first seeds that show a bug."""
    found: list[RunResult] = []
    for seed in range(1, 500):
        record = simulate_seed(msgspec.structs.replace(CHAOS, seed=seed, build=f"bug:{bug}"))
        if record.failure:
            found.append(record)
        if len(found) == count:
            break
    return found


def planned(record: RunResult) -> Plan:
    """The plan of a seed that was tried in memory."""
    return msgspec.structs.replace(CHAOS, seed=record.seed, build=record.build)


@pytest.mark.thorough
def test_replay_of_failing_seeds_comes_to_the_same_failures() -> None:
    """From the resolved scenario, as JSON, as a file has it: 50 seeds in the thorough suite."""
    replayed = 0
    checks = set()
    for bug in OFTEN:
        for first in failing(bug, some(5)):
            drawn = generate_scenario(planned(first))
            done = simulate(drawn)
            kept = msgspec.json.encode(scenario_as_run(drawn, done.log, first.failure))
            again = simulate(msgspec.json.decode(kept, type=Scenario))
            assert (again.failure, again.log.trace_hash) == (first.failure, first.trace_hash), (bug, first.seed)
            replayed += 1
            checks.add(str(first.failure))
    assert replayed == len(OFTEN) * some(5)
    assert len(checks) >= 8, checks


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    """A failing run with a folder."""
    out = tmp_path_factory.mktemp("first")
    return run_plan(
        msgspec.structs.replace(planned(failing("commits-older-term", 1)[0]), out=str(out)), SilentProgress()
    )


@pytest.mark.parametrize("bug", [pytest.param("commits-older-term", marks=LATER), "timeout-says-no"])
def test_the_command_comes_to_the_same_failure_on_the_same_way(
    bug: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    out, seed = str(tmp_path), failing(bug, 1)[0].seed
    made = ["--cluster", "sim", "--faults", "chaos", "--build", f"bug:{bug}", "--seed", str(seed), "--out", out]
    assert run_command_line(["run", *made]) == 1
    capsys.readouterr()
    assert run_command_line(["replay", "latest-violation", "--out", out, "--json"]) == 1
    told = json.loads(capsys.readouterr().out)
    assert (told["same_failure"], told["same_trace"], told["differs"]) == (True, True, [])
    assert told["expected"] == told["run"]["failure"]
    assert run_command_line(["replay", told["run"]["run"], "--out", out]) == 1  # a replay is a run, too
    page = capsys.readouterr().out
    assert "the same failure: " in page
    assert "every event was identical" in page
    assert " is elected in term " in page
    assert "splitbrain replay" in page


def test_a_scenario_file_is_replayed_and_another_build_does_not_fail(first: RunResult, tmp_path: Path) -> None:
    file = tmp_path / "story.json"
    file.write_bytes((Path(first.run) / "scenario.json").read_bytes())
    original = load_replay_source(tmp_path, str(file))
    again = replay_simulated(original, tmp_path, "", SilentProgress(), [])
    assert (again.outcome, again.same_failure, again.same_trace) == ("violation", True, None)
    right = replay_simulated(original, tmp_path, "current", SilentProgress(), [])
    assert (right.run.failure, right.same_failure) == (None, False)
    assert right.outcome != "violation"


def test_the_command_of_a_run_names_its_own_place_from_where_the_user_is(
    first: RunResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """What `latest-violation` names is another run as soon as the replay has ended, and is looked for below --out only."""
    monkeypatch.chdir(Path(first.run).parents[1])
    print_run_result(first)
    command = next(line for line in capsys.readouterr().out.splitlines() if line.startswith("replay "))
    here = Path(first.run).relative_to(Path.cwd())
    assert command.split() == ["replay", "./splitbrain", "replay", str(here)]
    original = load_replay_source(Path.cwd(), "latest-violation")
    elsewhere = tmp_path / "else where"
    again = replay_simulated(original, elsewhere, "", SilentProgress(), []).run
    words = shlex.split(again.command)
    assert words == ["./splitbrain", "replay", str(here), "--out", str(elsewhere)]
    assert run_command_line(words[1:]) == 1
    monkeypatch.chdir(tmp_path)
    far = shlex.split(replay_simulated(original, tmp_path / "results", "", SilentProgress(), []).run.command)
    assert far == ["./splitbrain", "replay", first.run]


def changed(run_folder: Path, tmp_path: Path, **facts: object) -> Path:
    """A copy of a run's folder with other facts in its run.json."""
    copy = tmp_path / "copied"
    copy.mkdir()
    known = json.loads((run_folder / "run.json").read_text())
    (copy / "run.json").write_text(json.dumps({**known, **facts}))
    (copy / "scenario.json").write_bytes((run_folder / "scenario.json").read_bytes())
    return copy


def test_what_differs_is_said_and_another_trace_is_no_fault_then(first: RunResult, tmp_path: Path) -> None:
    """The same trace is promised within one minor version of Python and one build; run.json names both."""
    host = {
        "python": "3.9.1",
        "system": "",
        "machine": json.loads((Path(first.run) / "run.json").read_text())["host"]["machine"],
    }
    copy = changed(Path(first.run), tmp_path, host=host, simulator="other", trace_hash="0" * 16)
    replay = replay_simulated(load_replay_source(tmp_path, str(copy)), tmp_path, "", SilentProgress(), [])
    assert replay.same_trace is False
    assert not replay.nondeterministic
    assert [sentence.split()[0] for sentence in replay.differences] == ["Python", "simulator"]
    assert simulator_digest() in replay.differences[1]
    assert replay.same_failure


def test_another_trace_of_the_same_build_exits_with_4(
    first: RunResult, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    copy = changed(Path(first.run), tmp_path, trace_hash="0" * 16)
    assert run_command_line(["replay", str(copy), "--out", str(tmp_path)]) == 4
    assert "an internal error" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments, sentence",
    [
        (("nonsense",), "no run 'nonsense'"),
        (("README.md",), "README.md cannot be replayed"),
        (("README.md", "--cluster", "locl"), "did you mean local?"),
        (("README.md", "--times", "0"), "--times must be 1 or more"),
    ],
)
def test_a_users_mistake_is_one_sentence(
    arguments: tuple[str, ...], sentence: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(Path(__file__).resolve().parents[3])
    assert run_command_line(["replay", *arguments]) == 2
    assert sentence in capsys.readouterr().err


def test_what_happened_is_told_in_order_and_the_last_of_much(first: RunResult, tmp_path: Path) -> None:
    told = format_run_timeline(Path(first.run))
    times = [float(line.split()[0]) for line in told if not line.startswith("(")]
    assert times == sorted(times)
    assert first.reasons[0].removeprefix("safety: ") in told[-1]
    with (tmp_path / "cluster.jsonl").open("w") as file:
        for number in range(100):
            file.write(json.dumps({"t": number, "node": "n1", "kind": "leader-elected", "term": number}) + "\n")
    assert format_run_timeline(tmp_path)[0] == "(60 earlier lines left out)"
    assert format_run_timeline(tmp_path)[-1].endswith("n1 is elected in term 99")


# --- what real clusters can do -------------------------------------------------------------------------------------------


def fault(id_: str, family: str, *targets: str, at: int | Trigger = 0, kind: str = "", **parameters: object) -> Fault:
    drawn = {"order": ("n1", "n2", "n3"), **parameters}
    return Fault(id_, family, kind or family, targets, drawn, at, 10**9)


def test_counterparts_are_what_the_table_says() -> None:
    schedule = (
        fault("a", "partition", "leader", kind="isolate", hold=True),
        fault("b", "power", "all", effects=3),
        fault("c", "clog", "actor", hold=True),
        fault("d", "stall", "n1", slow_ns=5),
        fault("e", "kill", "one", effects=2),
        fault("f", "delay", "n1", kind="slow-one", delay_ms=5, jitter_ms=0),
        fault("g", "disk", "n2", kind="full", room=20),
        fault("h", "pause", "n2"),
        fault("i", "members", "leader", kind="remove"),
        fault("j", "transfer", "leader", heir="n2"),
        fault("k", "power", "one", at=Trigger(on="leader-elected")),
        fault("l", "lie", "n1"),
    )
    local = translate_faults(schedule, 3)
    assert [(each.id, each.family, each.kind) for each in local.faults] == [
        ("a", "partition", "isolate"),
        ("b", "power", "power"),
        ("c", "clog", "clog"),
        ("d", "stall", "stall"),
        ("e", "kill", "kill"),
        ("f", "delay", "slow-one"),
        ("g", "disk", "full"),
        ("h", "pause", "pause"),
        ("i", "members", "remove"),
        ("j", "transfer", "transfer"),
        ("k", "kill", "kill"),
    ]
    assert all("effects" not in each.parameters for each in local.faults)
    assert local.left_out == ("l: lie: sim only",)
    assert len(local.changed) == 4
    alone = translate_faults(schedule, 1)
    assert [each.id for each in alone.faults] == ["b", "d", "e", "g", "h", "k"]


def test_what_waits_for_a_fault_that_is_left_out_is_left_out_too() -> None:
    schedule = (
        fault("a", "lie", "n1"),
        fault("b", "kill", "n1", at=Trigger(on="a:healed")),
        fault("c", "pause", "$b"),
        fault("d", "kill", "n2", at=Trigger(on="installed")),
    )
    found = translate_faults(schedule, 3)
    assert [each.id for each in found.faults] == ["d"]
    assert found.left_out == (
        "a: lie: sim only",
        "b: waits for a, which is left out",
        "c: waits for b, which is left out",
    )


def test_limits_reach_the_nodes_command_line_and_a_bugs_own_stay() -> None:
    wanted = Limits(election_min=150_000_000, pre_vote=False, check_quorum=1)
    build = apply_limits(resolve_build("current", "local"), wanted)
    assert build.argv[-2:] == build.node_options[-2:]
    assert parse_limits(build.argv[-1], Limits()) == wanted
    bug = apply_limits(resolve_build("bug:read-without-quorum", "local"), wanted)
    own = BUGS["read-without-quorum"].build.limits
    assert parse_limits(bug.argv[-1], own) == msgspec.structs.replace(wanted, check_quorum=own.check_quorum)
    assert apply_limits(build, Limits()) == build


def test_a_revision_whose_node_takes_no_limits_is_said_so(tmp_path: Path) -> None:
    (tmp_path / "raftnode").mkdir()
    (tmp_path / "raftnode" / "__init__.py").touch()
    (tmp_path / "raftnode" / "__main__.py").write_text("print('usage: raftnode --id ID')")
    old = msgspec.structs.replace(
        resolve_build("current", "local"), text="git:old", env={"PYTHONPATH": str(tmp_path)}, source=tmp_path
    )
    with pytest.raises(ClusterError, match=r"does not take the limits of this scenario \(window\)"):
        apply_limits(old, Limits(window=1))
    assert apply_limits(old, Limits()) == old


@pytest.mark.parametrize(
    "expected, found, same",
    [
        (Failure("invariant", "log-matching"), [Failure("invariant", "log-matching")], True),
        (Failure("invariant", "log-matching"), [Failure("history", "append")], True),
        (Failure("invariant", "log-matching"), [Failure("invariant", "one-vote-a-term")], False),
        (Failure("invariant", "match-is-true"), [Failure("invariant", "commit-on-quorum")], True),
        (Failure("invariant", "commit-not-late"), [Failure("history", "append")], False),
        (Failure("invariant", "log-matching"), [Failure("liveness", "reads")], False),
        (Failure("history", "append"), [Failure("history", "register")], True),
        (Failure("history", "append"), [Failure("invariant", "promise-kept")], False),
        (Failure("history", "append"), [Failure("invariant", "promise-kept"), Failure("history", "append")], True),
        (Failure("liveness", "commit"), [Failure("liveness", "reads")], True),
        (Failure("assertion", "no such command"), [Failure("assertion", "no such command")], True),
        (Failure("assertion", "no such command"), [Failure("assertion", "term # falls")], False),
        (Failure("liveness", "commit"), [], False),
        (None, [Failure("history", "append")], True),
        (None, [], False),
    ],
)
def test_a_failure_recurs_where_its_own_counterpart_is_seen(
    expected: Failure | None, found: list[Failure], same: object
) -> None:
    """Another violation of safety is not the same failure."""
    assert is_failure_reproduced(expected, found) is same


def test_what_recurs_what_is_another_what_passes_and_what_could_not_run_are_counted_apart(first: RunResult) -> None:
    """The rate is that of the same failure among all that ran."""
    expected = Failure("invariant", "log-matching")

    def came(outcome: str, *reasons: str) -> RunResult:
        found = parse_legacy_reasons(reasons)
        failure = next(iter(extract_failures(found)), None)
        return msgspec.structs.replace(first, outcome=outcome, reasons=list(reasons), failure=failure, findings=found)

    same = came("violation", "safety: append is not linearizable: ...", "safety: log-matching: n1 has ...")
    another = came("violation", "safety: one-vote-a-term: n1 votes twice")
    passed, idle = came("pass", "linearizable"), came("inconclusive", "not earned: ...")
    broken = came("infrastructure", "no port was free")
    found = _recurrence("local", expected, [same, same, another, passed, idle, broken], (), ())
    assert (found.times, found.same, found.another, found.passed, found.could_not_run) == (5, 2, 1, 2, 1)
    assert found.rate.value == 2 / 5
    sentence = _format_recurrence(found)
    assert "the same in 2 of 5 runs on local" in sentence
    assert "another failure in 1, none in 2 (1 of them inconclusive: not earned: ...); 1 could not run" in sentence
    none = _recurrence("local", expected, [broken, broken], (), ())
    assert none.rate.low is None
    assert "2 could not run" in _format_recurrence(none)


@pytest.mark.thorough
def test_a_simulated_failure_recurs_on_local_processes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """`--cluster local|docker` runs the resolved schedule there, k of n times, and reports the rate with an interval."""
    made = run_plan(
        msgspec.structs.replace(planned(failing("cas-before-log", 1)[0]), out=str(tmp_path)), SilentProgress()
    )
    assert run_command_line(
        ["replay", made.run, "--cluster", "local", "--times", "2", "--out", str(tmp_path), "--json"]
    ) in {0, 1, 3}
    told = json.loads(capsys.readouterr().out)
    assert told["times"] == len(told["runs"]) == 2
    assert told["rate"]["low"] <= told["rate"]["value"] <= told["rate"]["high"]
    scenario = msgspec.json.decode((Path(made.run) / "scenario.json").read_bytes(), type=Scenario)
    for one in told["runs"]:
        folder = Path(one["run"])
        assert one["cluster"] == "local"
        asked = msgspec.json.decode((folder / "scenario.json").read_bytes(), type=Scenario).operations
        assert asked is not None
        assert len(asked) > 0
        assert scenario.operations is not None
        assert {op.key for op in asked} <= {op.key for op in scenario.operations}


def test_a_run_of_another_store_is_not_made_again_with_our_own(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    scenario = msgspec.json.decode(SCENARIO.read_bytes())
    scenario["plan"] |= {"system": "etcd", "cluster": "local", "build": "current"}
    file = tmp_path / "foreign.json"
    file.write_bytes(msgspec.json.encode(scenario))
    assert run_command_line(["replay", str(file), "--cluster", "sim"]) == 2
    assert f"replay {file} --cluster local" in " ".join(capsys.readouterr().err.split())
