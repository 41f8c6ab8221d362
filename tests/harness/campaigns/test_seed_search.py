"""Many seeds in the simulator: chaos drawn from the seed, the smallest failing seed found, and the same in any process."""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import time
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.analysis.findings import Failure, Finding
from splitbrain.harness.campaigns import seed_search as hunt_module
from splitbrain.harness.campaigns.seed_search import SeedSearchResult, reconcile_rerun, search_seeds, simulate_seed
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import Plan, validate_plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario, scenario_as_run
from splitbrain.harness.faults.catalog import SIM_CHAOS_TYPES, TIMED_SIM_CHAOS_TYPES
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.scripted import planned_ops_from_events

CHAOS = Plan(cluster="sim", faults=("chaos",))


def seeded(seed: int, **options: object) -> Plan:
    return msgspec.structs.replace(CHAOS, seed=seed, **options)


def test_the_right_node_survives_chaos() -> None:
    found = search_seeds(CHAOS, range(1, 31), None, SilentProgress(), processes=2)
    assert found.violation is None, found.violation
    assert len(found.runs) == 30
    assert found.outcome == "pass"


def test_of_several_violations_that_of_the_smallest_seed_counts() -> None:
    plan = seeded(1, build="bug:ack-before-fsync")
    first = next(seed for seed in range(1, 100) if simulate_seed(seeded(seed, build=plan.build)).outcome == "violation")
    found = search_seeds(plan, range(1, 100), None, SilentProgress(), processes=2)
    assert found.violation is not None
    assert found.violation.seed == first
    assert [record.seed for record in found.runs] == list(range(1, first + 1))
    alone = Coverage()
    for seed in range(1, first + 1):
        simulate_seed(seeded(seed, build=plan.build), alone)
    assert found.coverage.as_dict() == alone.as_dict(), "what was under way beyond it does not count"


def test_seeds_count_in_their_order_and_none_after_the_first_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whichever ends first: what a hunt comes to depends on its seeds alone."""
    record = simulate_seed(seeded(1))

    def late(plan: Plan, coverage: Coverage) -> RunResult:
        coverage.runs += 1
        if plan.seed == 1:
            time.sleep(1)
        return msgspec.structs.replace(record, seed=plan.seed, outcome="pass" if plan.seed == 1 else "violation")

    monkeypatch.setattr(hunt_module, "try_seed", late)
    found = search_seeds(CHAOS, range(1, 9), None, SilentProgress(), processes=2)
    assert [(each.seed, each.outcome) for each in found.runs] == [(1, "pass"), (2, "violation")]
    assert found.coverage.runs == 2

    def lost(plan: Plan, coverage: Coverage) -> RunResult:
        found = late(plan, coverage)
        return found if plan.seed > 1 else os.kill(os.getpid(), signal.SIGKILL)  # type: ignore[func-returns-value]

    monkeypatch.setattr(hunt_module, "try_seed", lost)
    found = search_seeds(CHAOS, range(1, 9), None, SilentProgress(), processes=2)
    assert found.infrastructure_error
    assert (found.outcome, [each.seed for each in found.runs]) == ("violation", [2]), "what was found stands"


@pytest.mark.thorough
def test_the_coverage_of_all_seeds_is_part_of_the_result_and_shows_what_a_family_left_out_hides() -> None:
    """With a fault family turned off the table shows what is no longer seen."""
    seeds = range(1, 17)
    whole = search_seeds(CHAOS, seeds, None, SilentProgress(), processes=2).coverage
    without = search_seeds(
        seeded(1, faults=("chaos", "-power", "-rot")), seeds, None, SilentProgress(), processes=2
    ).coverage
    assert whole.runs == without.runs == 16
    assert {"fault-power", "election", "log-cut"} <= whole.runs_by_probe.keys()
    never = set(without.as_dict()["never_seen"])
    assert "fault-power" in never
    assert "election" not in never
    alone = Coverage()
    for seed in seeds:
        simulate_seed(seeded(seed), alone)
    assert (alone.runs_by_probe, alone.hits_by_probe, alone.states) == (
        whole.runs_by_probe,
        whole.hits_by_probe,
        whole.states,
    )


def test_a_budget_ends_a_hunt() -> None:
    found = search_seeds(CHAOS, range(1, 10**9), 1.0, SilentProgress(), processes=2)
    assert 1.0 <= found.wall_seconds < 30
    assert found.runs


def test_ctrl_c_ends_a_hunt_at_once_and_keeps_what_it_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """However long a seed takes: nobody waits for those that are under way."""

    def slow(plan: Plan, coverage: Coverage | None = None) -> RunResult:
        if plan.seed > 2:
            time.sleep(3600)
        return simulate_seed(plan, coverage)

    class Impatient(SilentProgress):
        def update_progress(self, seconds: float, whole: float, state: str) -> None:
            if state.startswith("2 seeds"):
                raise KeyboardInterrupt

    monkeypatch.setattr(hunt_module, "try_seed", slow)
    found = search_seeds(CHAOS, range(1, 100), None, Impatient(), processes=2)
    assert (found.interrupted, found.outcome, len(found.runs)) == (True, "inconclusive", 2)
    assert not multiprocessing.active_children()


def test_a_seed_goes_the_same_way_in_memory_with_a_folder_and_as_a_replay(tmp_path: Path) -> None:
    """The generators' draws become data: run again from it, operation by operation, it is the same run."""
    for seed in (2, 5, 11):
        plan = seeded(seed, out=str(tmp_path))
        memory = simulate(generate_scenario(plan))
        record = run_plan(plan, SilentProgress())
        assert record.trace_hash == memory.log.trace_hash
        kept = msgspec.json.decode((Path(record.run) / "scenario.json").read_bytes(), type=Scenario)
        assert kept.operations
        assert simulate(kept).log.trace_hash == memory.log.trace_hash


def test_another_salt_is_another_world_for_the_same_operations_and_faults() -> None:
    """Network and disk are reseeded, as a stand-in for a real cluster."""
    drawn = generate_scenario(seeded(5))
    once = simulate(drawn)
    asked = scenario_as_run(drawn, once.log, None)
    salted = [simulate(msgspec.structs.replace(asked, salt=salt)) for salt in (1, 1, 2)]
    assert salted[0].log.trace_hash == salted[1].log.trace_hash
    assert len({once.log.trace_hash, salted[0].log.trace_hash, salted[2].log.trace_hash}) == 3
    assert asked.operations
    for each in salted:  # a client that is kept waiting longer there may not come to ask everything
        there = [(op.worker, op.f, op.key, op.value) for op in planned_ops_from_events(each.history)]
        assert there
        assert all((op.worker, op.f, op.key, op.value) in there for op in asked.operations[: len(there) // 2])


def test_a_violation_in_memory_is_the_same_with_a_folder(tmp_path: Path) -> None:
    found = search_seeds(
        seeded(1, build="bug:commits-older-term"), range(1, 100), None, SilentProgress(), processes=2
    ).violation
    assert found is not None
    record = run_plan(seeded(found.seed, build="bug:commits-older-term", out=str(tmp_path)), SilentProgress())
    assert found.failure == record.failure == Failure("invariant", "commit-on-quorum")
    assert json.loads((Path(record.run) / "run.json").read_text())["failure"] == {
        "check": "invariant",
        "kind": "commit-on-quorum",
    }


def test_chaos_draws_what_the_plan_leaves_open_and_keeps_what_it_says() -> None:
    sizes = {generate_scenario(seeded(seed)).plan.nodes for seed in range(1, 300)}
    assert sizes >= {1, 2, 3, 4, 5, 7, 9}
    assert {generate_scenario(seeded(seed, nodes=5, given=("nodes",))).plan.nodes for seed in range(1, 20)} == {5}
    assert {generate_scenario(seeded(seed, nodes=4)).plan.nodes for seed in range(1, 20)} == {4}
    assert {generate_scenario(seeded(seed)).strategy for seed in range(1, 80)} == set(STRATEGIES) - {"lying-disk"}
    assert {generate_scenario(seeded(seed, strategy="swarm")).strategy for seed in range(1, 20)} == {"swarm"}


def test_chaos_reaches_every_family_and_leaves_out_what_it_is_told_to() -> None:
    def families(*faults: str) -> set[str]:
        plans = [seeded(seed, faults=faults) for seed in range(1, 120)]
        return {fault.family for plan in plans for fault in generate_scenario(plan).faults}

    drawn = set(SIM_CHAOS_TYPES)
    assert families("chaos") == drawn
    assert families("chaos", "-kill", "-clock") == drawn - {"kill", "clock"}


@pytest.mark.parametrize(
    "options, sentence",
    [
        ({"cluster": "local", "strategy": "storm"}, "--strategy works in simulated time only"),
        ({"cluster": "elsewhere", "strategy": ""}, "needs nodes that Splitbrain starts"),
        ({"faults": ("chaos", "kill")}, "leaves out"),
        ({"faults": ("chaos", "-flood")}, "leaves out"),
        ({"strategy": "typhoon"}, "unknown strategy"),
        ({"faults": ("chaos", "-lie")}, "it draws partition, kill, power, "),
        ({"faults": ("chaos", *(f"-{family}" for family in TIMED_SIM_CHAOS_TYPES))}, "leaves chaos no faults"),
        ({"faults": ("kill",), "strategy": "storm"}, "--faults chaos"),
    ],
)
def test_what_chaos_cannot_do_is_said_before_the_run(options: dict[str, object], sentence: str) -> None:
    with pytest.raises(UsageError, match=sentence):
        validate_plan(msgspec.structs.replace(CHAOS, **options))


def test_a_lying_disk_is_a_control_whose_violation_is_seen_and_called_expected() -> None:
    """A lying fsync is outside the contract: never in chaos, but a control whose violation is expected and labelled so."""
    found = search_seeds(seeded(1, strategy="lying-disk"), range(1, 40), None, SilentProgress(), processes=2).violation
    assert found is not None
    assert found.reasons[0].startswith("expected: a disk lied")
    assert found.failure is not None
    assert found.failure.check == "invariant"


def test_a_process_that_is_killed_ends_a_hunt_as_infrastructure_and_loses_nothing_else() -> None:
    def kill_one(*_: object) -> None:
        children = multiprocessing.active_children()
        if children:
            os.kill(children[0].pid or 0, signal.SIGKILL)

    class Killer(SilentProgress):
        def update_progress(self, seconds: float, whole: float, state: str) -> None:
            if not state.startswith("0 "):
                kill_one()

    found = search_seeds(CHAOS, range(1, 10**6), 60.0, Killer(), processes=2)
    assert found.outcome == "infrastructure"
    assert "was killed" in found.summary
    assert found.runs


def test_what_a_hunt_found_stands_whatever_its_seed_comes_to_when_it_is_made_again() -> None:
    """A safety violation is never retried, hidden or renamed."""
    record = simulate_seed(seeded(1))
    sentence = "safety: log-matching: n1 has another log"
    found = msgspec.structs.replace(record, outcome="violation", reasons=[sentence], failure=Failure("invariant", "x"))
    stands = reconcile_rerun(found, record)
    assert (stands.outcome, stands.failure) == ("violation", found.failure)
    assert stands.reasons[0] == sentence
    assert "must give the same run" in stands.reasons[1]
    assert reconcile_rerun(found, found) is found


def test_a_mistake_of_our_own_costs_one_seed_of_a_hunt(monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(plan: Plan, coverage: Coverage | None = None) -> RunResult:
        if plan.seed == 2:
            raise KeyError("n9")
        return simulate_seed(plan, coverage)

    monkeypatch.setattr(hunt_module, "try_seed", failing)
    found = search_seeds(CHAOS, range(1, 5), None, SilentProgress(), processes=1)
    assert [record.outcome for record in found.runs] == ["pass", "infrastructure", "pass", "pass"]
    assert found.outcome == "infrastructure"
    assert "KeyError" in found.runs[1].reasons[0]


def test_a_hunt_of_seeds_in_which_nothing_came_to_pass_is_inconclusive() -> None:
    record = simulate_seed(seeded(1))
    missing = Finding("inconclusive", "requirement", subject="faults that took effect")
    idle = msgspec.structs.replace(record, outcome="inconclusive", findings=[missing])
    good = msgspec.structs.replace(record, outcome="pass")
    assert SeedSearchResult([good, good, idle], Coverage()).outcome == "pass"
    assert SeedSearchResult([good, idle, idle], Coverage()).outcome == "inconclusive"
    undecided = msgspec.structs.replace(
        idle, findings=[missing, Finding("inconclusive", "undecided", subject="append")]
    )
    assert SeedSearchResult([good, good, good, undecided], Coverage()).outcome == "inconclusive"
    assert SeedSearchResult([], Coverage()).outcome == "inconclusive"
    assert SeedSearchResult([good, good], Coverage(), interrupted=True).outcome == "inconclusive"
