"""What a node tells the people who run it: what is wrong, and what they can do about it.

Each problem is an event, a line of the node's log, and a sentence in its status for as long as it lasts.
"""

from __future__ import annotations

from typing import Any

from .replica import Core, emit_note


def report_lost_entries(core: Core, peer: str, last: int, acknowledged: int) -> None:
    """A node lacks entries that it had acknowledged as durable; its leader knows it, and tells it."""
    who = "this node" if peer == core.id else peer
    advice = (
        f"{who} has lost log entries that it had confirmed as durable ({last + 1} to {acknowledged}). It gets them again, but its disk "
        f"cannot be trusted: remove it (splitbrain kv leave {peer}), replace the disk, and add it with an empty directory "
        f"(splitbrain kv join {peer})"
    )
    _tell(core, peer, "entries-lost", advice, first=last + 1, last=acknowledged)


def report_removal(core: Core, index: int) -> None:
    """The members, by the committed entry at `index`, are others, which this node may not have in its log."""
    advice = (
        f"this node was removed from the cluster by log entry {index}, and takes part in nothing any more: stop it, or "
        f"add it again (splitbrain kv join {core.id})"
    )
    _tell(core, core.id, "removed", advice, index=index)


def _tell(core: Core, peer: str, kind: str, advice: str, **fields: Any) -> None:
    """Tells of a node's problem, once."""
    if core.problems.get(peer) != advice:
        core.problems[peer] = advice
        emit_note(core, kind, term=core.term, peer=peer, advice=advice, **fields)
