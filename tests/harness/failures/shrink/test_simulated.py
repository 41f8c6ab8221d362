"""Tests that a shrunk simulated run has the same failure, fails as often with other salts, and is minimal."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from benchmarks import shrink_planted_bugs
from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns import auto_shrink
from splitbrain.harness.campaigns.tallies import FailureBucket, FailureExample
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.driver.scenario import Scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.failure_summary import simulate_and_record_events
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.shrink import passes, simulated
from splitbrain.harness.failures.shrink.acceptance import AcceptanceRule
from splitbrain.harness.failures.shrink.metrics import FailureRate
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.shrink.simulated import (
    ShrinkEnd,
    ShrinkResult,
    reproduces_failure,
    shrink_simulated_run,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.scripted_load import PlannedOp
from tests.support.harness.shrink_minimality import find_removable_parts, salt_if_accepted, single_removal_candidates
from tests.support.sampling import scaled_count

CHAOS_PLAN = Plan(cluster="sim", faults=("chaos",))


def find_failing_scenario(bug: str, strategy: str = "storm") -> Scenario:
    """Returns the first chaos scenario that shows the bug. Its seed changes whenever the chaos generator does."""
    for seed in range(1, 1000):
        plan = msgspec.structs.replace(CHAOS_PLAN, build=f"bug:{bug}", seed=seed, strategy=strategy)
        if simulate(scenario := generate_scenario(plan)).failure:
            return scenario
    raise AssertionError(f"no seed shows {bug}")


@pytest.fixture(scope="module", autouse=True)
def _scale_salts() -> Iterator[None]:
    """Makes the shrinker simulate each candidate with fewer salts. The commands of the manual use all."""
    counts = tuple(min(scaled_count(count), count // 3) for count in simulated.SALT_COUNTS)
    held_out = simulated.HELD_OUT_SALTS
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulated, "SALT_COUNTS", counts)
        patch.setattr(simulated, "ACCEPTANCE_SALTS", simulated.ACCEPTANCE_SALTS[: max(counts)])
        patch.setattr(simulated, "HELD_OUT_SALTS", held_out[: scaled_count(len(held_out))])
        yield


@pytest.fixture(scope="module")
def original() -> Scenario:
    return find_failing_scenario("vote-not-persisted")


@pytest.fixture(scope="module")
def shrunk(original: Scenario) -> ShrinkResult:
    """Returns the result of shrinking a run with many faults."""
    return shrink_simulated_run(original, 300.0, SilentProgress())


@pytest.mark.thorough
def test_no_single_part_of_the_result_can_be_removed(shrunk: ShrinkResult) -> None:
    assert shrunk.minimal
    scenario, failure = shrunk.scenario, Failure("promise-kept")
    assert scenario.signature.startswith(failure.signature)
    assert salt_if_accepted(scenario, failure, shrunk.asked) == scenario.salt
    assert len(single_removal_candidates(scenario)) >= 3
    assert find_removable_parts(scenario, failure, shrunk.asked) == []


def test_result_is_small_and_fails_with_as_many_salts_as_the_original(shrunk: ShrinkResult) -> None:
    assert shrunk.before.faults > 4
    assert shrunk.after.faults <= 4
    assert shrunk.after.operations <= 12
    failure = Failure("promise-kept")
    for required in shrunk.asked:
        salts = range(1, required.tried + 1)
        assert sum(reproduces_failure(shrunk.scenario, failure, salt) for salt in salts) >= required.failed > 0
    assert 0 < len(shrunk.scenario.summary) <= 12
    assert not shrunk.fragile


@pytest.mark.thorough
def test_result_does_not_depend_on_the_number_of_processes(original: Scenario, shrunk: ShrinkResult) -> None:
    again = shrink_simulated_run(original, 300.0, SilentProgress(), processes=1)
    assert encode_scenario(again.scenario) == encode_scenario(shrunk.scenario)
    # With more processes, more candidates are simulated speculatively.
    assert again.candidates <= shrunk.candidates


def test_acceptance_does_not_depend_on_the_order_of_the_failing_salts() -> None:
    """A streak of salts without a failure must not reject a candidate that reaches the required rates in the end."""
    fails_by_salt = [
        *[False, False, True, False, True, True, False],
        *[True] * 5,
        *[False, True, True, True, True, True, True],
    ]
    fails_by_salt += [*[False] * 4, True, True, False, False, True, False, *[True] * 7]
    rule = AcceptanceRule([FailureRate(7, 12), FailureRate(20, 36)])
    while salts := rule.next_salts():
        rule.record_results([fails_by_salt[salt - 1] for salt in salts])
    assert rule.is_accepted
    assert rule.first_failing_salt == 3


def test_candidate_with_a_different_failure_does_not_count() -> None:
    """A smaller scenario that breaks another invariant shows another bug."""
    scenario = find_failing_scenario("leader-counts-itself-twice")
    failure = Failure("commit-on-quorum")
    assert reproduces_failure(scenario, failure)
    assert not reproduces_failure(scenario, Failure("promise-kept"))
    assert salt_if_accepted(scenario, failure, [FailureRate(0, 12)]) == 0
    assert salt_if_accepted(scenario, failure, [FailureRate(13, 12)]) is None


@pytest.mark.thorough
def test_exhausted_budget_returns_the_best_scenario_so_far_as_not_minimal(original: Scenario) -> None:
    result = shrink_simulated_run(original, 0.01, SilentProgress())
    assert result.ended_by == ShrinkEnd.BUDGET
    assert not result.minimal
    assert reproduces_failure(result.scenario, Failure("promise-kept"))


class InterruptingProgress(SilentProgress):
    """Simulates Ctrl-C at the first status that starts with `prefix`. By default, any status matches."""

    def __init__(self, prefix: str | tuple[str, ...] = "") -> None:
        self._prefix = prefix

    def update_progress(self, seconds: float, total_seconds: float, status: str) -> None:
        if status.startswith(self._prefix):
            raise KeyboardInterrupt


@pytest.mark.thorough
def test_ctrl_c_returns_the_best_scenario_so_far_as_not_minimal(original: Scenario) -> None:
    progress = InterruptingProgress(("0 faults", "1 fault,", "2 faults"))
    result = shrink_simulated_run(original, 300.0, progress, processes=1)
    assert result.ended_by == ShrinkEnd.INTERRUPT
    assert not result.minimal
    assert result.after.faults < result.before.faults
    assert reproduces_failure(result.scenario, Failure("promise-kept"))
    assert result.scenario.summary


def test_ctrl_c_during_the_final_measurement_keeps_the_scenario(original: Scenario) -> None:
    progress = InterruptingProgress("measuring how often the result fails")
    try:
        result = shrink_simulated_run(original, 0.01, progress, processes=1)
    except KeyboardInterrupt:
        pytest.fail("the interrupt discarded the scenario")
    assert result.ended_by == ShrinkEnd.INTERRUPT
    assert result.rate.tried == 0
    assert reproduces_failure(result.scenario, Failure("promise-kept"))


def test_ctrl_c_in_a_campaign_saves_the_current_scenario_and_skips_the_other_failures(original, tmp_path, monkeypatch):
    scenario = replace_scenario_fields(original, failure=simulate(original).failure)
    (tmp_path / "scenario.json").write_bytes(encode_scenario(scenario))
    example = FailureExample(cell=0, seed=1, build="", reason="", operation_count=1, command="", run=str(tmp_path))
    first, second = FailureBucket("first", 0, example), FailureBucket("second", 0, example)
    groups = [SimpleNamespace(signatures=[bucket.signature], best_bucket=bucket) for bucket in (first, second)]
    report = SimpleNamespace(groups=groups, results=SimpleNamespace(elapsed_seconds=1))
    monkeypatch.setattr(auto_shrink, "_should_shrink_group", lambda *_: True)
    monkeypatch.setattr(auto_shrink, "SilentProgress", InterruptingProgress)

    auto_shrink.shrink_new_failures(report, SilentProgress())

    assert decode_scenario(Path(first.example.scenario).read_bytes()).failure == scenario.failure
    assert second.example == example


def test_ctrl_c_stops_the_shrink_benchmark_before_it_saves_a_partial_result(original, tmp_path, monkeypatch):
    monkeypatch.setattr(shrink_planted_bugs, "SilentProgress", InterruptingProgress)
    with pytest.raises(KeyboardInterrupt):
        shrink_planted_bugs.shrink_and_save("example-bug", original, 300.0, tmp_path)
    assert not (tmp_path / "example-bug.json").exists()


def test_command_prints_its_result_if_the_budget_ends_before_the_original_is_measured(shrunk, tmp_path, capsys):
    path = tmp_path / "scenario.json"
    path.write_bytes(encode_scenario(shrunk.scenario))
    assert run_command_line(["shrink", str(path), "--out", str(path), "--budget", "0.001"]) == 0
    output = capsys.readouterr().out
    assert "simulations with other delays and disks" in output
    assert "(before:" not in output


# --- Shrink passes ---


def make_partition(name: str, targets: tuple[str, ...], order: tuple[str, ...], at: int | Trigger = 0) -> Fault:
    return Fault(name, "partition", "isolate", targets, {"order": order}, at, 2_000_000_000)


def make_appends_by(*workers: int) -> tuple[PlannedOp, ...]:
    return tuple(PlannedOp(index, worker, "append", "append", "a1", index) for index, worker in enumerate(workers))


LEADER_PARTITION = make_partition("once", ("leader",), ("n1", "n2", "n3", "n4", "n5"))
FIVE_NODE_SCENARIO = Scenario(
    Plan(cluster="sim", faults=("chaos",), nodes=5, concurrency=10),
    conditions=generate_scenario(CHAOS_PLAN).conditions,
    faults=(
        make_partition("both", ("n2", "n4"), ("n5", "n4", "n3", "n2", "n1")),
        make_partition("gone", ("n1",), ("n1", "n2", "n3", "n4", "n5")),
        make_partition("whoever", ("leader",), ("n1", "n2", "n3", "n4", "n5"), Trigger(on="appended", node="n5")),
    ),
    operations=make_appends_by(0, 6, 3, 8, 9),
)


def test_remaining_nodes_keep_their_faults_and_clients_under_new_names() -> None:
    reduced = passes.restrict_scenario_to_nodes(FIVE_NODE_SCENARIO, ["n2", "n4", "n5"])
    assert reduced.plan.node_ids == ("n1", "n2", "n3")
    assert [(fault.id, fault.targets, fault.parameters["order"]) for fault in reduced.faults] == [
        ("both", ("n1", "n2"), ("n3", "n2", "n1")),
        ("whoever", ("leader",), ("n1", "n2", "n3")),
    ]
    assert reduced.faults[1].at == Trigger(on="appended", node="n3")
    # Worker 6 belonged to n2, workers 3 and 8 to n4, and worker 9 to n5. Worker 0 belonged to the removed n1.
    node_indexes = [operation.worker % 3 for operation in reduced.operations or ()]
    assert node_indexes == [0, 0, 1, 1, 2]
    assert len({operation.worker for operation in reduced.operations or ()}) == 5


def test_cluster_with_joining_nodes_is_tried_with_all_nodes_as_founders() -> None:
    scenario = generate_scenario(Plan(cluster="sim", nodes=3))
    grown = replace_scenario_fields(scenario, conditions=msgspec.structs.replace(scenario.conditions, founders=1))
    assert [edit(grown) for edit in passes.propose_default_sim_parameters(grown)] == [scenario]
    assert passes.propose_default_sim_parameters(scenario) == []


def test_operations_and_faults_after_the_end_of_a_shortened_run_are_removed() -> None:
    late = replace_scenario_fields(
        FIVE_NODE_SCENARIO, operations=(PlannedOp(5_000_000_000, 7, "register", "read", "r1"), *make_appends_by(1, 1))
    )
    reduced = passes.prune_unused_scenario_data(
        replace_scenario_fields(late, seconds=1.0, faults=(make_partition("late", ("n1",), ("n1",), 3_000_000_000),))
    )
    assert reduced.faults == ()
    assert [operation.worker for operation in reduced.operations or ()] == [1, 1]
    assert reduced.plan.workloads == ("append",)
    assert reduced.plan.concurrency == 2


def test_fixed_time_becomes_a_trigger_that_fires_at_the_same_time() -> None:
    timed = msgspec.structs.replace(LEADER_PARTITION, at=900_000_000, until=1_200_000_000)
    scenario = replace_scenario_fields(FIVE_NODE_SCENARIO, faults=(timed,), build="current", seconds=2.0)
    simulation = simulate_and_record_events(scenario)
    candidates = list(passes.generate_scenarios_with_event_trigger(scenario, timed, simulation.trigger_events))
    assert {candidate.faults[0].at.on for candidate in candidates} >= {"appended", "op-ok"}
    for candidate in candidates:
        assert candidate.faults[0].until == Trigger(on="installed", after=300_000_000)
        installed = [step.at for step in simulate(candidate).log.faults.steps if step.phase == FaultPhase.INSTALLED]
        assert installed == [900_000_000], candidate.faults[0].at


# --- The scenario file and the command ---


def test_scenario_file_has_short_lines_and_survives_a_round_trip(shrunk: ShrinkResult) -> None:
    text = encode_scenario(shrunk.scenario)
    assert decode_scenario(text) == msgspec.json.decode(msgspec.json.encode(shrunk.scenario), type=Scenario)
    assert encode_scenario(decode_scenario(text)) == text
    assert f'  "{shrunk.scenario.summary[-1]}"\n' in text.decode()
    assert max(map(len, text.decode().splitlines())) < 400


@pytest.fixture(scope="module")
def failed_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    plan = find_failing_scenario("leader-counts-itself-twice").plan
    chaos_plan = msgspec.structs.replace(CHAOS_PLAN, build=plan.build, seed=plan.seed, strategy="storm")
    out = str(tmp_path_factory.mktemp("out"))
    result = run_plan(msgspec.structs.replace(chaos_plan, out=out), SilentProgress(), report=False)
    assert result.outcome == Outcome.VIOLATION
    return Path(result.run)


@pytest.mark.thorough
def test_shrink_command_writes_and_prints_a_minimal_scenario(
    failed_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    target = tmp_path / "small.json"
    assert run_command_line(["shrink", str(failed_run), "--out", str(target), "--json"]) == 0
    output = json.loads(capsys.readouterr().out)
    assert output["minimal"] is True
    assert output["failure"] == {"check": "invariant", "kind": "commit-on-quorum"}
    stored = decode_scenario(target.read_bytes())
    assert list(stored.summary) == output["story"]
    assert simulate(stored).failure == stored.failure
    # Shrinking the result again must leave it unchanged.
    assert run_command_line(["shrink", str(target), "--out", str(target)]) == 0
    printed = capsys.readouterr().out
    assert printed.startswith(f"{stored.signature}: ")
    assert "1-minimal" in printed
    assert decode_scenario(target.read_bytes()) == stored


def test_shrink_command_refuses_invalid_input(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], failed_run: Path
) -> None:
    def read_usage_error(*arguments: str) -> str:
        assert run_command_line(["shrink", *arguments]) == 2
        return capsys.readouterr().err

    assert "no run 'nowhere'" in read_usage_error("nowhere", "--results", str(tmp_path))
    run_folder = tmp_path / "real"
    run_folder.mkdir()
    (run_folder / "run.json").write_text("{}")
    assert "cannot be replayed" in read_usage_error(str(run_folder))
    (run_folder / "scenario.json").write_text('{"plan": 7}')
    assert "cannot be replayed" in read_usage_error(str(run_folder))
    scenario = decode_scenario((failed_run / "scenario.json").read_bytes())
    (run_folder / "scenario.json").write_bytes(encode_scenario(replace_scenario_fields(scenario, failure=None)))
    assert "did not fail" in read_usage_error(str(run_folder))
    (run_folder / "scenario.json").write_bytes(encode_scenario(replace_scenario_fields(scenario, build="current")))
    assert "not as commit-on-quorum" in read_usage_error(str(run_folder))
    assert "there is no folder" in read_usage_error(str(failed_run), "--out", str(tmp_path / "no" / "where.json"))
    assert "is a folder" in read_usage_error(str(failed_run), "--out", str(tmp_path))
    assert "--budget" in read_usage_error(str(failed_run), "--budget", "0")
