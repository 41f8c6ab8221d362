"""Says which conditions a fault gives. Most are named after a fault type, but a fault counts by what it does.

For example, `disk` ends with a power cut, and a compound fault has the conditions of its steps.
"""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.diagnosis.conditions import (
    ANY_FAULT,
    KILL,
    POWER,
    RESTART,
    Condition,
    ConditionKind,
    ConditionSet,
)
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_named_kind
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.crashes.crash import CRASH, REQUIRED_TYPES_BY_KIND
from splitbrain.harness.faults.step import Effect, FaultStep

CONDITIONS_BY_EFFECT = {
    Effect.KILL: KILL,
    Effect.RESTARTS: KILL,
    Effect.POWER_CUT: POWER,
    Effect.PAUSE: "pause",
    Effect.CUT_OFF: "partition",
    Effect.DISK_ERROR: "disk",
    Effect.CLOCK: "clock",
}
# Several types have these effects. In a crash or a compound fault, they come from the following ones.
SCRIPTED_TYPES_BY_EFFECT = {
    Effect.BAD_LINKS: {"delay", "clog"},
    Effect.BAD_REQUESTS: {"request"},
    Effect.SLOWDOWN: {"stall"},
    Effect.ADMIN: {"maintenance", "members", "transfer"},
}


def list_step_conditions(step: FaultStep, fault_type: str, kind: str) -> list[Condition]:
    types = _list_simple_types(fault_type, kind)
    if step.fault_type:
        types = {step.fault_type}
    elif fault_type in {CRASH.name, COMPOUND.name}:
        types = SCRIPTED_TYPES_BY_EFFECT.get(step.effect, set()).intersection(types)
    names = [_list_type_conditions(name)[0] for name in sorted(types)]
    if step.effect in CONDITIONS_BY_EFFECT:
        names.append(RESTART if step.is_graceful else CONDITIONS_BY_EFFECT[step.effect])
    return [Condition(ConditionKind.FAULT, name) for name in names or [ANY_FAULT]]


def can_give(fault_name: str, condition: Condition) -> bool:
    """Returns whether a fault such as `disk` or `compound:relapse` can give the condition, or a narrower one."""
    fault_type, *variants = fault_name.split(":")
    types = _list_simple_types(fault_type, variants[-1] if variants else "")
    names = tuple(name for simple in types for name in _list_type_conditions(simple))
    if get_named_kind(fault_name).adds_kill:
        names += (KILL,)
    return condition in ConditionSet(faults=names).expand()


def is_plain_fault_for(fault_name: str, condition: Condition) -> bool:
    """Returns whether the fault gives this condition and no more, as `stop:all` does for a restart."""
    fault_type = fault_name.partition(":")[0]
    return _list_type_conditions(fault_type)[0] == condition.name


def list_fault_condition_names() -> list[str]:
    """Returns the names that a mark may have, apart from those of an adapter's custom faults."""
    types = FAULT_TYPES.keys() - {CRASH.name, COMPOUND.name}
    names = tuple(_list_type_conditions(name)[0] for name in sorted(types))
    return sorted(condition.name for condition in ConditionSet(faults=names).expand())


def _list_type_conditions(fault_type: str) -> tuple[str, ...]:
    return FAULT_TYPES[fault_type].conditions or (fault_type,)


def _list_simple_types(fault_type: str, kind: str) -> Collection[str]:
    if fault_type == COMPOUND.name and kind in COMPOUND_FAULTS:
        return COMPOUND_FAULTS[kind].fault_types | COMPOUND_FAULTS[kind].optional_types
    if fault_type == CRASH.name:
        return {KILL, "maintenance", *REQUIRED_TYPES_BY_KIND.get(kind, ())}
    return {fault_type}
