"""What bad links do to packets: takes them from a detour (`impairment.py`), and puts each back when its time has come, if it does.

`python -m splitbrain.harness.net.netns.impairment_daemon <socket>`, from the first bad link on. It needs no rights: the packet socket comes
open with it. Standard input says, as JSON lines [(from, to, [damage, ...]), ...], which pairs of addresses are on the detour; standard
output answers each line with the pairs without damage whose packets can go straight again. Only the standard
library may be imported here, and little of it: a fault waits for this process to start.

| damage | |
|---|---|
| `delay`, `jitter` | seconds that each packet waits, and how many more at most |
| `loss`, `burst` | the share of packets that is lost, and how many of them one after the other on the mean |
| `double`, `late`, `corrupt` | the shares that arrive twice, behind others that were sent later, and damaged |
| `rate` | bytes a second |
| `held` | nothing passes; at the end all of it arrives at once |
| `window` | with `held`: only the packets of the first so many seconds are kept, and later ones are lost |
| `held_connection` | as `held`, but only for the TCP connection that carries the largest messages |
"""

from __future__ import annotations

import heapq
import json
import os
import select
import socket
import sys
import time
from collections.abc import Iterator
from random import Random

from splitbrain.harness.net.connection_picker import ConnectionPicker

FRAME_BYTES = 1 << 17  # the kernel may join packets to frames of 64 kB
ADDRESSES = slice(36, 44)  # of both ends, behind 10 bytes of the packet socket, 14 of Ethernet and 12 of IP
HEADERS = 10 + 14 + 20 + 8  # bytes before what a datagram says; of a TCP packet the rest of its header follows
LATE_SECONDS = 0.02  # by which others overtake a packet
LONGEST_QUEUE = 1.0  # seconds of packets before a link of little bandwidth; what comes then is lost
AT_ONCE = 64  # frames that are taken before those are put back whose time has come
QUIET_SECONDS = 0.002
LEAVE_SECONDS = 1.0  # a link that is never quiet leaves the detour all the same
IP_HEADER = 10 + 14  # where it begins in a frame


Damage = dict[str, float]
"""What one fault does to packets, by the names in the table above."""


def _tcp_segment(frame: bytes) -> tuple[bytes, int] | None:
    """Returns both ports and the size of the payload, or None if the frame is not TCP."""
    if frame[IP_HEADER + 9] != socket.IPPROTO_TCP:
        return None
    tcp_header = IP_HEADER + 4 * (frame[IP_HEADER] & 0x0F)
    payload = tcp_header + 4 * (frame[tcp_header + 12] >> 4)
    return frame[tcp_header : tcp_header + 4], len(frame) - payload


class LinkQuality:
    """What is done with the packets from one address to another."""

    def __init__(self) -> None:
        self._damages: list[Damage] = []
        self._held: list[bytes] = []
        self._held_since: float | None = None
        self._picker = ConnectionPicker()
        self._changed = 0.0
        self._leaves = 0.0  # when the last packet does
        self._came = 0.0
        self._free = 0.0  # when the next byte fits through
        self._losing = False  # in the midst of a burst

    def change(self, damages: list[Damage], now: float) -> list[bytes]:
        """Sets what packets suffer from now on; those that wait already do so to their end. Returns what is held no longer."""
        if damages != self._damages:
            self._damages, self._changed = damages, now
        if any(damage.get("held") or damage.get("held_connection") for damage in damages):
            if self._held_since is None:
                self._held_since = now
            return []
        self._held_since, self._picker = None, ConnectionPicker()
        held, self._held = self._held, []
        return held

    def passed(self, frame: bytes, now: float, draw: Random) -> Iterator[tuple[float, bytes]]:
        """What is put back, and when: each packet waits by a jitter of its own longer, and only late ones are overtaken."""
        self._came = leaves = now
        copies, late = 1, 0.0
        for damage in self._damages:
            if damage.get("held") or (damage.get("held_connection") and self._is_of_picked_connection(frame)):
                if "window" not in damage or now <= (self._held_since or 0.0) + damage["window"]:
                    self._held.append(frame)
                return
            if self._loses(damage, draw) or not self._fits(damage, len(frame), now):
                return
            leaves += damage.get("delay", 0.0) + damage.get("jitter", 0.0) * draw.random()
            copies += draw.random() < damage.get("double", 0.0)
            late += LATE_SECONDS * (draw.random() < damage.get("late", 0.0))
            if draw.random() < damage.get("corrupt", 0.0):
                frame = corrupted(frame, draw)
        leaves = max(leaves, self._free, self._leaves)
        if not late:
            self._leaves = leaves
        for _ in range(copies):
            yield leaves + late, frame

    def _is_of_picked_connection(self, frame: bytes) -> bool:
        if (segment := _tcp_segment(frame)) is None:
            return False
        ports, payload_bytes = segment
        self._picker.observe(ports, payload_bytes)
        return self._picker.is_picked(ports)

    def _loses(self, damage: Damage, draw: Random) -> bool:
        """Whether a packet is lost. Bursts begin so seldom that the share stays the same (Gilbert's model)."""
        share, burst = damage.get("loss", 0.0), max(1.0, damage.get("burst", 1.0))
        if not share:
            return False
        if burst == 1.0 or share >= 1.0:
            return draw.random() < share
        ends, begins = 1 / burst, share / (burst * (1 - share))
        self._losing = draw.random() >= ends if self._losing else draw.random() < begins
        return self._losing

    def _fits(self, damage: Damage, size: int, now: float) -> bool:
        """Whether a packet gets into the queue before a link of little bandwidth."""
        if rate := damage.get("rate"):
            if self._free - now > LONGEST_QUEUE:
                return False
            self._free = max(self._free, now) + size / rate
        return True

    def may_leave(self, now: float) -> bool:
        """Whether packets can go straight again without overtaking those that were here."""
        quiet = now - max(self._leaves, self._came) > QUIET_SECONDS
        return not self._damages and now > self._leaves and (quiet or now - self._changed > LEAVE_SECONDS)


def corrupted(frame: bytes, draw: Random) -> bytes:
    """With a wrong byte, as the receiver's kernel sees by the checksum: the first bytes must no longer say that there is none yet."""
    place = int(HEADERS + draw.random() * (len(frame) - HEADERS)) if len(frame) > HEADERS else len(frame) - 1
    changed = bytearray(frame)
    changed[place] ^= 0xFF
    changed[:10] = bytes(10)
    return bytes(changed)


class Wire:
    """All bad links of a network."""

    def __init__(self, frames: socket.socket) -> None:
        self._frames = frames
        self._links: dict[bytes, LinkQuality] = {}
        self._held: list[tuple[float, int, bytes]] = []  # a heap: when, in which order, what
        self._count = 0
        self._draw = Random()  # noqa: S311 - no secret

    def order(self, links: list[tuple[str, str, list[Damage]]], now: float) -> None:
        """Says which pairs are on the detour from now on, and what their packets suffer; answers which may leave it."""
        wanted = {socket.inet_aton(a) + socket.inet_aton(b): (a, b, damages) for a, b, damages in links}
        self._links = {key: self._links.get(key) or LinkQuality() for key in wanted}
        for key, (_, _, damages) in wanted.items():
            for frame in self._links[key].change(damages, now):
                self._put_back(frame)
        answer([(a, b) for key, (a, b, _) in wanted.items() if self._links[key].may_leave(now)])

    def take(self) -> None:
        """Takes what has come. Raises `OSError` if the network is gone."""
        for _ in range(AT_ONCE):
            try:
                frame = self._frames.recv(FRAME_BYTES, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            link = self._links.get(frame[ADDRESSES])
            if link is None:
                self._put_back(frame)
                continue
            for leaves, passed in link.passed(frame, time.monotonic(), self._draw):
                self._count += 1
                heapq.heappush(self._held, (leaves, self._count, passed))

    def release(self, now: float) -> None:
        """Puts back the packets whose time has come."""
        while self._held and self._held[0][0] <= now:
            self._put_back(heapq.heappop(self._held)[2])

    def _put_back(self, frame: bytes) -> None:
        try:
            self._frames.send(frame)
        except OSError:
            return  # as a full queue of a network does, this loses a packet

    def sleeps(self, now: float) -> float | None:
        """How long nothing is to be done unless something comes."""
        return max(0.0, self._held[0][0] - now) if self._held else None


def answer(pairs: list[tuple[str, str]]) -> None:
    """Says that an order was heard, and which pairs may leave the detour."""
    os.write(1, json.dumps(pairs).encode() + b"\n")


def serve(wire: Wire, frames: int, orders: int) -> None:
    """Returns once no orders can come any more."""
    now = time.monotonic()
    rest = b""
    while True:
        ready, _, _ = select.select([frames, orders], [], [], wire.sleeps(now))
        now = time.monotonic()
        if orders in ready:
            try:
                read = os.read(orders, 1 << 16)
            except ConnectionResetError:  # whoever ordered has ended without reading the last answer
                read = b""
            if not read:
                wire.take()  # what came last has no delay, and belongs to no link any more
                return
            *lines, rest = (rest + read).split(b"\n")
            for line in lines:
                wire.order(json.loads(line), now)
        if frames in ready:
            wire.take()
            now = time.monotonic()
        wire.release(now)


def main(argv: list[str]) -> int:
    """Serves until the input ends, or the network."""
    frames = socket.socket(fileno=int(argv[0]))
    wire = Wire(frames)
    answer([])  # it has begun
    try:
        serve(wire, frames.fileno(), 0)
    except OSError as error:
        sys.stderr.write(f"packets are held back no longer: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
