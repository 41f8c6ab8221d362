"""Defines the measures by which shrinking compares scenarios: size, failure rate and a digest of the content."""

from __future__ import annotations

from hashlib import blake2b

import msgspec

from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.shrink.passes import list_workers_with_operations, replace_scenario_fields
from splitbrain.harness.util.text import format_count


class ScenarioSize(msgspec.Struct, frozen=True):
    faults: int
    operations: int
    nodes: int
    clients: int
    seconds: float

    def __str__(self) -> str:
        return (
            f"{format_count(self.faults, 'fault')}, {format_count(self.operations, 'operation')},"
            f" {format_count(self.clients, 'client')}, {format_count(self.nodes, 'node')}, {self.seconds:.1f} s"
        )


class FailureRate(msgspec.Struct, frozen=True):
    """Counts how many runs of a scenario were tried, and how many of them reproduced the expected failure."""

    failed: int
    tried: int

    def __str__(self) -> str:
        return f"{self.failed} of {self.tried}"

    @property
    def share(self) -> float:
        return self.failed / self.tried if self.tried else 0.0


def scenario_size(scenario: Scenario) -> ScenarioSize:
    plan = scenario.plan
    if scenario.operations is None:
        # This scenario does not list its operations, so their number is estimated from the rate and the duration.
        operation_count, client_count = round(plan.rate * plan.seconds), plan.concurrency
    else:
        operation_count, client_count = len(scenario.operations), len(list_workers_with_operations(scenario))
    return ScenarioSize(len(scenario.faults), operation_count, plan.nodes, client_count, plan.seconds)


def scenario_digest(scenario: Scenario) -> bytes:
    """Returns a hash of the scenario that ignores its timing seed (`salt`)."""
    return blake2b(msgspec.json.encode(replace_scenario_fields(scenario, salt=0)), digest_size=16).digest()
