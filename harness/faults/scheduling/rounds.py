"""Repeats a few faults many times in one run. Each repetition is a round. This module has no side effects.

A fault chooses its nodes from its parameter `order`, so "kill one" hits the leader in one round and a follower in the
next. A fault with the parameter `leader_was` hits the same part in every round: that node and the current leader change
places in `order`. Faults with the same parameter `episode` share the exchange of the first of them, so they still meet
at one node after a failover.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.crashes.records import is_first_start_crash
from splitbrain.harness.faults.scheduling.schedule import postpone_faults

FORMER_LEADER_PARAMETER = "leader_was"
EPISODE_PARAMETER = "episode"
ROUND_SUFFIX = re.compile(r"\.round(\d+)$")


def repeat_faults(faults: Sequence[Fault], round_ns: int, end_ns: int) -> tuple[Fault, ...]:
    """Returns the faults, and a copy every `round_ns` for as long as a whole round fits. They must have fixed times."""
    repeatable = [fault for fault in faults if not is_first_start_crash(fault)]
    first_end_ns = max((fault.until for fault in repeatable if isinstance(fault.until, int)), default=end_ns)
    schedule = list(faults)
    for number, delay_ns in enumerate(range(round_ns, end_ns - first_end_ns + 1, round_ns), 2):
        schedule += [replace(fault, id=f"{fault.id}.round{number}") for fault in postpone_faults(repeatable, delay_ns)]
    return tuple(schedule)


def split_round_from_id(fault_id: str) -> tuple[str, int]:
    """Returns the id that a fault had in the first round, and the number of its own round."""
    if suffix := ROUND_SUFFIX.search(fault_id):
        return fault_id[: suffix.start()], int(suffix[1])
    return fault_id, 1


class LeaderExchange:
    """Remembers which node takes the former leader's part in each episode of a run."""

    def __init__(self) -> None:
        self._substitutes: dict[tuple[str, int, str], str] = {}

    def reorder_nodes(self, fault: Fault, leader: str) -> Fault:
        former_leader, order = fault.parameters.get(FORMER_LEADER_PARAMETER), fault.parameters["order"]
        if not former_leader:
            return fault
        _, round_number = split_round_from_id(fault.id)
        episode = str(fault.parameters.get(EPISODE_PARAMETER, fault.id))
        substitute = self._substitutes.setdefault((episode, round_number, former_leader), leader)
        names_nodes = any(target in order for target in fault.targets)
        if names_nodes or former_leader not in order or substitute not in order:
            return fault
        exchange = {former_leader: substitute, substitute: former_leader}
        return replace(fault, parameters={**fault.parameters, "order": [exchange.get(node, node) for node in order]})
