"""Adapters of our own node that tests of clusters use: one that also hands out the node's status, and some that fail."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from splitbrain.harness.adapters.api import Node, ask
from splitbrain.harness.adapters.builtin.adapter import Splitbrain


class Told(Splitbrain):
    """Our node, and what it says of itself."""

    def status(self, node: Node) -> Any:
        return ask(node, "GET", "/status").json


class DiesAtOnce(Splitbrain):
    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [sys.executable, "-c", "import sys; sys.exit('no disk, no node')"]


class DiesContained(Splitbrain):
    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return ["python3", "-c", "import sys; sys.exit('no disk, no node')"]


class LeavesLogger(Told):
    """A program that ends in order while a helper of it goes on."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return ["sh", "-c", 'sleep 1000 & exec "$@"', "sh", *super().command(node, nodes)]


LEFT = """
import os, sys, time
way, *command = sys.argv[1:]
def daemon():
    if os.fork():
        return
    os.setsid()
    if os.fork():
        os._exit(0)
    if way == "supervised":
        while True:
            os.waitpid(os.spawnvp(os.P_NOWAIT, command[0], command), 0)
    if way == "forgotten":
        os.chdir("/")
        for stream in 0, 2:
            os.dup2(os.open(os.devnull, os.O_RDWR), stream)
    os.execvp(command[0], command)
if way == "session":
    child = os.fork()
    if not child:
        os.setsid()
        os.execvp(command[0], command)
    os.waitpid(child, 0)
elif way == "script":
    os.spawnvp(os.P_NOWAIT, command[0], command)
else:
    daemon()
    while way == "forgotten":
        time.sleep(1)
"""
WAYS = {"n1": "double fork", "n2": "session", "n3": "script", "n4": "supervised", "n5": "forgotten"}
"""How stores leave the process that started them: `script` returns at once, `forgotten` has a launcher that stays and knows nothing."""


class Daemonised(Told):
    """Each node is started in another way."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return ["python3", "-c", LEFT, WAYS[node.name], *super().command(node, nodes)]
