"""Formats the parts of messages that several fault types share, such as node lists, durations and triggers."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import SECOND


def format_nodes(nodes: Sequence[str]) -> str:
    """Returns a list such as "n1, n2 and n3", or "nobody" if there are no nodes."""
    return join_with_and(nodes) or "nobody"


def choose_is_or_are_by_count(nodes: Sequence[str]) -> str:
    """Returns "is" or "are", depending on the number of nodes."""
    return "is" if len(nodes) == 1 else "are"


def format_as_ms(duration_ns: int) -> str:
    return f"{duration_ns / SECOND * 1000:g} ms"


def describe_crash_within_raft_step(fault: Fault) -> str:
    """Returns a phrase that says how many more actions, such as sends, a simulated node performs before it crashes.

    The phrase is meant to be appended to a sentence. It is "" if the node crashes at once.
    """
    effects = fault.parameters.get("effects", 0)
    if not effects:
        return ""
    return f", after {effects - 1} more effects of its core"


def describe_trigger(trigger: Trigger) -> str:
    """Describes the event that a fault waits for, in a few words.

    For example, "leader-elected 2 of n3 + 3 ms" means 3 ms after n3 wins its second election.
    """
    parts = [trigger.on]
    if trigger.nth > 1:
        parts.append(str(trigger.nth))
    if trigger.node:
        parts.append(f"of {trigger.node}")
    if trigger.after:
        parts.append(f"+ {format_as_ms(trigger.after)}")
    return " ".join(parts)
