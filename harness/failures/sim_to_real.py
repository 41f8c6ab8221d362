"""What real clusters can do of a schedule that was made for the simulator: the same, something like it, or nothing.

| in the simulator | on processes and containers | why |
|---|---|---|
| partition that holds messages back | partition that drops them | TCP sends again after the heal what nobody acknowledged |
| power | kill | what was written but not yet synced survives: lost writes are not shown |
| kill in the midst of a step | kill | which effect of a step was the last cannot be chosen |
| disk full, failing sync | kill | a node must stop at the next write; to the others that is a death, as a kill is |
| slow, stall, clock, rot | nothing | disks, processors and clocks are the machine's own |

Each family says what stands for it (`stand_in` in `harness/faults/`).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from splitbrain.harness.analysis.findings import Failure, Finding
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.faults.catalog import FAULT_TYPES

# An invariant of the simulator that nodes' own events cannot show -> the one that they show in its place.
SHOWN_AS = {"match-is-true": "commit-on-quorum", "release-order": "promise-kept"}
# The invariants without which clients are answered wrongly, so that a history can show it, of whatever workload.
SEEN_BY_CLIENTS = frozenset(("election-safety", "one-vote-a-term", "up-to-date-vote", "vote-quorum")).union(
    ("leader-append-only", "leader-completeness", "log-matching", "state-machine-safety", "commit-on-quorum"),
    ("match-is-true", "promise-kept", "release-order", "read-safety", "same-state", "exactly-once", "rot-noticed"),
)


class TranslatedSchedule(msgspec.Struct, frozen=True):
    """A schedule for a real cluster, and in a sentence each what is not as it was."""

    faults: tuple[Fault, ...]
    changed: tuple[str, ...]
    left_out: tuple[str, ...]


def translate_faults(faults: Sequence[Fault], nodes: int) -> TranslatedSchedule:
    """The faults that a real cluster of so many nodes can do; what depends on others goes with them."""
    kept: list[Fault] = []
    changed: dict[str, list[str]] = {}
    left_out: dict[str, list[str]] = {}
    for fault in faults:
        family = FAULT_TYPES[fault.family]
        counterpart, why = (
            (None, family.single_node_unsupported_reason)
            if nodes < 2 and family.single_node_unsupported_reason
            else family.to_real_fault(fault)
        )
        if counterpart is None:
            left_out.setdefault(f"{fault.family}: {why}", []).append(fault.id)
            continue
        kept.append(counterpart)
        if why:
            changed.setdefault(why, []).append(fault.id)
    while orphans := _orphans(kept, faults):
        for name, needed in orphans.items():
            left_out.setdefault(f"waits for {needed}, which is left out", []).append(name)
        kept = [fault for fault in kept if fault.id not in orphans]
    return TranslatedSchedule(tuple(kept), _told(changed), _told(left_out))


def is_failure_reproduced(expected: Failure | None, found: Sequence[Failure]) -> bool:
    """Whether the expected failure of a simulated run is among those of one on a real cluster; any, where none is expected.

    An invariant is the same one there, judged from nodes' events, or a wrong history that comes of it; which workload's is
    chance. What a healed real cluster does not come to shows in its reads only.
    """
    if expected is None:
        return bool(found)
    if expected.check == "invariant":
        names = {expected.kind, SHOWN_AS.get(expected.kind, expected.kind)}
        seen = expected.kind in SEEN_BY_CLIENTS
        return any(
            (each.check == "invariant" and each.kind in names) or (each.check == "history" and seen) for each in found
        )
    if expected.check in {"history", "liveness"}:
        return any(each.check == expected.check for each in found)
    return expected in found


def node_error_signature(finding: Finding) -> str | None:
    """Returns the signature of the error that a node has logged or exited with.

    The same panic may end a node in one run, and appear only in its log in the next, where a fault kills it first.
    """
    if finding.outcome != "violation":
        return None
    return {"log": finding.rule, "exit": finding.part}.get(finding.check) or None


def _orphans(kept: Sequence[Fault], before: Sequence[Fault]) -> dict[str, str]:
    """The ids of faults that wait for, or act on whom was hit by, one that was there and is not any more; with that one's id."""
    gone = {fault.id for fault in before} - {fault.id for fault in kept}
    return {fault.id: needed for fault in kept for needed in _needed(fault) if needed in gone}


def _needed(fault: Fault) -> list[str]:
    """The other faults that it refers to."""
    triggers = [moment for moment in (fault.at, fault.until) if isinstance(moment, Trigger)]
    waited = [trigger.on.partition(":")[0] for trigger in triggers if ":" in trigger.on]
    return [*waited, *(target[1:] for target in fault.targets if target.startswith("$"))]


def _told(found: dict[str, list[str]]) -> tuple[str, ...]:
    """Each reason with whom it concerns."""
    return tuple(
        f"{', '.join(ids[:3])}{f' and {len(ids) - 3} more' if len(ids) > 3 else ''}: {why}"
        for why, ids in found.items()
    )
