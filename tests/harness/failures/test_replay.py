"""Tests replays: the same failure and trace in the simulator, and the same faults and operations on real clusters."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters.builtin.builds import (
    add_raft_settings_to_command_line,
    hash_simulator_sources,
    resolve_build,
)
from splitbrain.harness.campaigns.seed_search import simulate_seed
from splitbrain.harness.cluster import ClusterError, Fault, Trigger
from splitbrain.harness.commands.replay import _format_recurrence
from splitbrain.harness.commands.run_output import print_run_result
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding, convert_violations_to_failure_records
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario, generate_scenario
from splitbrain.harness.failures.replay import compute_replay_statistics, replay_in_simulator
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.run_timeline import format_run_timeline
from splitbrain.harness.failures.sim_to_real import (
    TranslatedSchedule,
    convert_sim_faults_to_real_faults,
)
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.__main__ import parse_raft_settings_option
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.messages import Limits
from tests.support.harness.recorded_seeds import get_recorded_seed
from tests.support.sampling import REPETITION
from tests.support.source_tree import ROOT

CHAOS_PLAN = Plan(cluster="sim", faults=("chaos",))
# Every few seeds show these bugs. Together they cover many invariants, invalid histories and liveness.
FREQUENT_BUGS = (
    *("vote-twice", "vote-not-persisted", "votes-counted-by-message", "commits-older-term", "quorum-half"),
    *("truncates-on-reorder", "bad-conflict-hint", "no-dedup", "timeout-says-no", "step-down-says-no"),
)

STORED_SCENARIO = Path(__file__).with_name("scenarios") / "no-dedup.json"


def find_failing_seeds(bug: str, count: int) -> list[RunResult]:
    """Returns the results of the first seeds that show the bug."""
    results: list[RunResult] = []
    for seed in range(1, 500):
        if len(results) == count:
            break
        result = simulate_seed(msgspec.structs.replace(CHAOS_PLAN, seed=seed, build=f"bug:{bug}"))
        if result.failure:
            results.append(result)
    return results


def plan_of_result(result: RunResult) -> Plan:
    """Returns the plan of a seed that was simulated in memory."""
    return msgspec.structs.replace(CHAOS_PLAN, seed=result.seed, build=result.build)


@pytest.mark.thorough
@pytest.mark.parametrize("further_seeds", [0, pytest.param(5, marks=REPETITION)])
def test_stored_scenarios_of_failing_seeds_reproduce_their_failure_and_trace(further_seeds: int) -> None:
    replayed = 0
    checks = set()
    for bug in FREQUENT_BUGS:
        recorded = simulate_seed(msgspec.structs.replace(CHAOS_PLAN, seed=get_recorded_seed(bug), build=f"bug:{bug}"))
        for failed_seed in (recorded, *find_failing_seeds(bug, further_seeds)):
            assert failed_seed.failure, bug
            generated = generate_scenario(plan_of_result(failed_seed))
            run = simulate(generated)
            encoded = msgspec.json.encode(build_replay_scenario(generated, run.log, failed_seed.failure))
            replayed_run = simulate(msgspec.json.decode(encoded, type=Scenario))
            assert (replayed_run.failure, replayed_run.log.ending.trace_hash) == (
                failed_seed.failure,
                failed_seed.trace_hash,
            ), (bug, failed_seed.seed)
            replayed += 1
            checks.add(str(failed_seed.failure))
    assert replayed == len(FREQUENT_BUGS) * (1 + further_seeds)
    assert len(checks) >= 8, checks


@pytest.fixture(scope="module")
def original_run(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    """Returns a failing simulated run that has a folder."""
    out = tmp_path_factory.mktemp("first")
    seed = get_recorded_seed("commits-older-term")
    plan = msgspec.structs.replace(CHAOS_PLAN, seed=seed, build="bug:commits-older-term", out=str(out))
    return run_plan(plan, SilentProgress(), report=False)


@pytest.mark.parametrize("bug", ["commits-older-term", pytest.param("timeout-says-no", marks=pytest.mark.thorough)])
@pytest.mark.usefixtures("without_reports")
def test_replay_command_reproduces_the_failure_and_the_trace(
    bug: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    out, seed = str(tmp_path), get_recorded_seed(bug)
    options = ["--cluster", "sim", "--faults", "chaos", "--build", f"bug:{bug}", "--seed", str(seed), "--out", out]
    assert run_command_line(["run", *options]) == 1
    capsys.readouterr()
    assert run_command_line(["replay", "latest-violation", "--out", out, "--json"]) == 1
    output = json.loads(capsys.readouterr().out)
    assert (output["same_failure"], output["same_trace"], output["differs"]) == (True, True, [])
    assert output["expected"] == output["run"]["failure"]
    # The folder of a replay can itself be replayed.
    assert run_command_line(["replay", output["run"]["run"], "--out", out]) == 1
    printed = capsys.readouterr().out
    assert "the same failure: " in printed
    assert "every event was identical" in printed
    assert " is elected in term " in printed
    assert "splitbrain replay" in printed


@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
def test_scenario_file_fails_with_its_own_build_but_not_with_the_correct_build(
    original_run: RunResult, tmp_path: Path
) -> None:
    file = tmp_path / "standalone.json"
    file.write_bytes((Path(original_run.run) / "scenario.json").read_bytes())
    source = load_run_or_scenario_to_replay(tmp_path, str(file))
    replayed_run = replay_in_simulator(source, tmp_path, "", SilentProgress(), [])
    assert (replayed_run.outcome, replayed_run.same_failure, replayed_run.same_trace) == (Outcome.VIOLATION, True, None)
    correct_replay = replay_in_simulator(source, tmp_path, "current", SilentProgress(), [])
    assert (correct_replay.run.failure, correct_replay.same_failure) == (None, False)
    assert correct_replay.outcome != Outcome.VIOLATION


@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
def test_printed_replay_command_names_the_run_by_its_path(
    original_run: RunResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """`latest-violation` would mean another run after the replay, and is only looked up below `--out`."""
    monkeypatch.chdir(Path(original_run.run).parents[1])
    print_run_result(original_run)
    command = next(line for line in capsys.readouterr().out.splitlines() if line.startswith("replay "))
    relative_path = Path(original_run.run).relative_to(Path.cwd())
    assert command.split() == ["replay", "./splitbrain", "replay", str(relative_path)]
    source = load_run_or_scenario_to_replay(Path.cwd(), "latest-violation")
    other_results = tmp_path / "else where"
    replayed_run = replay_in_simulator(source, other_results, "", SilentProgress(), []).run
    arguments = shlex.split(replayed_run.command)
    assert arguments == ["./splitbrain", "replay", str(relative_path), "--out", str(other_results)]
    assert run_command_line(arguments[1:]) == 1
    monkeypatch.chdir(tmp_path)
    absolute_arguments = shlex.split(
        replay_in_simulator(source, tmp_path / "results", "", SilentProgress(), []).run.command
    )
    assert absolute_arguments == ["./splitbrain", "replay", original_run.run]


def copy_run_with_metadata(run_folder: Path, tmp_path: Path, **metadata: object) -> Path:
    """Copies a run's scenario and run.json into a new folder, and replaces some of the metadata."""
    copy = tmp_path / "copied"
    copy.mkdir()
    original_metadata = json.loads((run_folder / "run.json").read_text())
    (copy / "run.json").write_text(json.dumps({**original_metadata, **metadata}))
    (copy / "scenario.json").write_bytes((run_folder / "scenario.json").read_bytes())
    return copy


@pytest.mark.usefixtures("without_reports")
def test_different_trace_is_expected_if_python_or_the_simulator_has_changed(
    original_run: RunResult, tmp_path: Path
) -> None:
    host = {
        "python": "3.9.1",
        "system": "",
        "machine": json.loads((Path(original_run.run) / "run.json").read_text())["host"]["machine"],
    }
    copy = copy_run_with_metadata(Path(original_run.run), tmp_path, host=host, simulator="other", trace_hash="0" * 16)
    replay = replay_in_simulator(
        load_run_or_scenario_to_replay(tmp_path, str(copy)), tmp_path, "", SilentProgress(), []
    )
    assert replay.same_trace is False
    assert not replay.nondeterministic
    assert [message.split()[0] for message in replay.differences] == ["Python", "simulator"]
    assert hash_simulator_sources() in replay.differences[1]
    assert replay.same_failure


@pytest.mark.usefixtures("without_reports")
def test_different_trace_with_the_same_versions_exits_with_status_4(
    original_run: RunResult, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    copy = copy_run_with_metadata(Path(original_run.run), tmp_path, trace_hash="0" * 16)
    assert run_command_line(["replay", str(copy), "--out", str(tmp_path)]) == 4
    assert "an internal error" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments, message",
    [
        (("nonsense",), "no run 'nonsense'"),
        (("README.md",), "README.md cannot be replayed"),
        (("README.md", "--cluster", "locl"), "did you mean local?"),
        (("README.md", "--times", "0"), "--times must be 1 or more"),
    ],
)
def test_invalid_replay_command_prints_a_usage_error(
    arguments: tuple[str, ...], message: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(ROOT)
    assert run_command_line(["replay", *arguments]) == 2
    assert message in capsys.readouterr().err


def test_timeline_is_ordered_and_keeps_only_its_last_lines(original_run: RunResult, tmp_path: Path) -> None:
    timeline = format_run_timeline(Path(original_run.run))
    times = [float(line.split()[0]) for line in timeline if not line.startswith("(")]
    assert times == sorted(times)
    assert original_run.reasons[0].removeprefix("safety: ") in timeline[-1]
    with (tmp_path / "cluster.jsonl").open("w") as file:
        for number in range(100):
            file.write(json.dumps({"t": number, "node": "n1", "kind": "leader-elected", "term": number}) + "\n")
    assert format_run_timeline(tmp_path)[0] == "(60 earlier lines left out)"
    assert format_run_timeline(tmp_path)[-1].endswith("n1 is elected in term 99")


# --- Replays on real clusters ---


def make_fault(
    id_: str, fault_type: str, *targets: str, at: int | Trigger = 0, kind: str = "", **parameters: object
) -> Fault:
    generated = {"order": ("n1", "n2", "n3"), **parameters}
    return Fault(id_, fault_type, kind or fault_type, targets, generated, at, 10**9)


def test_simulated_faults_are_translated_to_their_real_counterparts() -> None:
    schedule = (
        make_fault("a", "partition", "leader", kind="isolate", hold=True),
        make_fault("b", "power", "all", effects=3),
        make_fault("c", "clog", "actor", hold=True),
        make_fault("d", "stall", "n1", slow_ns=5),
        make_fault("e", "kill", "one", effects=2),
        make_fault("f", "delay", "n1", kind="slow-one", delay_ms=5, jitter_ms=0),
        make_fault("g", "disk", "n2", kind="full", room=20),
        make_fault("h", "pause", "n2"),
        make_fault("i", "members", "leader", kind="remove"),
        make_fault("j", "transfer", "leader", heir="n2"),
        make_fault("k", "power", "one", at=Trigger(on="leader-elected")),
        make_fault("l", "lie", "n1"),
    )
    local = convert_sim_faults_to_real_faults(schedule, 3)
    assert [(fault.id, fault.family, fault.kind) for fault in local.faults] == [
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
    assert all("effects" not in fault.parameters for fault in local.faults)
    assert local.left_out == ("l: lie: sim only",)
    assert len(local.changed) == 4
    single_node = convert_sim_faults_to_real_faults(schedule, 1)
    assert [fault.id for fault in single_node.faults] == ["b", "d", "e", "g", "h", "k"]


def test_faults_that_depend_on_an_omitted_fault_are_omitted_too() -> None:
    schedule = (
        make_fault("a", "lie", "n1"),
        make_fault("b", "kill", "n1", at=Trigger(on="a:healed")),
        make_fault("c", "pause", "$b"),
        make_fault("d", "kill", "n2", at=Trigger(on="installed")),
    )
    translated = convert_sim_faults_to_real_faults(schedule, 3)
    assert [fault.id for fault in translated.faults] == ["d"]
    assert translated.left_out == (
        "a: lie: sim only",
        "b: waits for a, which is left out",
        "c: waits for b, which is left out",
    )


def test_limits_are_passed_to_the_node_without_overriding_those_of_a_bug() -> None:
    limits = Limits(election_min=150_000_000, pre_vote=False, check_quorum=1)
    build = add_raft_settings_to_command_line(resolve_build("current", "local"), limits)
    assert build.argv[-2:] == build.node_options[-2:]
    assert parse_raft_settings_option(build.argv[-1], Limits()) == limits
    bug = add_raft_settings_to_command_line(resolve_build("bug:read-without-quorum", "local"), limits)
    bug_limits = BUGS["read-without-quorum"].build.limits
    assert parse_raft_settings_option(bug.argv[-1], bug_limits) == msgspec.structs.replace(
        limits, check_quorum=bug_limits.check_quorum
    )
    assert add_raft_settings_to_command_line(build, Limits()) == build


def test_revision_without_support_for_limits_raises_an_error(tmp_path: Path) -> None:
    (tmp_path / "raftnode").mkdir()
    (tmp_path / "raftnode" / "__init__.py").touch()
    (tmp_path / "raftnode" / "__main__.py").write_text("print('usage: raftnode --id ID')")
    old = msgspec.structs.replace(
        resolve_build("current", "local"), name="git:old", env={"PYTHONPATH": str(tmp_path)}, source=tmp_path
    )
    with pytest.raises(ClusterError, match=r"does not take the limits of this scenario \(window\)"):
        add_raft_settings_to_command_line(old, Limits(window=1))
    assert add_raft_settings_to_command_line(old, Limits()) == old


def test_statistics_count_same_other_passed_and_broken_runs_separately(original_run: RunResult) -> None:
    expected = Scenario(Plan(), Conditions(), (), failure=FailedCheck(Check.INVARIANT, "log-matching"))

    def make_result(outcome: Outcome, reason: str, *findings: Finding) -> RunResult:
        failure = next(iter(convert_violations_to_failure_records(findings)), None)
        return msgspec.structs.replace(
            original_run, outcome=outcome, reasons=[reason], failure=failure, findings=[*findings]
        )

    invalid_history = Finding(Outcome.VIOLATION, Check.HISTORY, subject="append")
    log_mismatch = Finding(Outcome.VIOLATION, Check.INVARIANT, "log-matching")
    double_vote = Finding(Outcome.VIOLATION, Check.INVARIANT, "one-vote-a-term")
    same = make_result(Outcome.VIOLATION, "the logs differ", invalid_history, log_mismatch)
    another = make_result(Outcome.VIOLATION, "n1 votes twice", double_vote)
    passed = make_result(Outcome.PASS, "linearizable")
    idle = make_result(Outcome.INCONCLUSIVE, "too few operations")
    broken = make_result(Outcome.INFRASTRUCTURE, "no port was free")
    statistics = compute_replay_statistics(
        "local",
        expected,
        [same, same, another, passed, idle, broken],
        TranslatedSchedule((), (), ()),
    )
    assert (statistics.times, statistics.same, statistics.another) == (5, 2, 1)
    assert (statistics.passed, statistics.could_not_run) == (2, 1)
    assert statistics.rate.value == 2 / 5
    message = _format_recurrence(statistics)
    assert "the same in 2 of 5 runs on local" in message
    assert "another failure in 1, none in 2 (1 of them inconclusive: too few operations); 1 could not run" in message
    without_results = compute_replay_statistics("local", expected, [broken, broken], TranslatedSchedule((), (), ()))
    assert without_results.rate.low is None
    assert "2 could not run" in _format_recurrence(without_results)


@pytest.mark.thorough
def test_replay_on_local_processes_uses_the_recorded_operations_and_reports_a_rate(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    simulated_run = run_plan(
        msgspec.structs.replace(plan_of_result(find_failing_seeds("cas-before-log", 1)[0]), out=str(tmp_path)),
        SilentProgress(),
    )
    assert run_command_line(
        ["replay", simulated_run.run, "--cluster", "local", "--times", "2", "--out", str(tmp_path), "--json"]
    ) in {0, 1, 3}
    output = json.loads(capsys.readouterr().out)
    assert output["times"] == len(output["runs"]) == 2
    assert output["rate"]["low"] <= output["rate"]["value"] <= output["rate"]["high"]
    scenario = msgspec.json.decode((Path(simulated_run.run) / "scenario.json").read_bytes(), type=Scenario)
    for real_run in output["runs"]:
        folder = Path(real_run["run"])
        assert real_run["cluster"] == "local"
        operations = msgspec.json.decode((folder / "scenario.json").read_bytes(), type=Scenario).operations
        assert operations is not None
        assert len(operations) > 0
        assert scenario.operations is not None
        assert {op.key for op in operations} <= {op.key for op in scenario.operations}


def test_run_of_another_store_cannot_be_replayed_in_the_simulator(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    scenario = msgspec.json.decode(STORED_SCENARIO.read_bytes())
    scenario["plan"] |= {"system": "etcd", "cluster": "local", "build": "current"}
    file = tmp_path / "foreign.json"
    file.write_bytes(msgspec.json.encode(scenario))
    assert run_command_line(["replay", str(file), "--cluster", "sim"]) == 2
    assert f"replay {file} --cluster local" in " ".join(capsys.readouterr().err.split())
