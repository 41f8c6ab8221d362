"""Reports the process's resource usage as metrics, and raises its limit on open files."""

from __future__ import annotations

import contextlib
import resource
import time
from pathlib import Path

from .metrics import MetricSample

START_TIME_SECONDS = time.time()
MAX_CONNECTIONS = 4096
MIN_CONNECTIONS = 16
# The number of file descriptors that client connections may not use. It leaves plenty for log files and peer
# connections.
RESERVED_FILES = 400


def collect_process_metrics() -> list[MetricSample]:
    """Returns the standard Prometheus `process_*` metrics, omitting any that this operating system does not provide."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    cpu_seconds = usage.ru_utime + usage.ru_stime
    samples = [
        MetricSample("process_cpu_seconds_total", "Processor time.", cpu_seconds),
        MetricSample("process_start_time_seconds", "When the process began, since 1970.", START_TIME_SECONDS),
    ]
    with contextlib.suppress(OSError):  # /proc does not exist on every system
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
        resident_bytes = pages * resource.getpagesize()
        samples.append(MetricSample("process_resident_memory_bytes", "Memory in use.", resident_bytes))
        samples.append(MetricSample("process_open_fds", "Open files.", sum(1 for _ in Path("/proc/self/fd").iterdir())))
    return samples


def raise_open_file_limit_for_connections() -> int:
    """Raises the limit on open files, and returns how many client connections the node can accept.

    The soft limit is increased until `MAX_CONNECTIONS` fit, but not beyond the hard limit.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return MAX_CONNECTIONS
    needed = MAX_CONNECTIONS + RESERVED_FILES
    if soft < needed:
        soft = needed
        if hard != resource.RLIM_INFINITY:
            soft = min(needed, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return max(MIN_CONNECTIONS, min(MAX_CONNECTIONS, soft - RESERVED_FILES))
