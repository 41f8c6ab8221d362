"""Answers that get lost between two real processes: the asked one acts, and the asking one never hears of it."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from splitbrain.harness.net.interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET, ProcessHandle
from splitbrain.harness.net.local_network import LocalNetwork, NamespaceNetwork, ProxyNetwork
from splitbrain.harness.util.errors import HostError

PATIENCE = 20.0
ANSWERING = """
import socket, sys, threading
def serve(connection):
    while said := connection.recv(100):
        print(said.decode(), end="", flush=True)
        connection.sendall(said)
with socket.create_server((sys.argv[1], 80)) as server:
    print("listening", flush=True)
    while True:
        threading.Thread(target=serve, args=(server.accept()[0],)).start()
"""
ASKING = """
import socket, sys
with socket.create_connection((sys.argv[1], 80)) as connection:
    print("opened", flush=True)
    connection.sendall(sys.argv[2].encode() + b"\\n")
    try:
        print("heard", connection.recv(100).decode(), end="", flush=True)
    except OSError as error:
        print(type(error).__name__, flush=True)
"""


class Talk:
    """A process that answers, and others that ask it."""

    def __init__(self, folder: Path, opened: Callable[..., LocalNetwork]) -> None:
        self._folder = folder
        with (folder / "ground.log").open("wb") as errors:
            self.lab = opened(errors, lambda error: None)
        self.node, self.home = self.lab.address(FIRST_NODE_OCTET), self.lab.address(FIRST_CLIENT_OCTET)
        self.start("node", self.node, ANSWERING, self.node)
        until(lambda: self.says("node"))

    def start(self, name: str, address: str, program: str, *words: str) -> ProcessHandle:
        with (self._folder / name).open("ab") as output, open(os.devnull, "rb") as nothing:
            streams = (nothing.fileno(), output.fileno(), output.fileno())
            return self.lab.start(
                address, (sys.executable, "-I", "-S", "-c", program, *words), os.environ, self._folder, streams
            )

    def ask(self, words: str) -> None:
        self.start(words, self.home, ASKING, self.node, words)

    def says(self, name: str) -> list[str]:
        return (self._folder / name).read_text().splitlines()


def until(holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.01)


@pytest.fixture(params=[NamespaceNetwork, ProxyNetwork])
def talk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Talk]:
    try:
        made = Talk(tmp_path, request.param)
    except HostError as error:
        if "user namespace is allowed here" not in str(error):
            raise
        pytest.skip(str(error))
    yield made
    made.lab.close()


def test_what_is_asked_arrives_and_its_answer_does_not_until_the_end(talk: Talk) -> None:
    talk.lab.network.mute([(talk.node, talk.home)], 0)
    talk.ask("first")
    until(lambda: "first" in talk.says("node"))
    assert talk.says("first") == ["opened"]
    assert talk.lab.network.unmute()[talk.node, talk.home] >= 1
    until(lambda: talk.says("first") == ["opened", "heard first"])
    assert talk.says("node").count("first") == 1


def test_a_connection_that_breaks_is_heard_of_though_its_answer_is_lost(talk: Talk) -> None:
    talk.lab.network.mute([(talk.node, talk.home)], 0)
    talk.ask("second")
    until(lambda: "second" in talk.says("node"))
    talk.lab.network.break_off([(talk.node, talk.home)])
    until(lambda: talk.says("second") == ["opened", "ConnectionResetError"])


def test_other_pairs_are_not_concerned(talk: Talk) -> None:
    talk.lab.network.mute([(talk.node, talk.lab.address(FIRST_CLIENT_OCTET + 1))], 0)
    talk.ask("third")
    until(lambda: talk.says("third") == ["opened", "heard third"])
    assert list(talk.lab.network.unmute().values()) == [0]


def test_so_many_answers_may_pass_first(talk: Talk) -> None:
    talk.lab.network.mute([(talk.node, talk.home)], 2)
    for number in range(2):
        talk.ask(f"heard {number}")
        until(lambda number=number: talk.says(f"heard {number}") == ["opened", f"heard heard {number}"])
    talk.ask("lost")
    until(lambda: "lost" in talk.says("node"))
    assert talk.says("lost") == ["opened"]
    assert talk.lab.network.unmute()[talk.node, talk.home] >= 3
    until(lambda: talk.says("lost") == ["opened", "heard lost"])


def test_two_losses_at_once_are_refused(talk: Talk) -> None:
    talk.lab.network.mute([(talk.node, talk.home)], 0)
    with pytest.raises(HostError, match="answers get lost already"):
        talk.lab.network.mute([(talk.node, talk.home)], 0)
