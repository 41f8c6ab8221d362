"""What a scenario is when one thing of it is taken away, and whether that passes, for the tests that show that nothing more can go."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures import shrink_passes
from splitbrain.harness.failures.shrink_passes import replaced
from splitbrain.harness.failures.shrink_sim import Acceptance, Rate, failed_in, fails


def removals(scenario: Scenario) -> dict[str, Scenario]:
    """The scenario without each single thing of it."""
    without = {}
    for fault in scenario.faults:
        without[fault.id] = replaced(scenario, faults=tuple(each for each in scenario.faults if each != fault))
    asked = shrink_passes.operations(scenario)
    for place in range(len(asked)):
        left = asked[:place] + asked[place + 1 :]
        without[f"operation {place}"] = shrink_passes.tidied(replaced(scenario, operations=left))
    ids = scenario.plan.node_ids
    for node in ids if len(ids) > 1 else ():
        without[node] = shrink_passes.with_nodes(scenario, [each for each in ids if each != node])
    workers = shrink_passes.workers(scenario)
    for worker in workers:
        without[f"client {worker}"] = shrink_passes.with_workers(scenario, [each for each in workers if each != worker])
    return without


def passes(scenario: Scenario, failure: Failure, asked: Sequence[Rate]) -> int | None:
    """The salt of a world in which the scenario fails, its own if it does there, if it passes; else None."""
    trial = Acceptance(asked)
    while worlds := trial.wanted():
        trial.take(failed_in(scenario, failure, worlds))
    if not trial.passed:
        return None
    return scenario.salt if fails(scenario, failure) else trial.salt
