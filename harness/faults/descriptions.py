"""Formats the parts of messages that several fault types share, such as node lists, durations and triggers."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import SECOND

BLOCKED_ARROW = "\N{RIGHTWARDS ARROW WITH STROKE}"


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


def format_links(links: set[tuple[str, str]]) -> str:
    """Returns a text such as `n3 | n1 n2`, which stands for all links between these two sides."""
    nodes = sorted({node for link in links for node in link})
    if len(nodes) > 2 and len(links) == len(nodes) * (len(nodes) - 1):
        return f"every link of {' '.join(nodes)}"
    if sides := _find_partition_sides(nodes, links):
        return " | ".join(sorted((" ".join(side) for side in sides), key=len))
    return _format_one_way_links(links)


def _find_partition_sides(nodes: list[str], links: set[tuple[str, str]]) -> tuple[list[str], list[str]] | None:
    """Returns the two sides of a partition, if `links` are exactly the links between two sides, in both directions."""
    for node in nodes:
        far_side = [other for other in nodes if (other, node) in links and (node, other) in links]
        near_side = [other for other in nodes if other not in far_side]
        crossing_links = {link for near in near_side for far in far_side for link in ((near, far), (far, near))}
        if far_side and links == crossing_links:
            return near_side, far_side
    return None


def _format_one_way_links(links: set[tuple[str, str]]) -> str:
    sources_by_target: dict[str, list[str]] = {}
    for source, target in sorted(links):
        sources_by_target.setdefault(target, []).append(source)
    source_groups = {" ".join(sources) for sources in sources_by_target.values()}
    if len(source_groups) == 1:
        return f"{min(source_groups)} {BLOCKED_ARROW} {' '.join(sources_by_target)}"
    return "; ".join(f"{' '.join(sources)} {BLOCKED_ARROW} {target}" for target, sources in sources_by_target.items())
