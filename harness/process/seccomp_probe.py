"""Finds out whether this process's children can get a seccomp listener."""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

PROBE = "from splitbrain.harness.process import seccomp; seccomp.intercept_syscalls({'connect': None})"


@cache
def find_seccomp_problem() -> str | None:
    """Tries it in a new process, since a filter cannot be removed. That takes time, and is seldom necessary."""
    with suppress(OSError):
        is_unfiltered = b"\nSeccomp:\t0" in Path("/proc/self/status").read_bytes()
        if is_unfiltered and b"user_notif" in Path("/proc/sys/kernel/seccomp/actions_avail").read_bytes():
            return None
    probe = subprocess.run([sys.executable, "-P", "-c", PROBE], capture_output=True, errors="replace", check=False)
    reason = probe.stderr.strip().rpartition("] ")[2]
    return f"system calls cannot be intercepted: {reason}" if probe.returncode else None
