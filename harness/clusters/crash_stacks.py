"""Decides which nodes of a cluster wait for native crashes, and adds the stacks to their exit events."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal
from splitbrain.harness.nodes.output import CrashStart
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.stacks.native_stack import NativeStack
from splitbrain.harness.stacks.stack_file import StackFile
from splitbrain.harness.stacks.traced_process import SWITCH_VARIABLE

MAX_QUOTED_FRAMES = 12
TURNED_OFF = NativeStack((), f"crash stacks are off: set {SWITCH_VARIABLE}=on")


class CrashStacks:
    """Owns the stack files of a cluster's nodes."""

    def __init__(self, *, is_on_by_default: bool) -> None:
        self._default = "on" if is_on_by_default else "off"
        self._folder: Path | None = None

    def create_file(self, program: NodeProgram) -> StackFile | None:
        """Returns None if crash stacks are off for this node. Raises `ClusterError` if the switch is invalid."""
        switch = program.environment.get(SWITCH_VARIABLE) or os.environ.get(SWITCH_VARIABLE) or self._default
        if switch not in {"on", "off"}:
            raise ClusterError(f"{SWITCH_VARIABLE} must be on or off, not {switch}")
        if switch == "off":
            return None
        self._folder = self._folder or Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
        stack_file = StackFile(self._folder / program.name)
        stack_file.create()
        return stack_file

    def close(self) -> None:
        if self._folder:
            shutil.rmtree(self._folder, ignore_errors=True)


def describe_last_moments(
    node: ClusterNode, seconds_since_exit: float = 0.0, start: CrashStart | None = None
) -> dict[str, Any]:
    """Returns the fields for the event of a node's exit: its last output, and after a crash signal its `stack`."""
    if not (stack := _read_stack(node)):
        return node.output.exit_details(seconds_since_exit, start)
    details = node.output.exit_details(seconds_since_exit + stack.delay_seconds, start)
    return {**details, "stack": msgspec.json.decode(msgspec.json.encode(stack))}


def await_crash_stacks(nodes: Iterable[ClusterNode]) -> None:
    """Lets the init processes of crashed nodes finish, since SIGKILL would hide their exit statuses."""
    for node in nodes:
        if node.stack_file and node.stack_file.has_crash():
            node.await_exit()


def quote_stack(node: ClusterNode) -> str:
    """Returns a clause for the error of a cluster that has not come up."""
    if not (stack := _read_stack(node)):
        return ""
    names = [frame.function or f"{Path(frame.module).name}+{frame.offset:#x}" for frame in stack.frames]
    return f"; its stack: {' < '.join(names[:MAX_QUOTED_FRAMES])}" if names else f"; no stack: {stack.missing}"


def _read_stack(node: ClusterNode) -> NativeStack | None:
    if find_exit_signal(node.runtime.exit_status()) not in CRASH_SIGNALS:
        return None
    return node.stack_file.read_stack() if node.stack_file else TURNED_OFF
