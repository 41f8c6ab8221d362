"""How faults are told: the parts of sentences that several families share."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import NANOSECONDS, Fault, Trigger
from splitbrain.harness.util.text import join_with_and


def format_nodes(nodes: Sequence[str]) -> str:
    return join_with_and(nodes) or "nobody"


def is_or_are(nodes: Sequence[str]) -> str:
    return "is" if len(nodes) == 1 else "are"


def format_as_ms(nanoseconds: int) -> str:
    return f"{nanoseconds / NANOSECONDS * 1000:g} ms"


def after_effects(fault: Fault) -> str:
    """When a process dies that is to die during a step; "" for one that dies at once."""
    effects = fault.parameters.get("effects", 0)
    return f", after {effects - 1} more effects of its core" if effects else ""


def describe_trigger(trigger: Trigger) -> str:
    """A trigger in a few words: `leader-elected 2 of n3 + 3 ms`."""
    words = [trigger.on]
    if trigger.nth > 1:
        words.append(str(trigger.nth))
    if trigger.node:
        words.append(f"of {trigger.node}")
    if trigger.after:
        words.append(f"+ {format_as_ms(trigger.after)}")
    return " ".join(words)
