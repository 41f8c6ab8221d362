"""Defines a step: one thing that a fault did to some nodes or links, from its start until it was undone.

A partition is one step. A crash or a compound fault has several, such as "n3 was killed" and "n1 was paused". What a
fault only observed, such as a new leader, is no step.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

import msgspec

from splitbrain.harness.cluster import Edge
from splitbrain.harness.disk.disk_fault_interface import Ext4Safeguard
from splitbrain.harness.holds.places import Place
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND

RECORDING_DELAY_NS = 100 * MILLISECOND  # how far a step's recorded start and end may be from the real ones
FOLLOW_UP_SUFFIX = "-follow-up"
FINAL_RESTART_ID = "final-restart"
LEADER_LINE = "{} leads"  # what a compound fault records when it sees a leader


class Effect(StrEnum):
    """What a step does. The values serve as labels."""

    KILL = "killed"
    POWER_CUT = "power cut"
    RESTARTS = "restarts"  # several, at times that an earlier release did not record
    PAUSE = "paused"
    HOLD = "threads held"
    CUT_OFF = "cut off"
    BAD_LINKS = "bad links"  # Messages are delayed, duplicated, or lost at times.
    BAD_REQUESTS = "request faults"
    DISK_ERROR = "disk errors"
    SLOWDOWN = "slowed"  # the disk or the CPU
    DAMAGE = "files damaged"
    CLOCK = "clock skew"
    ADMIN = "admin request"
    CUSTOM = "custom fault"


PREDICATES = {Effect.KILL: "was killed", Effect.POWER_CUT: "lost power", Effect.PAUSE: "was paused"}


class RecordedHold(msgspec.Struct, frozen=True):
    """The time for which one thread stood still at a place."""

    place: Place
    start_ns: int
    end_ns: int

    def shift(self, delta_ns: int) -> RecordedHold:
        return RecordedHold(self.place, self.start_ns + delta_ns, self.end_ns + delta_ns)


class FaultStep(msgspec.Struct, frozen=True):
    fault_id: str
    effect: Effect
    nodes: tuple[str, ...]  # for a step in the network, the nodes with the most affected links
    start_ns: int
    end_ns: int | None  # when the nodes were started, resumed or reconnected; None if they never were
    text: str  # a clause, such as "n1 and n2 lost power"
    links: tuple[Edge, ...] = ()
    # The files that lost data, by node. A node is left out if its losses were not recorded.
    lost_files: dict[str, list[str]] = {}
    crash_point: str | None = None
    is_graceful: bool = False  # for KILL: the nodes were only asked to stop
    # Of the lost files, those that ext4 would probably have kept, by node and path.
    safeguards: dict[str, dict[str, Ext4Safeguard]] = {}
    torn_files: dict[str, list[str]] = {}  # those that kept a part of what was appended, by node
    has_reverted_names: bool = False  # whether a power cut undid the creation, rename or removal of a file
    holds: tuple[RecordedHold, ...] = ()  # for HOLD
    # At some time in each of these periods, a thread stopped at a breakpoint and was let go as soon as possible. That
    # too can widen a window enough, above all on a busy machine.
    traps: tuple[RecordedHold, ...] = ()
    kill_duration_ns: int = 0  # from the start until the last of the nodes had been killed
    fault_type: str = ""  # that a simple step stands for, if its effect does not say

    @property
    def takes_nodes_down(self) -> bool:
        return self.effect in {Effect.KILL, Effect.POWER_CUT}

    @property
    def is_follow_up(self) -> bool:
        """Returns whether chaos restarted the nodes only to expose earlier damage."""
        return FOLLOW_UP_SUFFIX in self.fault_id or self.fault_id.startswith(FINAL_RESTART_ID)

    @property
    def has_lost_data(self) -> bool:
        return any(self.lost_files.values())

    def overlaps(self, start_ns: int, end_ns: int) -> bool:
        return self.start_ns <= end_ns and (self.end_ns is None or self.end_ns >= start_ns)

    def spans(self, start_ns: int, end_ns: int) -> bool:
        return self.start_ns <= start_ns and (self.end_ns is None or self.end_ns >= end_ns)

    def has_overtaken(self, node: str, sent_ns: int, received_ns: int) -> bool:
        """Returns whether the step began to take a node down before its response reached the client."""
        is_concurrent = sent_ns - self.kill_duration_ns <= self.start_ns and self.spans(received_ns, received_ns)
        return self.takes_nodes_down and node in self.nodes and is_concurrent

    def touches(self, node: str) -> bool:
        return node in self.nodes or bool(self.list_affected_peers(node))

    def list_affected_peers(self, node: str) -> list[str]:
        return sorted({peer for link in self.links if node in link for peer in link} - {node})


def format_clause(nodes: Sequence[str], predicate: str) -> str:
    """Turns (["n1", "n2"], "was killed") into "n1 and n2 were killed"."""
    if len(nodes) > 1 and predicate.startswith("was "):
        predicate = predicate.replace("was", "were", 1)
    return f"{join_with_and(sorted(nodes) or ['a node'])} {predicate}"


def find_most_affected_nodes(links: Sequence[Edge]) -> tuple[str, ...]:
    """Returns the nodes with the most affected peers, such as the minority of a partition."""
    peers: dict[str, set[str]] = {}
    for source, target in links:
        peers.setdefault(source, set()).add(target)
        peers.setdefault(target, set()).add(source)
    most = max(map(len, peers.values()), default=0)
    return tuple(sorted(node for node in peers if len(peers[node]) == most))
