"""Tests the scenarios that chaos generates for the seeds of a search, and that they can be repeated exactly."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario, generate_scenario
from splitbrain.harness.faults.catalog import SIM_CHAOS_TYPES, TIMED_SIM_CHAOS_TYPES
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.scripted_load import extract_operations_to_replay


def make_chaos_plan(seed: int, **fields: object) -> Plan:
    return replace(Plan(cluster="sim", faults=("chaos",), seed=seed), **fields)


def generate_chaos_scenarios(seeds: range, **plan_fields: object) -> list[Scenario]:
    return [generate_scenario(make_chaos_plan(seed, **plan_fields)) for seed in seeds]


@pytest.mark.parametrize(
    "seed", [11, pytest.param(2, marks=pytest.mark.thorough), pytest.param(5, marks=pytest.mark.thorough)]
)
def test_seed_has_the_same_trace_in_memory_with_a_folder_and_from_its_stored_scenario(
    tmp_path: Path, seed: int
) -> None:
    plan = make_chaos_plan(seed, out=str(tmp_path))
    trace_hash = simulate(generate_scenario(plan)).log.ending.trace_hash
    record = run_plan(plan, SilentProgress(), report=False)
    assert record.trace_hash == trace_hash
    stored = msgspec.json.decode((Path(record.run) / "scenario.json").read_bytes(), type=Scenario)
    assert stored.operations
    assert simulate(stored).log.ending.trace_hash == trace_hash


@pytest.mark.thorough
def test_salt_changes_the_trace_but_not_the_operations() -> None:
    """The salt reseeds the network and the disks, which imitates the variation of a real cluster."""
    generated = generate_scenario(make_chaos_plan(5))
    original = simulate(generated)
    scenario = build_replay_scenario(generated, original.log, None)
    salted = [simulate(replace(scenario, salt=salt)) for salt in (1, 1, 2)]
    assert salted[0].log.ending.trace_hash == salted[1].log.ending.trace_hash
    assert len({original.log.ending.trace_hash, salted[0].log.ending.trace_hash, salted[2].log.ending.trace_hash}) == 3
    assert scenario.operations
    for simulation in salted:
        invoked = [(op.worker, op.f, op.key, op.value) for op in extract_operations_to_replay(simulation.history)]
        assert invoked
        # With another salt, a client may wait longer for responses, and so may not get to its last operations.
        assert all((op.worker, op.f, op.key, op.value) in invoked for op in scenario.operations[: len(invoked) // 2])


def test_chaos_varies_the_number_of_nodes_unless_the_user_has_set_it() -> None:
    def collect_node_counts(seeds: range, **plan_fields: object) -> set[int]:
        return {scenario.plan.nodes for scenario in generate_chaos_scenarios(seeds, **plan_fields)}

    assert collect_node_counts(range(1, 300)) >= {1, 2, 3, 4, 5, 7, 9}
    assert collect_node_counts(range(1, 20), nodes=5, explicit_fields=("nodes",)) == {5}
    assert collect_node_counts(range(1, 20), nodes=4) == {4}


def test_chaos_varies_the_strategy_unless_the_user_has_set_it() -> None:
    strategies = {scenario.strategy for scenario in generate_chaos_scenarios(range(1, 80))}
    assert strategies == set(STRATEGIES) - {"lying-disk"}
    assert {scenario.strategy for scenario in generate_chaos_scenarios(range(1, 20), strategy="swarm")} == {"swarm"}


def test_chaos_uses_every_fault_type_except_the_excluded_ones() -> None:
    def collect_fault_types(*faults: str) -> set[str]:
        scenarios = generate_chaos_scenarios(range(1, 120), faults=faults)
        return {fault.family for scenario in scenarios for fault in scenario.faults}

    assert collect_fault_types("chaos") == set(SIM_CHAOS_TYPES)
    assert collect_fault_types("chaos", "-kill", "-clock") == set(SIM_CHAOS_TYPES) - {"kill", "clock"}


@pytest.mark.parametrize(
    "fields, message",
    [
        ({"cluster": "local", "strategy": "storm"}, "--strategy works in simulated time only"),
        ({"cluster": "elsewhere", "strategy": ""}, "needs nodes that Splitbrain starts"),
        ({"faults": ("chaos", "kill")}, "leaves out"),
        ({"faults": ("chaos", "-flood")}, "leaves out"),
        ({"strategy": "typhoon"}, "unknown strategy"),
        ({"faults": ("chaos", "-lie")}, "it draws partition, kill, power, "),
        ({"faults": ("chaos", *(f"-{name}" for name in TIMED_SIM_CHAOS_TYPES))}, "leaves chaos no faults"),
        ({"faults": ("kill",), "strategy": "storm"}, "--faults chaos"),
    ],
)
def test_invalid_chaos_options_are_rejected_before_the_run(fields: dict[str, object], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        validate_plan(make_chaos_plan(1, **fields))
