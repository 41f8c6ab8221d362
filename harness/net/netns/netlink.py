"""A minimal netlink client: it encodes attributes, sends requests to the kernel and reads the replies; see netlink(7).

It has only the features that `nftables.py`, `interfaces.py` and `resets.py` need. The alternatives
do not fit:

- pyroute2 (0.9.8) can create bridges, veth pairs, tables and chains. But its nftables sets do not accept the pair of
  addresses that partitions are built on, so sets and rules would still have to be encoded here. Importing it takes
  0.25 s of CPU time instead of 0.05 s, and the sidecar container would need the package, too.
- libnftables (1.0.6) corrupts the memory of its process if another process changes a table at the same time, as
  container engines do.
- The nft(8) command would cost a new process for each partition.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec

from splitbrain.harness.util.errors import HostError

# The following definitions are from linux/netlink.h.
NETLINK_ROUTE = 0
NETLINK_SOCK_DIAG = 4
NETLINK_NETFILTER = 12
NLM_F_REQUEST = 0x1
NLM_F_ACK = 0x4
NLM_F_DUMP_INTR = 0x10
NLM_F_EXCL = 0x200
NLM_F_DUMP = 0x300
NLM_F_CREATE = 0x400
NLMSG_ERROR = 2
NLMSG_DONE = 3
NLA_F_NESTED = 0x8000
NLA_ALIGNTO = 4
NLMSG_ALIGNTO = 4
NLMSGHDR = struct.Struct("=IHHII")  # struct nlmsghdr has a length, a type, flags, a sequence number and a port id.
NLATTR = struct.Struct("=HH")  # struct nlattr has a length and a type.

MAX_DUMP_ATTEMPTS = 10
MAX_DATAGRAM_BYTES = 1 << 18
REPLY_TIMEOUT_SECONDS = 5.0


class NetlinkError(HostError):
    """A netlink request failed. `code` is the errno(3) value."""

    def __init__(self, code: int) -> None:
        super().__init__(os.strerror(code))
        self.code = code


class NetlinkMessage(msgspec.Struct, frozen=True):
    """Holds a netlink request. `NetlinkSocket` adds the header and the flag NLM_F_REQUEST."""

    message_type: int
    flags: int
    payload: bytes


def encode_bytes_attribute(attribute_type: int, payload: bytes) -> bytes:
    """Encodes a netlink attribute, including its padding."""
    return NLATTR.pack(NLATTR.size + len(payload), attribute_type) + payload + bytes(-len(payload) % NLA_ALIGNTO)


def encode_nested_attribute(attribute_type: int, *attributes: bytes) -> bytes:
    return encode_bytes_attribute(attribute_type | NLA_F_NESTED, b"".join(attributes))


def encode_string_attribute(attribute_type: int, value: str) -> bytes:
    return encode_bytes_attribute(attribute_type, value.encode() + b"\0")


def encode_be32_attribute(attribute_type: int, value: int) -> bytes:
    """Encodes a 32-bit attribute in network byte order, which nftables uses."""
    return encode_bytes_attribute(attribute_type, struct.pack("!I", value & 0xFFFFFFFF))


def encode_be64_attribute(attribute_type: int, value: int) -> bytes:
    return encode_bytes_attribute(attribute_type, struct.pack("!Q", value))


def encode_u32_attribute(attribute_type: int, value: int) -> bytes:
    """Encodes a 32-bit attribute in host byte order, which rtnetlink uses."""
    return encode_bytes_attribute(attribute_type, struct.pack("=I", value))


def iter_attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the type and the payload of each netlink attribute in `data`."""
    offset = 0
    while offset + NLATTR.size <= len(data):
        length, attribute_type = NLATTR.unpack_from(data, offset)
        yield attribute_type & ~NLA_F_NESTED, data[offset + NLATTR.size : offset + length]
        offset += length + -length % NLA_ALIGNTO


def parse_attributes(data: bytes) -> dict[int, bytes]:
    """Parses the netlink attributes in `data` into a dict that maps each attribute's type to its payload."""
    return dict(iter_attributes(data))


class NetlinkSocket:
    """Sends requests to one netlink subsystem. Closing the socket removes any nftables table that it owns."""

    def __init__(self, protocol: int) -> None:
        """Opens the socket in the network namespace of the calling thread.

        Raises `NetlinkError` if the kernel refuses.
        """
        try:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
            self._socket.bind((0, 0))
        except OSError as error:
            raise NetlinkError(error.errno or errno.EIO) from error
        self._socket.settimeout(REPLY_TIMEOUT_SECONDS)
        self._sequence_number = 0

    def send_requests(
        self,
        requests: Sequence[NetlinkMessage],
        batch_begin: NetlinkMessage | None = None,
        batch_end: NetlinkMessage | None = None,
    ) -> None:
        """Sends requests and waits until all are acknowledged. Raises `NetlinkError` for the first one that fails.

        Requests between `batch_begin` and `batch_end` form one transaction.
        """
        datagram = b""
        unacknowledged = set()
        if batch_begin:
            datagram += self._encode_next_message(batch_begin)
        for request in requests:
            datagram += self._encode_next_message(request, NLM_F_ACK)
            unacknowledged.add(self._sequence_number)
        if batch_end:
            datagram += self._encode_next_message(batch_end)
        self._send_datagram(datagram)
        while unacknowledged:
            for message_type, _, sequence_number, payload in self._receive_messages():
                if message_type != NLMSG_ERROR:
                    continue
                # An acknowledgement is an NLMSG_ERROR message with the error code 0.
                if code := _parse_error_code(payload):
                    self._discard_pending_replies()
                    raise NetlinkError(code)
                unacknowledged.discard(sequence_number)

    def request_dump(self, request: NetlinkMessage) -> list[bytes]:
        """Sends an NLM_F_DUMP request, and returns the payloads of all replies.

        Raises `NetlinkError` if the kernel reports an error.
        """
        for _ in range(MAX_DUMP_ATTEMPTS):
            self._send_datagram(self._encode_next_message(request, NLM_F_DUMP))
            payloads = self._receive_dump()
            if payloads is not None:
                return payloads
        raise NetlinkError(errno.EINTR)

    def _receive_dump(self) -> list[bytes] | None:
        """Returns all replies to a netlink dump request, or None if the kernel's data changed during the dump."""
        payloads: list[bytes] = []
        is_interrupted = False
        while True:
            for message_type, flags, sequence_number, payload in self._receive_messages():
                if sequence_number != self._sequence_number:
                    continue
                if flags & NLM_F_DUMP_INTR:
                    is_interrupted = True
                if message_type == NLMSG_ERROR:
                    raise NetlinkError(_parse_error_code(payload))
                if message_type == NLMSG_DONE:
                    return None if is_interrupted else payloads
                payloads.append(payload)

    def _encode_next_message(self, message: NetlinkMessage, extra_flags: int = 0) -> bytes:
        """Encodes a message with the next sequence number."""
        self._sequence_number += 1
        length = NLMSGHDR.size + len(message.payload)
        flags = NLM_F_REQUEST | message.flags | extra_flags
        return NLMSGHDR.pack(length, message.message_type, flags, self._sequence_number, 0) + message.payload

    def _send_datagram(self, datagram: bytes) -> None:
        try:
            self._socket.send(datagram)
        except OSError as error:
            raise NetlinkError(error.errno or errno.EIO) from error

    def _receive_messages(self) -> Iterator[tuple[int, int, int, bytes]]:
        """Receives one datagram, and yields the type, flags, sequence number and payload of each message in it."""
        try:
            datagram = self._socket.recv(MAX_DATAGRAM_BYTES)
        except TimeoutError as error:
            raise NetlinkError(errno.ETIMEDOUT) from error
        except OSError as error:
            raise NetlinkError(error.errno or errno.EIO) from error
        offset = 0
        while offset + NLMSGHDR.size <= len(datagram):
            length, message_type, flags, sequence_number, _ = NLMSGHDR.unpack_from(datagram, offset)
            yield message_type, flags, sequence_number, datagram[offset + NLMSGHDR.size : offset + length]
            offset += length + -length % NLMSG_ALIGNTO

    def _discard_pending_replies(self) -> None:
        """Discards leftover replies to a failed transaction, so that they do not cause the next request to fail."""
        self._socket.setblocking(False)
        try:
            with suppress(BlockingIOError):
                while self._socket.recv(MAX_DATAGRAM_BYTES):
                    pass
        finally:
            self._socket.settimeout(REPLY_TIMEOUT_SECONDS)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        """Closes the socket. May be called twice."""
        self._socket.close()


def _parse_error_code(nlmsgerr: bytes) -> int:
    """Returns the positive errno(3) value in the payload of an NLMSG_ERROR message."""
    (negative_code,) = struct.unpack_from("=i", nlmsgerr)
    return -int(negative_code)
