"""Tests the UDP probes that show whether a network fault has taken effect."""

import selectors
import socket

from splitbrain.harness.net.netns.probes import _receive_probes


class SocketWithOneCorruptDatagram(socket.socket):
    """Behaves as Linux does for a wrong checksum: the socket is readable, but `recv` finds no datagram."""

    has_discarded = False

    def recv(self, size):
        datagram = super().recv(size)
        if not self.has_discarded:
            self.has_discarded = True
            raise BlockingIOError
        return datagram


def test_probes_after_a_corrupt_one_are_still_received():
    with SocketWithOneCorruptDatagram(type=socket.SOCK_DGRAM) as receiver, selectors.DefaultSelector() as selector:
        receiver.bind(("127.0.0.1", 0))
        selector.register(receiver, selectors.EVENT_READ)
        receiver.sendto(b"corrupt", receiver.getsockname())
        receiver.sendto(b"intact", receiver.getsockname())
        assert list(_receive_probes(selector, 5)) == []
        assert list(_receive_probes(selector, 5)) == [b"intact"]
