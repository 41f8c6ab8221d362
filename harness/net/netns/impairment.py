"""Bad links: their packets take a detour through a process that holds them back, loses or damages them (`impairment_daemon.py`), all others go straight.

A packet filter table of the netdev family takes the packets of bad pairs where they enter the bridge, and sends them out at a port
of its own, to a network namespace where nothing is but a packet socket. They come back by the same port, so that cuts still stop
them. A link keeps the order of its packets, but for the moment in which it is bad no longer: one that goes straight then may overtake
one that is just being put back. The kernel's own delays (netem) are missing on many machines. All this goes with this process,
however that dies. As nft(8) shows it:

    table netdev NAME {
        flags owner
        set slow { type ipv4_addr . ipv4_addr; counter; }
        chain PORT { type filter hook ingress device "PORT" priority -300; ip saddr . ip daddr @slow fwd to "wireN" }
        (the same for each port of the bridge; for packets of this machine itself, hook egress of the bridge)
    }
"""

from __future__ import annotations

import itertools
import json
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Iterable
from contextlib import closing, suppress

from splitbrain.harness.net.interface import AddressPair, Impairment
from splitbrain.harness.net.netns.impairment_daemon import LONGEST_QUEUE
from splitbrain.harness.net.netns.links import Interfaces
from splitbrain.harness.net.netns.netlink import attribute, integer, nested
from splitbrain.harness.net.netns.nftables import Chain, PairTable, expression
from splitbrain.harness.process.setns import new_network, within
from splitbrain.harness.util.errors import HostError

INGRESS, EGRESS = 0, 1
FAR_END = "wire"
LARGEST = 65535  # bytes of a packet, whatever the bridge's own limit is
ALL_PROTOCOLS = 3  # ETH_P_ALL
PACKET_LEVEL, VIRTIO_HEADER, IGNORE_OUTGOING = 263, 15, 23  # SOL_PACKET and options
RECEIVE_BUFFER_FORCED = 33  # SO_RCVBUFFORCE: beyond what users may have
BUFFER_BYTES = 8 << 20  # where users may have only the usual 208 kB, bursts lose packets, and TCP sends them again
ANSWER_SECONDS = 5.0
LOOK_SECONDS = 0.02
IDLE_LOOK_SECONDS = 0.25  # while no mended link waits to leave the detour
END_SECONDS = 1.0


class Detour:
    """The bad links of one bridge. Methods may be called from any thread, and raise `HostError`."""

    def __init__(self, name: str, bridge: str, *, own: bool) -> None:
        """`name` is that of the table; `own` says that this machine has addresses on the bridge itself."""
        self._name, self._bridge, self._own = name, bridge, own
        self._numbers = itertools.count(1)  # of ports, whose names are free again only after a while
        # From the first bad link on, so that later ones need not wait for it to start.
        self._process: subprocess.Popen[bytes] | None = None
        # Only while a link is bad: it costs all packets a little.
        self._table: PairTable | None = None
        self._ports: set[str] = set()  # at which the table looks
        self._damages: dict[AddressPair, list[Impairment]] = {}
        self._pairs: set[AddressPair] = set()  # on the detour
        self._lock = threading.RLock()
        self._mended = threading.Event()

    def spoil(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        """See `Network.spoil`."""
        with self._lock:
            if not self._process or self._process.poll() is not None:
                self._end()
                self._start()
            for pair in pairs:
                self._damages.setdefault(pair, []).append(damage)
            try:
                self._order()
            except HostError:
                self._forget(pairs, damage)
                raise

    def mend(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        """See `Network.mend`."""
        with self._lock:
            self._forget(pairs, damage)
            self._mended.set()
            if not self._process:
                raise HostError("the process that delays packets died, so the fault ended early")
            self._order()

    def _forget(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        for pair in pairs:
            left = self._damages.get(pair, [])
            if damage in left:  # else it was refused, and whoever asked for it makes sure
                left.remove(damage)
            if not left:
                self._damages.pop(pair, None)

    def _start(self) -> None:
        """Makes a port of the bridge, and a process behind it that holds packets back."""
        ours, theirs = socket.socketpair()
        with closing(Interfaces()) as interfaces, ours, theirs:
            name = f"{FAR_END}{interfaces.index_of(self._bridge)}-{next(self._numbers)}"
            with _far_end(interfaces, self._bridge, name) as frames:
                self._port = interfaces.index_of(name)
                self._process = subprocess.Popen(
                    [
                        sys.executable,
                        "-P",
                        "-m",
                        "splitbrain.harness.net.netns.impairment_daemon",
                        str(frames.fileno()),
                    ],
                    pass_fds=[frames.fileno()],
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno(),
                    start_new_session=True,  # Ctrl-C at a terminal is for the harness alone
                )
            theirs.close()
            self._channel = ours.makefile("rwb")
            if not self._channel.readline():
                self._end()
                raise HostError("the process that delays packets could not start")
            ours.settimeout(ANSWER_SECONDS)
        threading.Thread(target=self._watch, args=(self._process,), name="bad-links", daemon=True).start()

    def _order(self) -> None:
        """Says what packets suffer from now on, and lets those go straight again of which none waits any more."""
        if new := self._damages.keys() - self._pairs:
            self._table = self._table or self._opened_table()
            self._table.add(new)
            self._pairs |= new
        links = [(*pair, self._damages.get(pair, [])) for pair in self._pairs]
        try:
            self._channel.write(json.dumps(links).encode() + b"\n")
            self._channel.flush()
            answer = self._channel.readline()
        except OSError:
            answer = b""
        if not answer:
            self._end()
            raise HostError("the process that delays packets died, or does not answer")
        gone = {(source, target) for source, target in json.loads(answer)}
        self._pairs -= gone
        if self._table and self._pairs:
            self._table.take(gone)
        elif self._table:
            self._table.close()
            self._table = None

    def _watch(self, process: subprocess.Popen[bytes]) -> None:
        """Looks which packets can go straight again; all of them if the process has died."""
        while self._process is process:
            self._mended.wait(IDLE_LOOK_SECONDS)
            time.sleep(LOOK_SECONDS)
            with self._lock, suppress(HostError):
                if self._pairs <= self._damages.keys():
                    self._mended.clear()
                if self._process is process and self._pairs:
                    self._order()

    def _opened_table(self) -> PairTable:
        to_port = expression("immediate", integer(1, 1), nested(2, attribute(1, struct.pack("=I", self._port))))
        own = [Chain("own", EGRESS, self._bridge)] if self._own else []
        table = PairTable("netdev", self._name, "slow", [to_port, expression("fwd", integer(1, 1))], own)
        self._table, self._ports = table, set()
        self.look_at_ports()
        return table

    def look_at_ports(self) -> None:
        """Looks at what comes in at ports that the bridge has got since."""
        with self._lock:
            if self._table:
                with closing(Interfaces()) as interfaces:
                    ports = {port for port in interfaces.ports_of(self._bridge) if not port.startswith(FAR_END)}
                self._table.look_at([Chain(port, INGRESS, port) for port in sorted(ports - self._ports)])
                self._ports = ports  # where a port is gone, the kernel has removed its chain

    def longest(self, pairs: Iterable[AddressPair]) -> float:
        """How many seconds a packet over one of the pairs may be held back."""
        with self._lock:
            return max((sum(map(_longest, self._damages.get(pair, ()))) for pair in pairs), default=0.0)

    def _end(self) -> None:
        """All packets go straight; those that wait are lost."""
        if self._table:
            self._table.close()
        if self._process:
            with suppress(OSError):  # it has ended by itself, and did not read all
                self._channel.close()
            try:
                self._process.wait(END_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
        self._table = self._process = None
        self._pairs.clear()

    def close(self) -> None:
        """May be called twice."""
        with self._lock:
            self._end()


def _longest(damage: Impairment) -> float:
    """How many seconds it holds a packet back that it does not keep from passing."""
    queue = LONGEST_QUEUE if "rate" in damage else 0.0
    return damage.get("delay", 0.0) + damage.get("jitter", 0.0) + queue


def _far_end(interfaces: Interfaces, bridge: str, port: str) -> socket.socket:
    """A packet socket at the other end of a new port, in a network namespace of its own: all of it goes with this socket."""
    handle = new_network()
    try:
        interfaces.add_cable(port, bridge, FAR_END, handle, largest=LARGEST)
        interfaces.learn_nothing(port)
        interfaces.use(port)
        frames = within(f"/proc/self/fd/{handle}", _packet_socket)
    except OSError as error:
        raise HostError(f"packets cannot be delayed: {error.strerror}") from error
    finally:
        os.close(handle)
    interfaces.await_carrier(port)
    return frames


def _packet_socket() -> socket.socket:
    with closing(Interfaces()) as interfaces:
        interfaces.use(FAR_END)
        interfaces.await_carrier(FAR_END)
    frames = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
    frames.bind((FAR_END, ALL_PROTOCOLS))
    for option in (VIRTIO_HEADER, IGNORE_OUTGOING):  # packets between nodes have no checksum yet: this header says so
        frames.setsockopt(PACKET_LEVEL, option, 1)
    frames.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
    with suppress(PermissionError):
        frames.setsockopt(socket.SOL_SOCKET, RECEIVE_BUFFER_FORCED, BUFFER_BYTES)
    return frames
