"""Compiles the checker's searches while a long run is under way, with processor time that nothing else wants.

Each kernel is stored as soon as it is ready, so the next run goes on where this one has stopped.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from splitbrain.checker.algorithms import MIN_OPS_FOR_COMPILER
from splitbrain.checker.scheduling.machine_limits import measure_cpu_quota
from splitbrain.harness.process import pdeathsig

PROGRAM = "from splitbrain.checker.precompile import compile_searches; compile_searches()"


@contextmanager
def compile_while_idle(expected_operations: float) -> Iterator[None]:
    """Does nothing for a run whose history will be checked in plain Python, even if its load varies."""
    with ExitStack() as stack:
        if 2 * expected_operations >= MIN_OPS_FOR_COMPILER and sys.platform == "linux" and _claim_work(stack):
            stack.enter_context(_run_compiler())
        yield


def _claim_work(stack: ExitStack) -> bool:
    """Returns whether there is work that no other run does, and holds a lock if so."""
    from splitbrain.checker.machine_code.object_files import find_writable_folder
    from splitbrain.checker.precompile import are_searches_compiled

    has_quota = measure_cpu_quota() < len(os.sched_getaffinity(0))  # Idle time would use it up too.
    if has_quota or are_searches_compiled() or not (folder := find_writable_folder()):
        return False
    try:
        fcntl.flock(stack.enter_context((folder / "idle.lock").open("ab")), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


@contextmanager
def _run_compiler() -> Iterator[None]:
    command = [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid()), sys.executable, "-P", "-c", PROGRAM]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0) as process:
        try:
            with suppress(OSError):  # Some sandboxes have no such policy.
                os.sched_setscheduler(process.pid, os.SCHED_IDLE, os.sched_param(0))
            yield
        finally:
            process.kill()
