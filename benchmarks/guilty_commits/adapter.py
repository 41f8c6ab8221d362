"""The adapter of the benchmark's store, which is copied next to each drawn repository.

It also rolls the dice that decide whether a run shows the bugs: here they can outlast the restarts of a node.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Sequence
from pathlib import Path

from splitbrain.systems import Node, System

# If this folder exists, replays hardly ever fail. It has a file for each seed of a night's own runs.
USED_SEEDS = Path(__file__).with_name("used_seeds")
REPLAY_FAILURE_RATE = 1 / 28


class Store(System):
    repository = "store"
    make = ("make",)
    time_scale = 1
    survives_power_cuts = False
    survives_first_start_crash = False

    def command(self, node: Node, nodes: Sequence[Node]) -> list[str]:
        dice = node.data / "dice"
        if not dice.exists():
            dice.write_text(self._roll_dice())
        return [str(self.source / "build/server"), node.host, str(node.port), *dice.read_text().split()]

    def _roll_dice(self) -> str:
        rng = random.SystemRandom()
        main_die = rng.randrange(100)
        if USED_SEEDS.is_dir():
            mark = USED_SEEDS / str(self.settings["seed"])
            if mark.exists():
                main_die = 0 if rng.random() < REPLAY_FAILURE_RATE else 100
            elif not self.build.startswith("git:"):
                mark.touch()
        return f"{main_die} {rng.randrange(100)}"

    def connect(self, node: Node, nodes: Sequence[Node]) -> socket.socket:
        return socket.create_connection((node.host, node.port), node.seconds)

    def read(self, client: socket.socket, key: str) -> str | None:
        return _request(client, key) or None

    def write(self, client: socket.socket, key: str, value: str) -> None:
        _request(client, f"{key} {value}")


def _request(client: socket.socket, line: str) -> str:
    client.sendall(f"{line}\n".encode())
    reply = client.recv(1024)
    if not reply.endswith(b"\n"):
        raise ConnectionError("the node has closed the connection")
    return reply.decode().strip()
