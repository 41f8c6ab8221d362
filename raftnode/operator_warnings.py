"""Reports problems that need an operator's attention, with advice on how to fix them.

Each problem is emitted as an event, printed to the node's log, and listed in its status for as long as it lasts.
"""

from __future__ import annotations

from typing import Any

from .replica import Core, emit_protocol_event


def report_lost_entries(core: Core, peer: str, last_index: int, acknowledged_index: int) -> None:
    """Warns the operator that `peer` has lost log entries which it had acknowledged as durable.

    `peer` may be this node, because both the affected follower and the leader issue the warning.
    """
    subject = peer
    if peer == core.id:
        subject = "this node"
    advice = (
        f"{subject} has lost log entries that it had confirmed as durable ({last_index + 1} to {acknowledged_index}). "
        f"It gets them again, but its disk cannot be trusted: remove it (splitbrain kv leave {peer}), "
        f"replace the disk, and add it with an empty directory (splitbrain kv join {peer})"
    )
    _report_problem(core, peer, "entries-lost", advice, first=last_index + 1, last=acknowledged_index)


def report_removal_from_cluster(core: Core, index: int) -> None:
    """Warns the operator that this node is no longer a member of the cluster.

    `index` is the log index of the removal. The node learns it from a peer, and may never have received that entry.
    """
    advice = (
        f"this node was removed from the cluster by log entry {index}, and no longer takes part: "
        f"stop it, or add it again (splitbrain kv join {core.id})"
    )
    _report_problem(core, core.id, "removed", advice, index=index)


def _report_problem(core: Core, peer: str, kind: str, advice: str, **fields: Any) -> None:
    """Records a problem with `peer` and emits an event, unless the same problem is already recorded."""
    if core.problems.get(peer) != advice:
        core.problems[peer] = advice
        emit_protocol_event(core, kind, term=core.term, peer=peer, advice=advice, **fields)
