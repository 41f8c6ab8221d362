"""Converts the faults of a simulated run for a real cluster.

A simulated fault may run unchanged on real nodes, be replaced by a similar fault, or be left out. Each fault type
decides that in its `to_real_fault` function; see `harness/faults/`. Two examples:

- A partition that holds messages back becomes a partition that drops them. The effect is the same, because TCP
  retransmits the dropped data when the partition ends.
- A kill between two specific actions of a node becomes a plain kill, because a real kill cannot be timed so exactly.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.faults.catalog import FAULT_TYPES

MAX_LISTED_FAULT_IDS = 3


class TranslatedSchedule(msgspec.Struct, frozen=True):
    """Holds the faults for a real cluster, and messages about the faults that were changed or left out."""

    faults: tuple[Fault, ...]
    changed: tuple[str, ...]
    left_out: tuple[str, ...]


def convert_sim_faults_to_real_faults(faults: Sequence[Fault], node_count: int) -> TranslatedSchedule:
    """Returns the faults that a real cluster can run. A fault that depends on an omitted fault is omitted as well."""
    real_faults: list[Fault] = []
    changed_ids_by_reason: dict[str, list[str]] = {}
    omitted_ids_by_reason: dict[str, list[str]] = {}
    for fault in faults:
        real_fault, reason = _translate_fault(fault, node_count)
        if real_fault is None:
            omitted_ids_by_reason.setdefault(f"{fault.family}: {reason}", []).append(fault.id)
            continue
        real_faults.append(real_fault)
        if reason:
            changed_ids_by_reason.setdefault(reason, []).append(fault.id)
    while missing_dependencies := _find_missing_dependencies(real_faults, faults):
        for fault_id, dependency_id in missing_dependencies.items():
            omitted_ids_by_reason.setdefault(f"waits for {dependency_id}, which is left out", []).append(fault_id)
        real_faults = [fault for fault in real_faults if fault.id not in missing_dependencies]
    return TranslatedSchedule(
        tuple(real_faults),
        _format_reasons_with_ids(changed_ids_by_reason),
        _format_reasons_with_ids(omitted_ids_by_reason),
    )


def _translate_fault(fault: Fault, node_count: int) -> tuple[Fault | None, str | None]:
    """Converts a simulated fault for real nodes, and returns (new fault, explanation).

    The fault is None if real nodes cannot run it. The explanation says why the fault was changed or left out.
    """
    fault_type = FAULT_TYPES[fault.family]
    if node_count < 2 and fault_type.single_node_unsupported_reason:
        return None, fault_type.single_node_unsupported_reason
    return fault_type.to_real_fault(fault)


def _find_missing_dependencies(kept_faults: Sequence[Fault], original_faults: Sequence[Fault]) -> dict[str, str]:
    """Finds the faults in `kept_faults` that refer to a fault that was dropped from `original_faults`.

    Returns a dict from the id of each such fault to the id of the dropped fault.
    """
    omitted_ids = {fault.id for fault in original_faults} - {fault.id for fault in kept_faults}
    return {
        fault.id: dependency_id
        for fault in kept_faults
        for dependency_id in _referenced_fault_ids(fault)
        if dependency_id in omitted_ids
    }


def _referenced_fault_ids(fault: Fault) -> list[str]:
    """Returns the ids of the other faults that this fault depends on.

    A fault can wait for another one to end, as in `f1:healed`, or target the same nodes, as in `$f1`.
    """
    triggers = [time for time in (fault.at, fault.until) if isinstance(time, Trigger)]
    awaited_ids = [trigger.on.partition(":")[0] for trigger in triggers if ":" in trigger.on]
    return [*awaited_ids, *(target[1:] for target in fault.targets if target.startswith("$"))]


def _format_reasons_with_ids(ids_by_reason: dict[str, list[str]]) -> tuple[str, ...]:
    """Groups the ids of changed or omitted faults by reason, in lines such as "f1, f2 and 3 more: <reason>"."""
    lines = []
    for reason, fault_ids in ids_by_reason.items():
        listed_ids = ", ".join(fault_ids[:MAX_LISTED_FAULT_IDS])
        if len(fault_ids) > MAX_LISTED_FAULT_IDS:
            listed_ids += f" and {len(fault_ids) - MAX_LISTED_FAULT_IDS} more"
        lines.append(f"{listed_ids}: {reason}")
    return tuple(lines)
