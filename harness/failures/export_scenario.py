"""Makes a failing simulated run ready for a real cluster: its faults follow events instead of times.

Times mean nothing in another world; "3 ms after the 2nd leader is elected" does (`harness/failures/trigger_candidates.py`). Of the possible
keys of a fault, the one is taken with which the failure comes most often in worlds like the real cluster's (slow starts, TCP), and the best
guess if that makes no difference. The failure is judged as on a real cluster, by histories and the nodes' own
events (`harness/analysis/raft/invariants.py`), not by the simulator's steps.

The result is a scenario of such a world, in which it fails. Shrink it there and export it again: the result then needs nothing that only
the simulator can do or see. A scenario that was shrunk by the simulator's steps ends at a violation that nobody outside would notice yet.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from splitbrain.harness.analysis.findings import Failure, extract_failures
from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.driver.scenario import Scenario, scenario_as_run
from splitbrain.harness.failures.failure_summary import simulate_with_events, summarize_scenario
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_sim import FailureRate
from splitbrain.harness.failures.sim_to_real import is_failure_reproduced, translate_faults
from splitbrain.harness.failures.trigger_candidates import generate_trigger_variants
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.description_helpers import describe_trigger
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, DiskConditions, HostConditions, NetworkConditions
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter

SALTS = range(1, 21)
# From the end of a kill until the node listens again (medians of 412 and 34 kills on a busy machine of two cores).
NODE_START_NS = {"local": 600 * MILLISECOND, "docker": 2_700 * MILLISECOND}
SLACK = {"local": 2.0, "docker": 5.0}  # seconds more for what takes longer there
FEW = 8  # faults, for all keys of each to be tried


class ExportResult(msgspec.Struct, frozen=True):
    """A scenario for a real cluster, and what the simulator says of its chance there."""

    scenario: Scenario
    fault_timings: tuple[str, ...] = msgspec.field(name="keyed")  # a sentence on each fault that follows an event now
    changed: tuple[str, ...]  # what the cluster cannot do as it was asked
    left_out: tuple[str, ...]
    is_reproduced: bool = msgspec.field(
        name="fails"
    )  # in the world that it was exported to; else in none that was tried
    rate_with_fixed_times: FailureRate = msgspec.field(
        name="before"
    )  # at its times, in worlds like the real cluster's, by what can be judged there
    rate_with_triggers: FailureRate = msgspec.field(name="chance")  # the same, keyed to events


def export_scenario(scenario: Scenario, cluster: str, progress: ProgressReporter) -> ExportResult:
    """The scenario for `cluster` (local or docker).

    Raises:
        UsageError: it does not fail in the simulator, so there is nothing to look for.
        ClusterError: its build cannot be simulated.
    """
    told = simulate_with_events(scenario)
    failure = told.simulated.failure
    if failure is None:
        raise UsageError(
            f"when it was repeated, the run ended as {told.simulated.outcome} and did not fail: there is nothing to export"
        )
    scenario = scenario_as_run(scenario, told.simulated.log, failure)
    possible = translate_faults(scenario.faults, scenario.plan.nodes)
    plain = with_real_cluster_conditions(scenario, cluster, possible.faults)
    keys = [list(generate_trigger_variants(fault, told)) for fault in possible.faults]
    best = replace_scenario_fields(plain, faults=tuple(each[0] for each in keys))
    before, chance = measure_failure_rate(plain, failure), measure_failure_rate(best, failure)
    for place, each in enumerate(keys if len(keys) <= FEW else []):
        for choice in each[1:]:
            progress.print_message(
                f"{choice.id}: {chance.failed} of {chance.tried} so far; trying {describe_fault(choice)}"
            )
            candidate = replace_scenario_fields(best, faults=(*best.faults[:place], choice, *best.faults[place + 1 :]))
            if (rate := measure_failure_rate(candidate, failure)).failed > chance.failed:
                best, chance = candidate, rate
    settled = _settled(best, failure)
    return ExportResult(
        scenario=settled or best,
        fault_timings=tuple(_keys(plain.faults, best.faults)),
        changed=possible.changed,
        left_out=possible.left_out,
        is_reproduced=settled is not None,
        rate_with_fixed_times=before,
        rate_with_triggers=chance,
    )


def with_real_cluster_conditions(scenario: Scenario, cluster: str, faults: tuple[Fault, ...]) -> Scenario:
    """The scenario in a world like a machine's own processes or containers: in order, quick, slow to start; same limits.

    `faults` are what such a cluster can do of its faults (`translated`). It is judged by what can be seen there.
    """
    limits = scenario.conditions.limits
    there = Conditions(limits, NetworkConditions(), DiskConditions(), HostConditions(start=NODE_START_NS[cluster]))
    seconds = scenario.plan.seconds + SLACK[cluster]
    return replace_scenario_fields(scenario, conditions=there, faults=faults, seconds=seconds, by_lines=True)


def _settled(scenario: Scenario, failure: Failure) -> Scenario | None:
    """The scenario in the first world in which it comes to a failure of this sort; None if there is none."""
    for salt in (scenario.salt, *SALTS):
        settled = replace_scenario_fields(scenario, salt=salt)
        found = _simulate_for_failures(settled)
        if is_failure_reproduced(failure, found):
            settled = replace_scenario_fields(settled, failure=found[0])
            return replace_scenario_fields(settled, story=summarize_scenario(settled))
    return None


# --- chances ---------------------------------------------------------------------------------------------------------------


def measure_failure_rate(scenario: Scenario, failure: Failure) -> FailureRate:
    """In how many worlds a failure of this sort is seen by what can be seen on a real cluster."""
    return FailureRate(
        sum(
            is_failure_reproduced(failure, _simulate_for_failures(replace_scenario_fields(scenario, salt=salt)))
            for salt in SALTS
        ),
        len(SALTS),
    )


def _simulate_for_failures(scenario: Scenario) -> list[Failure]:
    try:
        done = simulate(scenario)
    except Exception:  # noqa: BLE001 - a cluster that never elects a leader, a wrong node that nothing holds back
        return []
    return extract_failures(done.judgement.findings)


# --- words -------------------------------------------------------------------------------------------------------------------


def _keys(before: Sequence[Fault], after: Sequence[Fault]) -> Iterator[str]:
    for was, fault in zip(before, after, strict=True):
        if fault != was and isinstance(fault.at, Trigger):
            yield f"{fault.id}: {describe_fault(fault)}, until {_moment(fault.until)}"
        elif isinstance(fault.at, int):
            yield f"{fault.id}: {describe_fault(fault)} stays at {fault.at / MILLISECOND:g} ms, until {_moment(fault.until)}"


def _moment(moment: FaultTime) -> str:
    return describe_trigger(moment) if isinstance(moment, Trigger) else f"{moment / MILLISECOND:g} ms"
