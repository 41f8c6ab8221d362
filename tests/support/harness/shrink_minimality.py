"""Helps tests to prove that a shrunk scenario is 1-minimal: removing any single part of it must be rejected."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.shrink import passes
from splitbrain.harness.failures.shrink.acceptance import AcceptanceRule
from splitbrain.harness.failures.shrink.metrics import FailureRate
from splitbrain.harness.failures.shrink.simulated import check_reproduction_per_timing_seed, reproduces_failure


def single_removal_candidates(scenario: Scenario) -> dict[str, Scenario]:
    """Maps the name of each fault, operation, node and client to the scenario without that part."""
    candidates = {}
    for fault in scenario.faults:
        other_faults = [other for other in scenario.faults if other != fault]
        candidates[fault.id] = passes.restrict_scenario_to_faults(scenario, other_faults)
    operations = passes.planned_operations(scenario)
    for index in range(len(operations)):
        other_operations = operations[:index] + operations[index + 1 :]
        candidates[f"operation {index}"] = passes.restrict_scenario_to_operations(scenario, other_operations)
    node_ids = scenario.plan.node_ids
    if len(node_ids) > 1:
        for node in node_ids:
            candidates[node] = passes.restrict_scenario_to_nodes(
                scenario, [other for other in node_ids if other != node]
            )
    workers = passes.list_workers_with_operations(scenario)
    for worker in workers:
        other_workers = [other for other in workers if other != worker]
        candidates[f"client {worker}"] = passes.restrict_scenario_to_workers(scenario, other_workers)
    return candidates


def salt_if_accepted(scenario: Scenario, failure: Failure, required_rates: Sequence[FailureRate]) -> int | None:
    """Returns None if the shrinker would reject the scenario, or else a failing salt, preferably the scenario's own."""
    rule = AcceptanceRule(required_rates)
    while salts := rule.next_salts():
        rule.record_results(check_reproduction_per_timing_seed(scenario, failure, salts))
    if not rule.is_accepted:
        return None
    return scenario.salt if reproduces_failure(scenario, failure) else rule.first_failing_salt


def find_removable_parts(scenario: Scenario, failure: Failure, required_rates: Sequence[FailureRate]) -> list[str]:
    """Returns the names of the parts whose removal the shrinker would accept. A minimal scenario has none."""
    return [
        name
        for name, candidate in single_removal_candidates(scenario).items()
        if salt_if_accepted(candidate, failure, required_rates) is not None
    ]
