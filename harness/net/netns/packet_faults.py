"""Diverts the packets of faulty links through `packet_fault_daemon.py`, which delays, drops or corrupts them.

This does the job of tc-netem(8), which many kernels lack. A packet on a faulty link takes these steps:

1. As it enters the bridge, an nftables rule forwards it to an extra bridge port.
2. The daemon receives it behind that port, and applies the fault.
3. The daemon sends it back into the bridge, where partitions still apply to it.

All other packets take the direct path. The detour itself keeps packets in order, except when a fault ends. At that
moment, a packet on the direct path may overtake one that the daemon is just sending back.

The table, the port and the daemon all disappear when this process exits, even on SIGKILL. nft(8) shows the table like
this:

    table netdev NAME {
        flags owner
        set slow { type ipv4_addr . ipv4_addr; counter; }
        chain PORT { type filter hook ingress device "PORT" priority -300; ip saddr . ip daddr @slow fwd to "wireN" }
        (Each bridge port has such a chain. For the packets of the host, there is one at the bridge's egress hook.)
    }
"""

from __future__ import annotations

import itertools
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Iterable
from contextlib import closing, suppress
from typing import Any

from splitbrain.harness.net.netns import packet_fault_daemon
from splitbrain.harness.net.netns.interfaces import NetworkInterfaces
from splitbrain.harness.net.netns.nftables import NF_NETDEV_EGRESS, NF_NETDEV_INGRESS, AddressPairTable, NftablesChain
from splitbrain.harness.net.netns.nftables_expressions import forward_packet_to_interface
from splitbrain.harness.net.network_fault_interface import AddressPair, Impairment
from splitbrain.harness.process.setns import call_in_netns, create_netns
from splitbrain.harness.util.errors import HostError

# The following definitions are from linux/if_ether.h, linux/if_packet.h and sys/socket.h.
ETH_P_ALL = 3
ETH_MAX_MTU = 65535
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23
SOL_PACKET = 263
SO_RCVBUFFORCE = 33

# The name prefix for both ends of the veth pair that connects the packet fault daemon to the bridge.
DAEMON_INTERFACE_NAME = "wire"
# This receive buffer is requested for the daemon's packet socket. Without privileges, Linux usually grants only 208 kB.
# Bursts may then lose packets, which is acceptable because TCP retransmits them.
RECEIVE_BUFFER_BYTES = 8 << 20
REPLY_TIMEOUT_SECONDS = 5.0
EXIT_TIMEOUT_SECONDS = 1.0
DRAIN_POLL_INTERVAL_SECONDS = 0.02
IDLE_POLL_INTERVAL_SECONDS = 0.25


class ImpairmentController:
    """Adds and removes packet faults, such as delay, loss and corruption, on the links of one Linux bridge.

    Methods may be called from any thread, and raise `HostError` on failure.
    """

    def __init__(self, table_name: str, bridge: str, *, has_host_addresses: bool) -> None:
        """Only stores the settings. The daemon and the nftables table are created when the first fault needs them.

        `has_host_addresses` says whether the host itself sends packets over the bridge.
        """
        self._table_name = table_name
        self._bridge = bridge
        self._has_host_addresses = has_host_addresses
        # This counter gives the packet fault daemon a new interface name each time it starts. Reusing the previous name
        # could fail, because the kernel takes a while to free it.
        self._port_numbers = itertools.count(1)
        # The daemon is started for the first packet fault. It then keeps running, so that later faults start sooner.
        self._daemon: subprocess.Popen[bytes] | None = None
        # This nftables table sends the packets of faulty links to the daemon that delays or drops them. The table is
        # deleted whenever no link needs it, because the kernel checks every packet on the bridge against the table.
        self._table: AddressPairTable | None = None
        self._hooked_ports: set[str] = set()
        self._impairments: dict[AddressPair, list[Impairment]] = {}
        # Traffic between these address pairs goes through the daemon that delays or drops packets. After a fault ends,
        # a pair stays in this set until the daemon has no packets queued for that pair.
        self._diverted_pairs: set[AddressPair] = set()
        self._has_draining_pairs = threading.Event()
        self._lock = threading.RLock()

    def check_support(self) -> None:
        chain = NftablesChain("probe", NF_NETDEV_INGRESS, self._bridge)
        AddressPairTable("netdev", self._table_name, "slow", forward_packet_to_interface(0), [chain]).close()

    def add_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        with self._lock:
            if not self._daemon or self._daemon.poll() is not None:
                self._stop_daemon()
                self._start_daemon()
            for pair in pairs:
                self._impairments.setdefault(pair, []).append(impairment)
            try:
                self._update_daemon_and_table()
            except HostError:
                self._discard_impairment(pairs, impairment)
                raise

    def remove_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        with self._lock:
            self._discard_impairment(pairs, impairment)
            self._has_draining_pairs.set()
            if not self._daemon:
                raise HostError("the process that delays packets died, so the fault ended early")
            self._update_daemon_and_table()

    def _discard_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        for pair in pairs:
            impairments = self._impairments.get(pair, [])
            # Tolerate a packet fault that is not in the list. Callers try to remove a fault even if adding it failed.
            if impairment in impairments:
                impairments.remove(impairment)
            if not impairments:
                self._impairments.pop(pair, None)

    def _start_daemon(self) -> None:
        """Starts `packet_fault_daemon.py`, and connects it to the bridge through a new port."""
        control_socket, daemon_socket = socket.socketpair()
        with closing(NetworkInterfaces()) as interfaces, control_socket, daemon_socket:
            port = f"{DAEMON_INTERFACE_NAME}{interfaces.interface_index(self._bridge)}-{next(self._port_numbers)}"
            with _create_port_with_packet_socket(interfaces, self._bridge, port) as packet_socket:
                self._daemon_port_index = interfaces.interface_index(port)
                self._daemon = subprocess.Popen(
                    [sys.executable, "-P", "-m", packet_fault_daemon.__name__, str(packet_socket.fileno())],
                    pass_fds=[packet_socket.fileno()],
                    stdin=daemon_socket.fileno(),
                    stdout=daemon_socket.fileno(),
                    start_new_session=True,  # Ctrl-C at a terminal must reach only the harness.
                )
            daemon_socket.close()
            self._control_stream = control_socket.makefile("rwb")
            if not self._control_stream.readline():
                self._stop_daemon()
                raise HostError("the process that delays packets could not start")
            control_socket.settimeout(REPLY_TIMEOUT_SECONDS)
        threading.Thread(target=self._poll_drained_pairs, args=(self._daemon,), name="impairment", daemon=True).start()

    def _update_daemon_and_table(self) -> None:
        """Sends the current packet faults to the daemon, and updates which links nftables routes through the daemon.

        A link with a new fault is added. A link is removed once it has neither faults nor queued packets.
        """
        if new_pairs := self._impairments.keys() - self._diverted_pairs:
            table = self._table or self._create_table()
            table.add_pairs(new_pairs)
            self._diverted_pairs |= new_pairs
        drained_pairs = self._send_impairments_to_daemon()
        self._diverted_pairs -= drained_pairs
        if self._table and self._diverted_pairs:
            self._table.remove_pairs(drained_pairs)
        elif self._table:
            self._table.close()
            self._table = None

    def _send_impairments_to_daemon(self) -> set[AddressPair]:
        """Sends each link's current packet faults to the daemon that delays or drops packets.

        Returns the links that no longer need the daemon, because they have no faults or queued packets left. Raises
        `HostError` if the daemon does not reply.
        """
        links = [(*pair, self._impairments.get(pair, [])) for pair in self._diverted_pairs]
        return {(source, target) for source, target in self._ask_daemon(links)}

    def call_interceptor(self, method: str, *arguments: object) -> Any:
        """Calls a method of the daemon's `RequestInterceptor`."""
        with self._lock:
            if not self._daemon:
                raise HostError("the process that delays packets died, so the fault ended early")
            return self._ask_daemon({"method": method, "arguments": arguments})

    def _ask_daemon(self, message: object) -> Any:
        try:
            self._control_stream.write(json.dumps(message).encode() + b"\n")
            self._control_stream.flush()
            reply = self._control_stream.readline()
        except OSError:
            reply = b""
        if not reply:
            self._stop_daemon()
            raise HostError("the process that delays packets died, or does not respond")
        return json.loads(reply)

    def _poll_drained_pairs(self, daemon: subprocess.Popen[bytes]) -> None:
        """Runs in a thread, and stops routing each link through the packet fault daemon once the link is drained.

        A link is drained when its faults have ended, and the daemon has sent all of its queued packets. If the daemon
        has died, all links go back to the direct path.
        """
        while self._daemon is daemon:
            self._has_draining_pairs.wait(IDLE_POLL_INTERVAL_SECONDS)
            time.sleep(DRAIN_POLL_INTERVAL_SECONDS)
            with self._lock, suppress(HostError):
                if self._diverted_pairs <= self._impairments.keys():
                    self._has_draining_pairs.clear()
                if self._daemon is daemon and self._diverted_pairs:
                    self._update_daemon_and_table()

    def _create_table(self) -> AddressPairTable:
        chains = []
        if self._has_host_addresses:
            chains.append(NftablesChain("own", NF_NETDEV_EGRESS, self._bridge))
        action = forward_packet_to_interface(self._daemon_port_index)
        self._table = AddressPairTable("netdev", self._table_name, "slow", action, chains)
        self._hooked_ports = set()
        try:
            self.hook_new_bridge_ports()
        except HostError:  # A table without chains would let the next fault seem to work.
            self._table.close()
            self._table = None
            raise
        return self._table

    def hook_new_bridge_ports(self) -> None:
        """Makes packet faults work on newly added bridge ports, by adding an nftables chain for each port."""
        with self._lock:
            if not self._table:
                return
            with closing(NetworkInterfaces()) as interfaces:
                all_ports = interfaces.list_bridge_ports(self._bridge)
            ports = {port for port in all_ports if not port.startswith(DAEMON_INTERFACE_NAME)}
            new_ports = sorted(ports - self._hooked_ports)
            self._table.add_chains([NftablesChain(port, NF_NETDEV_INGRESS, port) for port in new_ports])
            # Forget the bridge ports that no longer exist, because the kernel has deleted their nftables chains. If a
            # port with the same name appears later, it then counts as new and gets a new chain.
            self._hooked_ports = ports

    def max_delay_seconds(self, pairs: Iterable[AddressPair]) -> float:
        """Returns the longest delay that the active faults can add to a packet on any of these links."""
        with self._lock:
            delays = [sum(map(_max_impairment_delay_seconds, self._impairments.get(pair, ()))) for pair in pairs]
        return max(delays, default=0.0)

    def _stop_daemon(self) -> None:
        """Stops routing packets through the daemon, and stops the daemon. Packets that it has queued are lost."""
        if self._table:
            self._table.close()
        if self._daemon:
            # Closing the daemon's stdin raises an error if the daemon has already died.
            with suppress(OSError):
                self._control_stream.close()
            try:
                self._daemon.wait(EXIT_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                self._daemon.kill()
                self._daemon.wait()
        self._table = None
        self._daemon = None
        self._diverted_pairs.clear()

    def close(self) -> None:
        """Ends all packet faults, and stops the daemon that applies them. Safe to call more than once."""
        with self._lock:
            self._stop_daemon()


def _max_impairment_delay_seconds(impairment: Impairment) -> float:
    """Returns the longest delay that a packet fault can add through latency, jitter and its bandwidth limit."""
    delay_seconds = impairment.get("delay", 0.0) + impairment.get("jitter", 0.0)
    if "rate" in impairment:
        delay_seconds += packet_fault_daemon.MAX_QUEUE_SECONDS
    return delay_seconds


def _create_port_with_packet_socket(interfaces: NetworkInterfaces, bridge: str, port: str) -> socket.socket:
    """Adds a bridge port that leads to a new network namespace, and returns a packet socket in that namespace.

    Only the socket keeps the namespace alive, so closing the socket removes the namespace and the port.
    """
    netns_fd = create_netns()
    try:
        interfaces.add_veth(port, bridge, DAEMON_INTERFACE_NAME, netns_fd, mtu=ETH_MAX_MTU)
        interfaces.disable_learning_and_flooding(port)
        interfaces.set_link_up(port)
        packet_socket = call_in_netns(f"/proc/self/fd/{netns_fd}", _open_packet_socket)
    except OSError as error:
        raise HostError(f"packets cannot be delayed: {error.strerror}") from error
    finally:
        os.close(netns_fd)
    interfaces.await_carrier(port)
    return packet_socket


def _open_packet_socket() -> socket.socket:
    with closing(NetworkInterfaces()) as interfaces:
        interfaces.set_link_up(DAEMON_INTERFACE_NAME)
        interfaces.await_carrier(DAEMON_INTERFACE_NAME)
    packet_socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    packet_socket.bind((DAEMON_INTERFACE_NAME, ETH_P_ALL))
    # Without PACKET_VNET_HDR, receivers would reject the packets that this socket forwards, because of bad checksums.
    # On a veth pair, Linux does not compute checksums, and instead flags each packet as needing no check. A packet
    # socket normally loses that flag. This option preserves it, in a virtio header.
    packet_socket.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    packet_socket.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    packet_socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    with suppress(PermissionError):
        packet_socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)
    return packet_socket
