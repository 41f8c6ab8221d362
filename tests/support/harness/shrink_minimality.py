"""What a scenario is when one thing of it is taken away, and whether that passes, for the tests that show that nothing more can go."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures import shrink_passes
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_sim import AcceptanceRule, FailureRate, reproduces_failure, reproduces_per_salt


def single_removal_candidates(scenario: Scenario) -> dict[str, Scenario]:
    """The scenario without each single thing of it."""
    without = {}
    for fault in scenario.faults:
        without[fault.id] = replace_scenario_fields(
            scenario, faults=tuple(each for each in scenario.faults if each != fault)
        )
    asked = shrink_passes.planned_operations(scenario)
    for place in range(len(asked)):
        left = asked[:place] + asked[place + 1 :]
        without[f"operation {place}"] = shrink_passes.remove_unused_parts(
            replace_scenario_fields(scenario, operations=left)
        )
    ids = scenario.plan.node_ids
    for node in ids if len(ids) > 1 else ():
        without[node] = shrink_passes.keep_nodes(scenario, [each for each in ids if each != node])
    workers = shrink_passes.active_workers(scenario)
    for worker in workers:
        without[f"client {worker}"] = shrink_passes.keep_workers(scenario, [each for each in workers if each != worker])
    return without


def salt_if_accepted(scenario: Scenario, failure: Failure, asked: Sequence[FailureRate]) -> int | None:
    """The salt of a world in which the scenario fails, its own if it does there, if it passes; else None."""
    trial = AcceptanceRule(asked)
    while worlds := trial.next_salts():
        trial.record_results(reproduces_per_salt(scenario, failure, worlds))
    if not trial.passed:
        return None
    return scenario.salt if reproduces_failure(scenario, failure) else trial.salt
