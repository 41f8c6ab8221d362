"""Answers that get lost: connections open and break as usual, but nothing arrives of what one side says.

That is how a client's operation takes effect without the client ever hearing of it. A cut would not do: over it no new connection
opens, and a client that opens one for each operation would never have asked. As nft(8) shows it:

    table bridge NAME-mute {
        flags owner
        set mute { type ipv4_addr . ipv4_addr; counter; }
        chain forward { ...; ip protocol tcp tcp flags psh ip saddr . ip daddr @mute limit rate over 1/hour burst N packets drop }
        (the same for input and output)
    }

Formats: linux/netfilter/nf_tables.h, linux/inet_diag.h.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import closing

from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.net.netns.netlink import Netlink, NetlinkError, NetlinkMessage, attribute, integer, nested
from splitbrain.harness.net.netns.nftables import BRIDGE_HOOKS, DROP, PairTable, expression
from splitbrain.harness.process.setns import within
from splitbrain.harness.util.errors import HostError

PROTOCOL, FLAGS = 9, 33  # where they stand in a packet: the first byte is that of the IP header, which has no options
PUSHES = b"\x08"  # PSH: the last packet of what was said at once has it
HOUR = 3600
MOST = 10_000  # packets that may pass first: more than any operation needs
OVER = 1
NETLINK_SOCK_DIAG = 4
LIST_SOCKETS, DESTROY = 20, 21
OPEN = 0xFFFFFFFF & ~(1 << 6 | 1 << 7 | 1 << 10)  # states of connections, without TIME_WAIT, CLOSE and LISTEN
QUESTION = struct.Struct("=BBBxI48s")  # family, protocol, extensions, states, which socket
ADDRESSES = slice(8, 40)  # of a listed socket: its own and the other end's, 16 bytes each
SOCKET = slice(4, 52)  # the whole of what identifies it
GONE = {errno.ENOENT, errno.ENOTCONN, errno.ESRCH}


def _byte_at(offset: int) -> bytes:
    """Takes a byte of the packet into register 1."""
    return expression("payload", integer(1, 1), integer(2, 1), integer(3, offset), integer(4, 1))


def _is(value: bytes) -> bytes:
    """Goes on if register 1 holds this."""
    return expression("cmp", integer(1, 1), integer(2, 0), nested(3, attribute(1, value)))


def _masked(mask: bytes) -> bytes:
    """Keeps these bits of register 1."""
    nothing = bytes(len(mask))
    values = nested(4, attribute(1, mask)), nested(5, attribute(1, nothing))
    return expression("bitwise", integer(1, 1), integer(2, 1), integer(3, len(mask)), *values)


SAYS_SOMETHING = (_byte_at(PROTOCOL), _is(bytes([socket.IPPROTO_TCP])), _byte_at(FLAGS), _masked(PUSHES), _is(PUSHES))
"""`ip protocol tcp tcp flags psh`, as the kernel wants it."""


def _after(packets: int) -> bytes:
    """Goes on only for what comes after so many packets."""
    rate = attribute(1, struct.pack("!Q", 1)), attribute(2, struct.pack("!Q", HOUR))
    return expression("limit", *rate, integer(3, packets), integer(4, 0), integer(5, OVER))


def table_of_lost_answers(name: str, but_first: int) -> PairTable:
    """See `LossyNetwork.mute`; answers get lost as long as there is this table. Raises `HostError`."""
    verdict = (_after(min(but_first, MOST)), *DROP) if but_first else DROP
    return PairTable("bridge", f"{name}-mute", "mute", verdict, BRIDGE_HOOKS, SAYS_SOMETHING)


def break_off(namespace: str, pair: AddressPair) -> int:
    """Breaks all connections between two addresses at the end of the first, which lives in this namespace; how many there were.

    The other end hears that, as from a process that was killed. Raises `HostError` where the kernel cannot do it.
    """
    broken = 0
    try:
        with closing(within(namespace, lambda: Netlink(NETLINK_SOCK_DIAG))) as kernel:
            for family, written in ((socket.AF_INET, _plain), (socket.AF_INET6, _mapped)):
                ends = b"".join(written(address) for address in pair)
                everything = QUESTION.pack(family, socket.IPPROTO_TCP, 0, OPEN, bytes(48))
                for found in kernel.dump(NetlinkMessage(LIST_SOCKETS, 0, everything)):
                    if found[ADDRESSES] == ends:
                        _destroy(kernel, QUESTION.pack(family, socket.IPPROTO_TCP, 0, OPEN, found[SOCKET]))
                        broken += 1
    except (OSError, HostError) as error:
        raise HostError(f"no connection of {pair[0]} can be broken: {error}") from error
    return broken


def _destroy(kernel: Netlink, which: bytes) -> None:
    try:
        kernel.send([NetlinkMessage(DESTROY, 0, which)])
    except NetlinkError as error:
        if error.code not in GONE:
            raise


def _plain(address: str) -> bytes:
    return socket.inet_aton(address) + bytes(12)


def _mapped(address: str) -> bytes:
    """As sockets for IPv6 have it that speak IPv4; Java's do."""
    return bytes(10) + b"\xff\xff" + socket.inet_aton(address)
