"""Detects a frozen client process: one in which a native call keeps the interpreter's lock.

No Python code runs in such a process, so it can neither time out its operations nor report them, and the store would
seem to serve nobody. The process therefore sends heartbeats. Each one also postpones a dump of all stacks, which
faulthandler writes without that lock.

This module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import faulthandler
import os
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.source_lines import list_adapter_lines_of_threads

INTERVAL_SECONDS = 0.25
DEFAULT_LIMIT_SECONDS = 10.0
MIN_LIMIT_SECONDS = 2.0
MAX_NAMED_LINES = 3


class Heartbeat(msgspec.Struct, tag="heartbeat"):
    limit_seconds: float
    """How long the process may be silent."""


def choose_limit_seconds(recovery_timeout_seconds: float | None) -> float:
    """The process must count as frozen before the store's time to recover is up."""
    return max(MIN_LIMIT_SECONDS, recovery_timeout_seconds / 2) if recovery_timeout_seconds else DEFAULT_LIMIT_SECONDS


def send_heartbeats(send: Callable[[Heartbeat], None], limit_seconds: float, dump_fd: int) -> None:
    """Runs until the process exits."""
    while True:
        faulthandler.dump_traceback_later(limit_seconds - 2 * INTERVAL_SECONDS, file=dump_fd)
        send(Heartbeat(limit_seconds))
        time.sleep(INTERVAL_SECONDS)


def describe_freeze(limit_seconds: float, dump_fd: int, adapter_file: Path) -> str:
    """The dump does not show which thread has the lock, so this names each line of the adapter that a thread is at."""
    dumps = os.pread(dump_fd, os.fstat(dump_fd).st_size, 0)
    lines = list_adapter_lines_of_threads(dumps.rpartition(b"Timeout (")[2], adapter_file)[:MAX_NAMED_LINES]
    place = f" ({'; '.join(lines)})" if lines else ""
    return f"has not run for {limit_seconds:g} s, as if a native call kept the interpreter's lock{place}"
