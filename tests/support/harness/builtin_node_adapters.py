"""Provides variants of the built-in store's adapter for cluster tests: with status access, failing, and daemonizing."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from splitbrain.harness.adapters.api import Node, http_request
from splitbrain.harness.adapters.builtin.adapter import Splitbrain


class BuiltinWithStatus(Splitbrain):
    """Adds a method with which tests read a node's /status through the node's own client process."""

    def status(self, node: Node) -> Any:
        return http_request(node, "GET", "/status").json


class ExitsAtStart(Splitbrain):
    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [sys.executable, "-c", "import sys; sys.exit('no disk, no node')"]


class ExitsAtStartInContainer(Splitbrain):
    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return ["python3", "-c", "import sys; sys.exit('no disk, no node')"]


class LeavesHelperProcess(BuiltinWithStatus):
    """Starts a helper process that keeps running after the node has exited."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return ["sh", "-c", 'sleep 1000 & exec "$@"', "sh", *super().command(node, nodes)]


DAEMONIZING_LAUNCHER = """
import os, sys, time
style, *command = sys.argv[1:]
def daemonize():
    if os.fork():
        return
    os.setsid()
    if os.fork():
        os._exit(0)
    if style == "supervised":
        while True:
            os.waitpid(os.spawnvp(os.P_NOWAIT, command[0], command), 0)
    if style == "detached":
        os.chdir("/")
        for stream in 0, 2:
            os.dup2(os.open(os.devnull, os.O_RDWR), stream)
    os.execvp(command[0], command)
if style == "session":
    child = os.fork()
    if not child:
        os.setsid()
        os.execvp(command[0], command)
    os.waitpid(child, 0)
elif style == "script":
    os.spawnvp(os.P_NOWAIT, command[0], command)
else:
    daemonize()
    while style == "detached":
        time.sleep(1)
"""
DAEMON_STYLE_BY_NODE = {"n1": "double fork", "n2": "session", "n3": "script", "n4": "supervised", "n5": "detached"}
"""With "script", the launcher exits at once. With "detached", it keeps running but has no link to the store."""


class Daemonizes(BuiltinWithStatus):
    """Starts each of five nodes with a launcher that daemonizes the store in a different way."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return ["python3", "-c", DAEMONIZING_LAUNCHER, DAEMON_STYLE_BY_NODE[node.name], *super().command(node, nodes)]
