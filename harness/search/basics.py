"""Plans the *basics*, with which a search or a night opens.

They are the first tests that a store's authors would write: a follower is out until the store has served, then the
leader, and then the store gets each request of an operator. Chaos would draw them only by luck in its first minutes.

The search history says which basics are still *due*. A run may end before it has played them, because it is short or
meets another bug. The next runs then play the rest.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import FINAL_PHASES, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.compound.records import CompoundParameters
from splitbrain.harness.faults.compound.simple_steps import (
    FOLLOWER,
    LEADER,
    REQUESTS,
    STEPS_MOVE,
    WAYS_OUT,
    SimpleStep,
    Verb,
)
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.step_limits import list_step_types

BASIC_PARAMETER = "basic"
MAX_TRIES = 3  # A basic that runs keep cutting short must not take over the search.
UPDATE_COUNT = 20  # A store may stall only once the missing node lags behind.
PREFERRED_WAYS_OUT = (Verb.KILL, Verb.CUT, Verb.PAUSE)


class Basic(StrEnum):
    """In the order in which they are played. A request has the name of its fault type."""

    FOLLOWER_OUT = "follower-out"
    LEADER_OUT = "leader-out"
    SNAPSHOT = REQUESTS[Verb.SNAPSHOT]
    TRANSFER = REQUESTS[Verb.TRANSFER]
    MAINTENANCE = REQUESTS[Verb.MAINTAIN]
    MEMBERS = REQUESTS[Verb.REMOVE]


PART_BY_ABSENCE = {Basic.FOLLOWER_OUT: FOLLOWER, Basic.LEADER_OUT: LEADER}
PLAINEST_VARIANTS = ("all", "one", "leader")


def list_all_basics() -> dict[str, int]:
    """Returns the tries that each has at the opening."""
    return {basic.value: MAX_TRIES for basic in Basic}


def is_absence(fault: Fault) -> bool:
    """A run with such a basic does not end at its first anomaly, or a frequent one would hide an outage."""
    return fault.parameters.get(BASIC_PARAMETER) in PART_BY_ABSENCE


def choose_basics(due: Collection[str], kinds_by_type: Mapping[str, Sequence[str]]) -> list[tuple[Basic, str]]:
    """Returns each due basic that the run allows, with the kind of fault that plays it. Each role has its own steps."""
    chosen = []
    for basic in filter(due.__contains__, Basic):
        if basic in PART_BY_ABSENCE:
            kinds = [kind for kind in kinds_by_type.get(COMPOUND.name, ()) if kind.endswith(f":{STEPS_MOVE}")]
        else:
            allowed = kinds_by_type.get(basic, ())
            plain = [kind for variant in PLAINEST_VARIANTS for kind in allowed if kind.endswith(f":{variant}")]
            kinds = [*plain, *allowed][:1]
        chosen += [(basic, kind) for kind in dict.fromkeys(kinds)]
    return chosen


def make_basic(basic: Basic, fault: Fault, plan: Plan, excluded_types: Collection[str]) -> Fault | None:
    """Turns a fault of the chosen kind into the basic. Returns None if the run allows no way to take a node out."""
    parameters = {**fault.parameters, BASIC_PARAMETER: basic.value}
    if basic not in PART_BY_ABSENCE:
        return replace(fault, parameters=parameters)
    role = find_role_targeted_by_fault(fault, plan.topology)
    types = list_step_types(plan, excluded_types, is_durable=role.durable)
    way = next((verb for verb in PREFERRED_WAYS_OUT if WAYS_OUT[verb] in types), None)
    if way is None:
        return None
    # Without a known leader, the two basics take out different nodes. The first node is often the primary.
    node = role.nodes[0 if basic is Basic.LEADER_OUT else -1]
    steps = (
        SimpleStep(Verb.CHECK),
        SimpleStep(way, (node,), part=PART_BY_ABSENCE[basic] if role.has_leader else ""),
        SimpleStep(Verb.WRITE, updates=UPDATE_COUNT),
        SimpleStep(Verb.BACK, (node,)),
        SimpleStep(Verb.CHECK),
    )
    script = CompoundParameters(steps=tuple(map(str, steps)))
    return replace(fault, parameters={**parameters, **msgspec.to_builtins(script)})


def find_played_basics(log: RunLog, findings: Iterable[Finding]) -> dict[str, bool]:
    """Returns the basics that a run has begun, and whether each was played to its end or to a failure of liveness.

    An outage that proves nothing, as on a busy machine, gets another try.
    """
    load_end_ns = log.times.load_end_ns or 0
    starts_ns = {step.fault: step.at for step in reversed(log.faults.steps) if step.at < load_end_ns}
    ends_ns = {step.fault: step.at for step in log.faults.steps if step.phase in FINAL_PHASES}
    completed = {step.fault for step in log.faults.steps if step.evidence.get("completed") is True}
    is_stuck = any(each.is_failure and each.check in {Check.LIVENESS, Check.REPLICAS} for each in findings)
    played: dict[str, bool] = {}
    for fault in log.schedule:
        if fault.id not in starts_ns or not (basic := fault.parameters.get(BASIC_PARAMETER)):
            continue
        is_over = fault.id in completed or ends_ns.get(fault.id, load_end_ns) < load_end_ns or is_stuck
        played[basic] = played.get(basic, True) and is_over
    return played
