"""Compiles the checker's searches while a long run is under way, with processor time that nothing else wants.

Each kernel is stored as soon as it is ready, so the next run goes on where this one has stopped.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from splitbrain.checker.algorithms import MIN_OPS_FOR_COMPILER
from splitbrain.harness.process import pdeathsig

PROGRAM = "from splitbrain.checker.precompile import compile_searches; compile_searches()"


@contextmanager
def compile_while_idle(expected_operations: float) -> Iterator[None]:
    """Does nothing for a run whose history will be checked in plain Python, even if its load varies."""
    if 2 * expected_operations < MIN_OPS_FOR_COMPILER or sys.platform != "linux" or _is_compiled():
        yield
        return
    command = [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid()), sys.executable, "-P", "-c", PROGRAM]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0) as process:
        try:
            with suppress(OSError):  # Some sandboxes have no such policy.
                os.sched_setscheduler(process.pid, os.SCHED_IDLE, os.sched_param(0))
            yield
        finally:
            process.kill()


def _is_compiled() -> bool:
    from splitbrain.checker.precompile import are_searches_compiled

    return are_searches_compiled()
