"""Shrinking: the same failure, at least as often in other worlds, and nothing left that could be taken away."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, decode_scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures import shrink_passes
from splitbrain.harness.failures.failure_summary import simulate_with_events
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_sim import (
    AcceptanceRule,
    FailureRate,
    ShrinkResult,
    reproduces_failure,
    shrink_simulated_run,
)
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.scripted import PlannedOp
from tests.support.harness.shrink_minimality import salt_if_accepted, single_removal_candidates

CHAOS = Plan(cluster="sim", faults=("chaos",))


def failing(bug: str, strategy: str = "storm") -> Scenario:
    """The first run of chaos that shows a bug. Which seed that is changes whenever chaos is drawn otherwise."""
    for seed in range(1, 1000):
        plan = msgspec.structs.replace(CHAOS, build=f"bug:{bug}", seed=seed, strategy=strategy)
        if simulate(scenario := generate_scenario(plan)).failure:
            return scenario
    raise AssertionError(f"no seed shows {bug}")


@pytest.fixture(scope="module")
def original() -> Scenario:
    return failing("vote-not-persisted")


@pytest.fixture(scope="module")
def stale(original: Scenario) -> ShrinkResult:
    """A run with many faults, shrunk."""
    return shrink_simulated_run(original, 300.0, SilentProgress())


def test_each_element_that_is_left_is_needed(stale: ShrinkResult) -> None:
    """Done-when 4: "minimal by the acceptance rule with fixed reseeds (a test removes each element)"."""
    assert stale.minimal
    found, failure = stale.scenario, Failure("invariant", "promise-kept")
    assert found.failure == failure
    assert salt_if_accepted(found, failure, stale.asked) == found.salt
    taken = single_removal_candidates(found)
    assert len(taken) >= 3
    assert [name for name, less in taken.items() if salt_if_accepted(less, failure, stale.asked) is not None] == []


def test_little_is_left_and_it_fails_as_often_in_other_worlds(stale: ShrinkResult) -> None:
    """A candidate is accepted only if it fails in at least as many of 12 reseeded runs as the original."""
    assert stale.before.faults > 4
    assert stale.after.faults <= 4
    assert stale.after.operations <= 12
    failure = Failure("invariant", "promise-kept")
    assert sum(reproduces_failure(stale.scenario, failure, salt) for salt in range(1, 13)) >= stale.asked[0].failed
    assert 0 < len(stale.scenario.summary) <= 12
    assert not stale.fragile


@pytest.mark.thorough
def test_the_same_run_shrinks_to_the_same_scenario_on_any_number_of_cores(
    original: Scenario, stale: ShrinkResult
) -> None:
    again = shrink_simulated_run(original, 300.0, SilentProgress(), processes=1)
    assert encode_scenario(again.scenario) == encode_scenario(stale.scenario)
    assert again.candidates <= stale.candidates  # with more cores some are tried that turn out not to be needed


def test_a_candidate_that_fails_often_enough_in_the_end_passes_however_its_failures_lie() -> None:
    """7 of the first 12 worlds, 20 of the first 36: a row of worlds without a failure between them decides nothing."""
    fate = [*[False, False, True, False, True, True, False], *[True] * 5, *[False, True, True, True, True, True, True]]
    fate += [*[False] * 4, True, True, False, False, True, False, *[True] * 7]
    trial = AcceptanceRule([FailureRate(7, 12), FailureRate(20, 36)])
    while worlds := trial.next_salts():
        trial.record_results([fate[world - 1] for world in worlds])
    assert trial.passed
    assert trial.salt == 3


def test_another_failure_does_not_count() -> None:
    """A smaller scenario that breaks another promise is another bug."""
    scenario = failing("leader-counts-itself-twice")
    failure = Failure("invariant", "commit-on-quorum")
    assert reproduces_failure(scenario, failure)
    assert not reproduces_failure(scenario, Failure("invariant", "promise-kept"))
    assert salt_if_accepted(scenario, failure, [FailureRate(0, 12)]) == 0
    assert salt_if_accepted(scenario, failure, [FailureRate(13, 12)]) is None


def test_a_budget_that_is_over_leaves_the_best_so_far_and_no_claim(original: Scenario) -> None:
    found = shrink_simulated_run(original, 0.01, SilentProgress())
    assert found.ended_by == "budget"
    assert not found.minimal
    assert reproduces_failure(found.scenario, Failure("invariant", "promise-kept"))


class Impatient(SilentProgress):
    """Presses Ctrl-C once many faults are gone."""

    def update_progress(self, seconds: float, whole: float, state: str) -> None:
        if state.startswith(("0 faults", "1 fault,", "2 faults")):
            raise KeyboardInterrupt


@pytest.mark.thorough
def test_ctrl_c_leaves_the_best_so_far_and_no_claim(original: Scenario) -> None:
    found = shrink_simulated_run(original, 300.0, Impatient(), processes=1)
    assert found.ended_by == "interrupt"
    assert not found.minimal
    assert found.after.faults < found.before.faults
    assert reproduces_failure(found.scenario, Failure("invariant", "promise-kept"))
    assert found.scenario.summary


# --- what is taken away -------------------------------------------------------------------------------------------------


def cut(name: str, targets: tuple[str, ...], order: tuple[str, ...], at: int | Trigger = 0) -> Fault:
    return Fault(name, "partition", "isolate", targets, {"order": order}, at, 2_000_000_000)


def asked_by(*workers: int) -> tuple[PlannedOp, ...]:
    return tuple(PlannedOp(place, worker, "append", "append", "a1", place) for place, worker in enumerate(workers))


ONE_CUT = cut("once", ("leader",), ("n1", "n2", "n3", "n4", "n5"))
FIVE = Scenario(
    Plan(cluster="sim", faults=("chaos",), nodes=5, concurrency=10),
    conditions=generate_scenario(CHAOS).conditions,
    faults=(
        cut("both", ("n2", "n4"), ("n5", "n4", "n3", "n2", "n1")),
        cut("gone", ("n1",), ("n1", "n2", "n3", "n4", "n5")),
        cut("whoever", ("leader",), ("n1", "n2", "n3", "n4", "n5"), Trigger(on="appended", node="n5")),
    ),
    operations=asked_by(0, 6, 3, 8, 9),
)


def test_a_smaller_cluster_keeps_who_is_left_with_their_faults_and_clients() -> None:
    """The brief: "faults and edges that name them filtered; workers keep their node"."""
    left = shrink_passes.keep_nodes(FIVE, ["n2", "n4", "n5"])
    assert left.plan.node_ids == ("n1", "n2", "n3")
    assert [(fault.id, fault.targets, fault.parameters["order"]) for fault in left.faults] == [
        ("both", ("n1", "n2"), ("n3", "n2", "n1")),
        ("whoever", ("leader",), ("n1", "n2", "n3")),
    ]
    assert left.faults[1].at == Trigger(on="appended", node="n3")
    # Worker 6 stands beside n2, 3 and 8 beside n4, 9 beside n5; 0 stood beside n1, which is gone.
    homes = [each.worker % 3 for each in left.operations or ()]
    assert homes == [0, 0, 1, 1, 2]
    assert len({each.worker for each in left.operations or ()}) == 5


def test_a_cluster_to_which_nodes_were_added_is_tried_as_one_that_began_whole() -> None:
    scenario = generate_scenario(Plan(cluster="sim", nodes=3))
    grown = replace_scenario_fields(scenario, conditions=msgspec.structs.replace(scenario.conditions, founders=1))
    assert [edit(grown) for edit in shrink_passes.default_condition_edits(grown)] == [scenario]
    assert shrink_passes.default_condition_edits(scenario) == []


def test_what_a_shorter_run_never_comes_to_is_left_out() -> None:
    late = replace_scenario_fields(
        FIVE, operations=(PlannedOp(5_000_000_000, 7, "register", "read", "r1"), *asked_by(1, 1))
    )
    left = shrink_passes.remove_unused_parts(
        replace_scenario_fields(late, seconds=1.0, faults=(cut("late", ("n1",), ("n1",), 3_000_000_000),))
    )
    assert left.faults == ()
    assert [each.worker for each in left.operations or ()] == [1, 1]
    assert left.plan.workloads == ("append",)
    assert left.plan.concurrency == 2


def test_a_fault_at_a_time_is_keyed_to_what_happened_right_before_it() -> None:
    """The time of a fault is replaced by the nearest preceding event of the protocol, with the offset kept."""
    timed = msgspec.structs.replace(ONE_CUT, at=900_000_000, until=1_200_000_000)
    scenario = replace_scenario_fields(FIVE, faults=(timed,), build="current", seconds=2.0)
    before = simulate_with_events(scenario)
    found = list(shrink_passes.event_trigger_candidates(scenario, timed, before.moments))
    assert {each.faults[0].at.on for each in found if isinstance(each.faults[0].at, Trigger)} >= {"appended", "op-ok"}
    for keyed in found:
        assert keyed.faults[0].until == Trigger(on="installed", after=300_000_000)
        installed = [step.at for step in simulate(keyed).log.fault_steps if step.phase == "installed"]
        assert installed == [900_000_000], keyed.faults[0].at


# --- as a file, and as a command -----------------------------------------------------------------------------------------


def test_a_scenario_is_a_file_that_people_read(stale: ShrinkResult) -> None:
    text = encode_scenario(stale.scenario)
    assert decode_scenario(text) == msgspec.json.decode(msgspec.json.encode(stale.scenario), type=Scenario)
    assert encode_scenario(decode_scenario(text)) == text
    assert f'  "{stale.scenario.summary[-1]}"\n' in text.decode()
    assert max(map(len, text.decode().splitlines())) < 400


@pytest.fixture(scope="module")
def failed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    plan = failing("leader-counts-itself-twice").plan
    drawn = msgspec.structs.replace(CHAOS, build=plan.build, seed=plan.seed, strategy="storm")
    record = run_plan(msgspec.structs.replace(drawn, out=str(tmp_path_factory.mktemp("out"))), SilentProgress())
    assert record.outcome == "violation"
    return Path(record.run)


@pytest.mark.thorough
def test_the_command_writes_the_scenario_and_tells_it(
    failed: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    target = tmp_path / "small.json"
    assert run_command_line(["shrink", str(failed), "--out", str(target), "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    assert answer["minimal"] is True
    assert answer["failure"] == {"check": "invariant", "kind": "commit-on-quorum"}
    kept = decode_scenario(target.read_bytes())
    assert list(kept.summary) == answer["story"]
    assert simulate(kept).failure == kept.failure
    # What was shrunk can be shrunk again, and nothing more is found.
    assert run_command_line(["shrink", str(target), "--out", str(target)]) == 0
    assert "1-minimal" in capsys.readouterr().out
    assert decode_scenario(target.read_bytes()) == kept


def test_what_cannot_be_shrunk_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str], failed: Path) -> None:
    def refused(*words: str) -> str:
        assert run_command_line(["shrink", *words]) == 2
        return capsys.readouterr().err

    assert "no run 'nowhere'" in refused("nowhere", "--results", str(tmp_path))
    real = tmp_path / "real"
    real.mkdir()
    (real / "run.json").write_text("{}")
    assert "cannot be replayed" in refused(str(real))
    (real / "scenario.json").write_text('{"plan": 7}')
    assert "cannot be replayed" in refused(str(real))
    scenario = decode_scenario((failed / "scenario.json").read_bytes())
    (real / "scenario.json").write_bytes(encode_scenario(replace_scenario_fields(scenario, failure=None)))
    assert "did not fail" in refused(str(real))
    (real / "scenario.json").write_bytes(encode_scenario(replace_scenario_fields(scenario, build="current")))
    assert "not as invariant commit-on-quorum" in refused(str(real))
    assert "there is no folder" in refused(str(failed), "--out", str(tmp_path / "no" / "where.json"))
    assert "--budget" in refused(str(failed), "--budget", "0")
