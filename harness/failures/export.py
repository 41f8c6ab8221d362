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

from splitbrain.harness.analysis.findings import Failure, failures_of
from splitbrain.harness.cluster import Fault, Moment, Trigger
from splitbrain.harness.driver.scenario import Scenario, resolved
from splitbrain.harness.failures.shrink_passes import replaced
from splitbrain.harness.failures.shrink_sim import Rate
from splitbrain.harness.failures.sim_to_real import recurs, translated
from splitbrain.harness.failures.summary import story_of, watched
from splitbrain.harness.failures.trigger_candidates import choices
from splitbrain.harness.faults.catalog import describe
from splitbrain.harness.faults.describe import in_words
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, DiskConditions, HostConditions, NetworkConditions
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import Watcher

SALTS = range(1, 21)
# From the end of a kill until the node listens again (medians of 412 and 34 kills on a busy machine of two cores).
START = {"local": 600 * MILLISECOND, "docker": 2_700 * MILLISECOND}
SLACK = {"local": 2.0, "docker": 5.0}  # seconds more for what takes longer there
FEW = 8  # faults, for all keys of each to be tried


class Exported(msgspec.Struct, frozen=True):
    """A scenario for a real cluster, and what the simulator says of its chance there."""

    scenario: Scenario
    keyed: tuple[str, ...]  # a sentence on each fault that follows an event now
    changed: tuple[str, ...]  # what the cluster cannot do as it was asked
    left_out: tuple[str, ...]
    fails: bool  # in the world that it was exported to; else in none that was tried
    before: Rate  # at its times, in worlds like the real cluster's, by what can be judged there
    chance: Rate  # the same, keyed to events


def export(scenario: Scenario, cluster: str, progress: Watcher) -> Exported:
    """The scenario for `cluster` (local or docker).

    Raises:
        UsageError: it does not fail in the simulator, so there is nothing to look for.
        ClusterError: its build cannot be simulated.
    """
    told = watched(scenario)
    failure = told.simulated.failure
    if failure is None:
        raise UsageError(
            f"when it was repeated, the run ended as {told.simulated.outcome} and did not fail: there is nothing to export"
        )
    scenario = resolved(scenario, told.simulated.log, failure)
    possible = translated(scenario.faults, scenario.plan.nodes)
    plain = as_there(scenario, cluster, possible.faults)
    keys = [list(choices(fault, told)) for fault in possible.faults]
    best = replaced(plain, faults=tuple(each[0] for each in keys))
    before, chance = chance_of(plain, failure), chance_of(best, failure)
    for place, each in enumerate(keys if len(keys) <= FEW else []):
        for choice in each[1:]:
            progress.say(f"{choice.id}: {chance.failed} of {chance.tried} so far; trying {describe(choice)}")
            candidate = replaced(best, faults=(*best.faults[:place], choice, *best.faults[place + 1 :]))
            if (rate := chance_of(candidate, failure)).failed > chance.failed:
                best, chance = candidate, rate
    settled = _settled(best, failure)
    return Exported(
        scenario=settled or best,
        keyed=tuple(_keys(plain.faults, best.faults)),
        changed=possible.changed,
        left_out=possible.left_out,
        fails=settled is not None,
        before=before,
        chance=chance,
    )


def as_there(scenario: Scenario, cluster: str, faults: tuple[Fault, ...]) -> Scenario:
    """The scenario in a world like a machine's own processes or containers: in order, quick, slow to start; same limits.

    `faults` are what such a cluster can do of its faults (`translated`). It is judged by what can be seen there.
    """
    limits = scenario.conditions.limits
    there = Conditions(limits, NetworkConditions(), DiskConditions(), HostConditions(start=START[cluster]))
    seconds = scenario.plan.seconds + SLACK[cluster]
    return replaced(scenario, conditions=there, faults=faults, seconds=seconds, by_lines=True)


def _settled(scenario: Scenario, failure: Failure) -> Scenario | None:
    """The scenario in the first world in which it comes to a failure of this sort; None if there is none."""
    for salt in (scenario.salt, *SALTS):
        settled = replaced(scenario, salt=salt)
        found = _failures(settled)
        if recurs(failure, found):
            settled = replaced(settled, failure=found[0])
            return replaced(settled, story=story_of(settled))
    return None


# --- chances ---------------------------------------------------------------------------------------------------------------


def chance_of(scenario: Scenario, failure: Failure) -> Rate:
    """In how many worlds a failure of this sort is seen by what can be seen on a real cluster."""
    return Rate(sum(recurs(failure, _failures(replaced(scenario, salt=salt))) for salt in SALTS), len(SALTS))


def _failures(scenario: Scenario) -> list[Failure]:
    try:
        done = simulate(scenario)
    except Exception:  # noqa: BLE001 - a cluster that never elects a leader, a wrong node that nothing holds back
        return []
    return failures_of(done.judgement.findings)


# --- words -------------------------------------------------------------------------------------------------------------------


def _keys(before: Sequence[Fault], after: Sequence[Fault]) -> Iterator[str]:
    for was, fault in zip(before, after, strict=True):
        if fault != was and isinstance(fault.at, Trigger):
            yield f"{fault.id}: {describe(fault)}, until {_moment(fault.until)}"
        elif isinstance(fault.at, int):
            yield f"{fault.id}: {describe(fault)} stays at {fault.at / MILLISECOND:g} ms, until {_moment(fault.until)}"


def _moment(moment: Moment) -> str:
    return in_words(moment) if isinstance(moment, Trigger) else f"{moment / MILLISECOND:g} ms"
