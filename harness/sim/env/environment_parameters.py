"""Defines the parameters of the simulated network, disks, clocks and nodes, which apply even without any fault.

Every number is an input, so that it can be chosen at random for each seed, and reset to its default when a failure is
minimized. All times are in nanoseconds. The field names carry no unit, because they are keys of stored scenarios.
"""

from __future__ import annotations

import msgspec

from splitbrain.harness.util.units import MICROSECOND, MILLISECOND
from splitbrain.raftnode.messages import Limits

PPM = 1_000_000


class NetworkConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Describes every directed link between two nodes.

    Attributes:
        floor: The minimum delay of a message.
        mean: The mean of an exponentially distributed delay, which is drawn for each message and added to `floor`.
        late: The share of messages that take `late_times` times as long. Such outliers expose bugs in elections.
        loss: The share of messages that are lost.
        double: The share of messages that arrive twice. The copy has its own delay.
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
        late: The share of syncs that take `late_times` times as long.
        sector: The number of bytes that a power cut either keeps completely or loses completely.
    """

    floor: int = 200 * MICROSECOND
    mean: int = 300 * MICROSECOND
    late: float = 0.0
    late_times: int = 50
    sector: int = 512


class HostConditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Describes the machine of every node.

    Attributes:
        turn: The CPU time of one event loop iteration. The next iteration handles all inputs that arrive meanwhile.
        start: The time from the start of a process until it accepts connections.
        drift_ppm: The largest deviation of a host's clock rate from global time, in parts per million.
        incarnations: Whether each data directory has a unique id, as the directories of real nodes do.
    """

    turn: int = 20 * MICROSECOND
    start: int = 20 * MILLISECOND
    drift_ppm: int = 200
    incarnations: bool = False


class Conditions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Holds the environment parameters of a simulated run: its Raft settings, network, disks and hosts.

    Attributes:
        founders: The number of nodes in the initial configuration; the others wait to be added. 0 means all nodes.
        own_limits: Separate limits for each node, in node order. If this is empty, all nodes use `limits`.
        by_turns: Whether a node takes the next item of `own_limits` at each restart, as if an operator had changed
            its options.
        lost_disks: The number of nodes that lose their disks after the run (see
        `harness/sim/simulate_majority_disk_loss.py`).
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
        """Returns the Raft settings of one node. If there are several sets, each restart switches to the next."""
        if not self.own_limits:
            return (self.limits,)
        if self.by_turns:
            return self.own_limits[node_index:] + self.own_limits[:node_index]
        return self.own_limits[node_index : node_index + 1]
