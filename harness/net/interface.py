"""Where the nodes of a run stand: each at an address of its own, on a network that can be cut and slowed.

Clients stand beside a node, at an address of their own (their home), on that node's side of every cut. Not here: what a node
is, and which faults come when.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

Pair = tuple[str, str]
"""Two addresses: from, to."""

FIRST_NODE = 11  # the last byte of the first node's address
VOLLEY_PACE = 0.002  # seconds between two probes of a volley
FIRST_HOME = 101  # of the clients of the first node


Damage = dict[str, float]
"""What one fault does to packets, by the names of `harness/net/netns/impairment_daemon.py`."""

Arrival = tuple[int, float]
"""The number of a probe, and after how many milliseconds it came."""


def accepts(address: str, seconds: float) -> bool:
    """Whether somebody accepts connections at HOST:PORT."""
    host, _, port = address.partition(":")
    try:
        socket.create_connection((host, int(port)), seconds).close()
    except OSError:
        return False
    return True


class Network(Protocol):
    """The network of one run, under control. Methods may be called from any thread and raise `HostError`."""

    @property
    def mechanism(self) -> str:
        """How cuts are made, for evidence."""
        ...

    def cut(self, pairs: Collection[Pair]) -> None:
        """From now on nothing passes over these pairs, which are not cut yet. Their counters start at 0."""
        ...

    def heal(self, pairs: Collection[Pair]) -> None:
        """These pairs, which must be cut now, pass again."""
        ...

    def dropped(self) -> dict[Pair, int]:
        """Packets (or pieces of streams) that were kept from passing, by pair that is cut now; empty where nobody counts."""
        ...

    def spoil(self, pairs: Collection[Pair], damage: Damage) -> None:
        """From now on packets over these pairs suffer this as well. Delays are possible wherever a network can be cut."""
        ...

    def mend(self, pairs: Collection[Pair], damage: Damage) -> None:
        """Ends one `spoil` of the same damage."""
        ...

    def passing(self, pairs: Collection[Pair]) -> dict[Pair, bool]:
        """Whether a probe came through, for each pair whose ends both exist; takes well under a second."""
        ...

    def times(self, pairs: Collection[Pair], seconds: float) -> dict[Pair, float]:
        """How many milliseconds a probe took one way, for each pair over which one came through within `seconds`."""
        ...

    def connects(self, source: str, target: str, port: int) -> bool | None:
        """Whether a TCP connection from one address to a port of the other opens at once; None if an end does not exist."""
        ...


@runtime_checkable
class LossyNetwork(Network, Protocol):
    """One that can also lose the answers of some nodes alone: then operations take effect, and their clients never hear of it."""

    def mute(self, pairs: Collection[Pair], but_first: int) -> None:
        """From now on nothing arrives that the first of a pair says to the second over TCP, but for so many packets of all pairs.

        Connections open and break as usual. It has to end before the next one begins.
        """
        ...

    def unmute(self) -> dict[Pair, int]:
        """Ends that: what was said meanwhile still arrives, as TCP has it. How many packets were said; empty where nobody counts."""
        ...

    def break_off(self, pairs: Collection[Pair]) -> int:
        """Breaks all connections between two addresses, as if the process at the first had been killed; how many there were."""
        ...

    def volley(self, pairs: Collection[Pair], count: int, seconds: float) -> dict[Pair, list[Arrival]]:
        """Sends so many probes over each pair whose ends both exist; those that came up to `seconds` after that, in their order."""
        ...


class Process(Protocol):
    """A process that a cluster has started, with all that it has started itself."""

    pid: int  # as this machine counts; also of its session and process group

    def poll(self) -> int | None:
        """Its exit status (-9: killed by signal 9); None while it runs."""
        ...

    def wait(self, seconds: float) -> int | None:
        """Its exit status once it has ended; None if it has not after so many seconds."""
        ...


class Starter(Protocol):
    """Whatever starts processes that end with this one, however that dies."""

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> Process:
        """Starts a program at an address, in a folder; `streams` are file descriptors for its standard input, output and errors.

        Raises `HostError` with the kernel's words where it cannot be started.
        """
        ...
