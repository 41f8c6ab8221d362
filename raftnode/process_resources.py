"""What a node asks of its system: how much its process uses, and room for open files."""

from __future__ import annotations

import contextlib
import resource
import time
from pathlib import Path

from .metrics import MetricSample

STARTED = time.time()
CONNECTION_LIMIT = 4096
SPARE_FILES = 400  # open files that are not clients' connections: log, peers, strangers at the peer port, a margin


def process_samples() -> list[MetricSample]:
    """What Prometheus' own clients tell of their process, as far as this system says it."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    seconds = used.ru_utime + used.ru_stime
    samples = [
        MetricSample("process_cpu_seconds_total", "Processor time.", seconds),
        MetricSample("process_start_time_seconds", "When the process began, since 1970.", STARTED),
    ]
    with contextlib.suppress(OSError):  # not on every system
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
        resident = pages * resource.getpagesize()
        samples.append(MetricSample("process_resident_memory_bytes", "Memory in use.", resident))
        samples.append(MetricSample("process_open_fds", "Open files.", sum(1 for _ in Path("/proc/self/fd").iterdir())))
    return samples


def connection_limit() -> int:
    """How many clients' connections this process may hold, after it has asked the system for as many as it can get."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = CONNECTION_LIMIT + SPARE_FILES
    if soft != resource.RLIM_INFINITY and soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return CONNECTION_LIMIT if soft == resource.RLIM_INFINITY else max(16, min(CONNECTION_LIMIT, soft - SPARE_FILES))
