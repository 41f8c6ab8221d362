"""Tables of the kernel's packet filter that do one thing with all packets between chosen pairs of addresses.

A table has a set of ordered pairs (from, to), so that every change of it is atomic, and chains at the places where packets are
looked at. It belongs to this process (its socket), and goes when the process dies, even by SIGKILL. What is done and where
is said by `network.py` (drop) and `impairment.py` (send elsewhere). Format: linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import errno
import socket
import struct
import threading
from collections.abc import Collection, Iterable, Sequence
from contextlib import closing, suppress

import msgspec

from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.net.netns.netlink import (
    CREATE,
    EXCLUSIVE,
    NETLINK_NETFILTER,
    Netlink,
    NetlinkError,
    NetlinkMessage,
    attribute,
    attributes_in,
    integer,
    nested,
    text,
)
from splitbrain.harness.util.errors import HostError

FAMILIES = {"netdev": 5, "bridge": 7}
SUBSYSTEM = 10  # NFNL_SUBSYS_NFTABLES
BATCH_BEGIN, BATCH_END = 16, 17
NEW_TABLE, GET_TABLE, DELETE_TABLE, NEW_CHAIN, NEW_RULE, NEW_SET = 0, 1, 2, 3, 6, 9
NEW_ELEMENT, GET_ELEMENT, DELETE_ELEMENT = 12, 13, 14
TABLE_OWNER = 2  # NFT_TABLE_F_OWNER
PRIORITY = -300  # before connection tracking, which would let established connections pass
SET_ID = 1
IPV4_PAIR = 7 << 6 | 7  # how nft(8) writes the type ipv4_addr . ipv4_addr
LIST_ELEMENT = 1  # of every list
NAME, DATA = 1, 2  # of every expression


def _message(family: int, kind: int, *attributes: bytes, flags: int = 0) -> NetlinkMessage:
    return NetlinkMessage(SUBSYSTEM << 8 | kind, flags, struct.pack("!BBH", family, 0, 0) + b"".join(attributes))


_BEGIN = NetlinkMessage(BATCH_BEGIN, 0, struct.pack("!BBH", 0, 0, SUBSYSTEM))
_END = NetlinkMessage(BATCH_END, 0, struct.pack("!BBH", 0, 0, SUBSYSTEM))


def expression(name: str, *attributes: bytes) -> bytes:
    """One step of a rule."""
    return nested(LIST_ELEMENT, text(NAME, name), nested(DATA, *attributes))


DROP = (expression("immediate", integer(1, 0), nested(2, nested(2, integer(1, 0)))),)


class Chain(msgspec.Struct, frozen=True):
    """A place where packets are looked at."""

    name: str
    hook: int
    device: str = ""  # an interface; only in the netdev family


BRIDGE_HOOKS = (Chain("input", 1), Chain("forward", 2), Chain("output", 3))
"""Where a bridge sees packets: for its own machine, between others, and from its own machine."""


class PairTable:
    """One table. Its methods may be called from any thread, and raise `HostError`."""

    def __init__(
        self,
        family: str,
        name: str,
        pairs: str,
        verdict: Sequence[bytes],
        chains: Iterable[Chain],
        only: Sequence[bytes] = (),
    ) -> None:
        """Makes the table, with an empty set called `pairs`; `verdict` is what is done with the packets between them.

        With `only`, packets are left alone, and not counted, for which these steps of a rule do not hold.
        """
        self.name = name
        self._only = only
        self._family = FAMILIES[family]
        self._pairs = pairs
        self._verdict = verdict
        self._lock = threading.Lock()
        self._netlink = _opened()
        try:
            self._make([message for chain in chains for message in self._chain(chain)])
        except NetlinkError as error:
            self._netlink.close()
            raise HostError(f"no table of the {family} family can be made: {error}") from error

    def _make(self, chains: list[NetlinkMessage]) -> None:
        try:
            self._transact([*self._definition(TABLE_OWNER), *chains])
        except NetlinkError as error:
            if error.code not in {errno.EINVAL, errno.EOPNOTSUPP}:
                raise
            # Kernels before 5.12 know no owner. The table then stays after a SIGKILL, until the next start sweeps it.
            self._transact([*self._definition(0), *chains])

    def _definition(self, flags: int) -> list[NetlinkMessage]:
        name, pairs = text(1, self.name), text(2, self._pairs)
        counter = nested(17, text(NAME, "counter"), nested(DATA))
        kind = [integer(3, 0), integer(4, IPV4_PAIR), integer(5, 8), integer(10, SET_ID)]
        return [
            _message(self._family, NEW_TABLE, name, integer(2, flags), flags=CREATE | EXCLUSIVE),
            _message(self._family, NEW_SET, name, pairs, *kind, counter, flags=CREATE),
        ]

    def _chain(self, chain: Chain) -> list[NetlinkMessage]:
        table = text(1, self.name)
        device = [text(3, chain.device)] if chain.device else []
        place = nested(4, integer(1, chain.hook), integer(2, PRIORITY), *device)
        lookup = expression("lookup", text(1, self._pairs), integer(2, 1), integer(4, SET_ID))
        rule = nested(4, *self._only, *_PAIR, lookup, *self._verdict)
        return [
            _message(self._family, NEW_CHAIN, table, text(3, chain.name), text(7, "filter"), place, flags=CREATE),
            _message(self._family, NEW_RULE, table, text(2, chain.name), rule, flags=CREATE),
        ]

    def look_at(self, chains: Iterable[Chain]) -> None:
        """Looks at packets in more places."""
        self._transact([message for chain in chains for message in self._chain(chain)])

    def add(self, pairs: Collection[AddressPair]) -> None:
        """Puts pairs into the set. Their counters start at 0."""
        self._transact(self._elements(NEW_ELEMENT, CREATE, pairs))

    def take(self, pairs: Collection[AddressPair]) -> None:
        """Takes pairs out of the set, which must be in it."""
        self._transact(self._elements(DELETE_ELEMENT, 0, pairs))

    def _elements(self, kind: int, flags: int, pairs: Collection[AddressPair]) -> list[NetlinkMessage]:
        elements = [nested(LIST_ELEMENT, nested(1, attribute(1, packed(pair)))) for pair in sorted(pairs)]
        name = text(1, self.name), text(2, self._pairs)
        return [_message(self._family, kind, *name, nested(3, *elements), flags=flags)] if elements else []

    def _transact(self, messages: list[NetlinkMessage]) -> None:
        if messages:
            with self._lock:
                self._netlink.send(messages, begin=_BEGIN, end=_END)

    def counted(self) -> dict[AddressPair, int]:
        """Packets so far, by pair that is in the set now; empty on kernels before 5.7, whose sets have no counters."""
        request = _message(self._family, GET_ELEMENT, text(1, self.name), text(2, self._pairs))
        with self._lock:
            bodies = self._netlink.dump(request)
        return dict(counted for body in bodies for counted in _counted(body))

    def close(self) -> None:
        """Removes the table. May be called twice."""
        with self._lock:
            _remove(self._netlink, self._family, self.name)  # it may be gone: closed before
            self._netlink.close()


_PAIR = (
    expression("meta", integer(1, 1), integer(2, 1)),  # the frame's protocol into register 1
    expression("cmp", integer(1, 1), integer(2, 0), nested(3, attribute(1, b"\x08\x00"))),  # is IPv4
    expression("payload", integer(1, 1), integer(2, 1), integer(3, 12), integer(4, 4)),  # its source into register 1
    expression("payload", integer(1, 9), integer(2, 1), integer(3, 16), integer(4, 4)),  # its target into the next
)
"""`ip saddr . ip daddr`, as the kernel wants it."""


def packed(pair: AddressPair) -> bytes:
    """Two addresses as they stand in a packet."""
    return b"".join(socket.inet_aton(address) for address in pair)


def _counted(body: bytes) -> Iterable[tuple[AddressPair, int]]:
    """The pairs of one answer to `GET_ELEMENT` with their counters."""
    for number, elements in attributes_in(body[4:]):
        if number != 3:
            continue
        for _, element in attributes_in(elements):
            parts = dict(attributes_in(element))
            key = dict(attributes_in(parts[1]))[1]
            if 7 in parts:
                counter = dict(attributes_in(dict(attributes_in(parts[7]))[DATA]))
                yield (socket.inet_ntoa(key[:4]), socket.inet_ntoa(key[4:])), int.from_bytes(counter.get(2, b""))


def remove_orphaned_tables(prefix: str, runs: Collection[str]) -> list[str]:
    """Removes the tables `<prefix><run>` of runs other than `runs`. Those of living owners refuse to go, and stay."""
    try:
        netlink = _opened()
    except HostError:
        return []  # whoever cannot list tables made none
    gone = []
    with closing(netlink), suppress(NetlinkError):
        for family, number in FAMILIES.items():
            bodies = netlink.dump(_message(number, GET_TABLE))
            names = [dict(attributes_in(body[4:]))[1].rstrip(b"\0").decode() for body in bodies]
            left = [name for name in names if name.startswith(prefix) and name.removeprefix(prefix) not in runs]
            gone += [f"table {family} {name}" for name in left if _remove(netlink, number, name)]
    return gone


def _opened() -> Netlink:
    try:
        return Netlink(NETLINK_NETFILTER)
    except NetlinkError as error:
        raise HostError(f"the kernel's packet filter cannot be reached: {error}") from error


def _remove(netlink: Netlink, family: int, name: str) -> bool:
    try:
        netlink.send([_message(family, DELETE_TABLE, text(1, name))], begin=_BEGIN, end=_END)
    except NetlinkError:
        return False
    return True
