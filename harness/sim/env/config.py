"""The conditions of a simulated run as data: how nodes, network, disks and clocks are when no fault is under way.

Every number is an input, so that a seed can draw it and a shrinker can put it back to its default. Times are nanoseconds.
"""

from __future__ import annotations

import msgspec

from splitbrain.raftnode.messages import Limits

MICROSECOND = 1_000
MILLISECOND = 1_000_000
PPM = 1_000_000


class NetworkConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Each directed pair of nodes alike. A delay is `floor` and an exponential tail, drawn for each message."""

    floor: int = 150 * MICROSECOND
    mean: int = 150 * MICROSECOND  # of the exponential tail above the floor
    late: float = 0.0  # the share of messages whose delay is `late_times` as long: elections break on such tails
    late_times: int = 50
    loss: float = 0.0
    double: float = 0.0  # the share of messages that arrive twice, the copy with a delay of its own
    stream: bool = True  # in order, as over TCP; False: every message on its own, as datagrams


class DiskConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Each node's disk alike. A write and its sync take `floor` and an exponential tail."""

    floor: int = 200 * MICROSECOND
    mean: int = 300 * MICROSECOND
    late: float = 0.0
    late_times: int = 50
    sector: int = 512  # bytes that a power cut leaves whole or not at all


class HostConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Each host alike."""

    turn: int = 20 * MICROSECOND  # of processor time for one turn; what arrives meanwhile is taken together by the next
    start: int = 20 * MILLISECOND  # from the start of the process until it listens
    drift_ppm: int = 200  # each host's clock runs at a rate of its own, at most so many millionths off
    incarnations: bool = False  # data directories say which ones they are, as those of real nodes do


class Conditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Everything about the world of a run but its operations and its faults."""

    limits: Limits = Limits()
    network: NetworkConditions = NetworkConditions()
    disk: DiskConditions = DiskConditions()
    host: HostConditions = HostConditions()
    founders: int = 0  # so many nodes begin the cluster, and the others wait to be added; 0: all
    own_limits: tuple[Limits, ...] = ()  # those of each node, in their order; (): all have the same ones
    by_turns: bool = False  # whenever a node is started anew it has those of the next one: an operator changes options
    lost_disks: int = 0  # when all is over so many nodes lose their disks (`harness/sim/quorum_loss.py`)

    def limits_for_node(self, place: int) -> tuple[Limits, ...]:
        """The limits that the node of that place, from 0, has in its lives, one after the other and over again."""
        own = self.own_limits
        if not own:
            return (self.limits,)
        return own[place:] + own[:place] if self.by_turns else own[place : place + 1]
