"""Defines the parameters of the simulated network, disks, clocks and nodes, which apply even without any fault.

These are parameters rather than constants, so that each seed can choose them at random. When a failure is shrunk, they
can be reset to their defaults.

All times are in nanoseconds. The fields have no `_ns` suffix, because saved scenario files depend on their names.
"""

from __future__ import annotations

import msgspec

from splitbrain.harness.util.units import MICROSECOND, MILLISECOND
from splitbrain.raftnode.messages import Limits

PPM = 1_000_000


class NetworkConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Describes the delay and the reliability of the simulated network links between nodes.

    Attributes:
        floor: The minimum delay of a message.
        mean: The mean of an exponentially distributed delay, which is drawn for each message and added to `floor`.
        late: The fraction of messages that take `late_times` times as long. Such outliers expose bugs in elections.
        loss: The fraction of messages that are lost.
        double: The fraction of messages that arrive twice. The copy has its own delay.
        stream: Whether messages arrive in order, as over TCP. Otherwise they are independent datagrams.
    """

    floor: int = 150 * MICROSECOND
    mean: int = 150 * MICROSECOND
    late: float = 0.0
    late_times: int = 50
    loss: float = 0.0
    double: float = 0.0
    stream: bool = True


class DiskConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Describes the disk of every node.

    Attributes:
        floor: The minimum duration of a write and its sync.
        mean: The mean of an exponentially distributed duration, which is drawn for each sync and added to `floor`.
        late: The fraction of syncs that take `late_times` times as long.
        sector: The sector size in bytes. At a power cut, each sector is either kept or lost as a whole.
    """

    floor: int = 200 * MICROSECOND
    mean: int = 300 * MICROSECOND
    late: float = 0.0
    late_times: int = 50
    sector: int = 512


class HostConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Describes the simulated machine that each node runs on.

    Attributes:
        turn: The CPU time that one iteration of a node's event loop takes. Inputs that arrive meanwhile are handled in
            the next iteration.
        start: The time from the start of a process until it accepts connections.
        drift_ppm: The most that a node's clock may run fast or slow, in parts per million.
        incarnations: Whether each new data directory gets a unique id, as on real nodes. The id lets other nodes notice
            that a disk was wiped.
    """

    turn: int = 20 * MICROSECOND
    start: int = 20 * MILLISECOND
    drift_ppm: int = 200
    incarnations: bool = False


class Conditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Holds the environment parameters of a simulated run: its Raft settings, network, disks and machines.

    Attributes:
        limits: The Raft settings, such as timeouts.
        founders: The number of nodes in the initial cluster. The other nodes wait to be added. 0 means all nodes.
        own_limits: Separate Raft settings for each node, in node order. If this is empty, all nodes use `limits`.
        by_turns: Whether a node switches to the next item of `own_limits` at each restart, as if an operator had
            reconfigured it.
        lost_disks: How many nodes lose their disks at the end of the run (see
            `harness/sim/disaster.py`).
    """

    limits: Limits = Limits()
    network: NetworkConditions = NetworkConditions()
    disk: DiskConditions = DiskConditions()
    host: HostConditions = HostConditions()
    founders: int = 0
    own_limits: tuple[Limits, ...] = ()
    by_turns: bool = False
    lost_disks: int = 0

    def limits_for_node(self, node_index: int) -> tuple[Limits, ...]:
        """Returns the Raft settings, such as timeouts, that a node uses over successive restarts.

        Normally, the result has only one item. If `by_turns` is set, it can have several, and the node switches to the
        next item at each restart.
        """
        if not self.own_limits:
            return (self.limits,)
        if self.by_turns:
            return self.own_limits[node_index:] + self.own_limits[:node_index]
        return self.own_limits[node_index : node_index + 1]
