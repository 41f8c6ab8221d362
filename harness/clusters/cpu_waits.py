"""Measures for how long the nodes and the clients were ready to run, but had no processor.

The kernel counts that for each thread, in /proc/PID/task/TID/schedstat. It includes the time in which a cgroup's quota
was used up, which the load average leaves out. A process that sleeps does not wait, however busy the machine is.

The kernel does not say whether anything depends on a thread. One with a lower priority than Splitbrain's own does
*background* work, and is left out. If only a few of a node's other threads have waited, they may do such work too, or
else its whole recovery. That wait is *narrow*.
"""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import psutil

from splitbrain.checker.scheduling.machine_limits import measure_cpu_quota
from splitbrain.harness.process.proc_files import read_proc_file
from splitbrain.harness.record.subjects import CpuWait
from splitbrain.harness.util.units import SECOND

MIN_SHARE = 0.1  # Threads wait a little even on an idle machine.
FEW_THREADS = 3
MIN_NARROW_SHARE = 0.9  # of a node's waits
CLIENTS = ""  # in place of a node's name


class CpuWaitMeter:
    """Each sample covers the time since the previous one."""

    def __init__(self) -> None:
        self._sampled_ns: int | None = None
        self._cpu_times = 0.0, 0.0
        self._waits_ns: dict[int, int] = {}  # by thread
        self._cores = measure_cpu_quota()

    def sample(self, now_ns: int, pids: Mapping[str, Iterable[int]], cpu_seconds: float) -> CpuWait | None:
        """Takes the processes of each node and client, and the processor time that the run has used meanwhile."""
        start_ns, earlier, earlier_times = self._sampled_ns, self._waits_ns, self._cpu_times
        self._cpu_times = _read_idle_and_all_seconds()
        threads = {name: dict(each for pid in own for each in _read_waits_ns(pid)) for name, own in pids.items()}
        self._sampled_ns = now_ns
        self._waits_ns = {thread: wait_ns for own in threads.values() for thread, wait_ns in own.items()}
        if start_ns is None:
            return None
        added_ns = {
            name: [max(0, ns - earlier.get(thread, 0)) for thread, ns in own.items() if not _is_background(thread)]
            for name, own in threads.items()
        }
        # A wait is counted when it ends, so it may have begun before the previous sample.
        length_ns = max([1, now_ns - start_ns, *(each for own in added_ns.values() for each in own)])
        # Threads that wait at the same moment lose that time once. They queue only while the processors are busy,
        # unless a quota holds them all up.
        idle_seconds, all_seconds = self._cpu_times[0] - earlier_times[0], self._cpu_times[1] - earlier_times[1]
        busy_ns = length_ns * (1 - idle_seconds / (all_seconds or 1))
        waits_ns = {name: max([min(sum(own), busy_ns), *own]) for name, own in added_ns.items()}
        shares = {name: round(ns / length_ns, 2) for name, ns in waits_ns.items() if ns >= MIN_SHARE * length_ns}
        own_share = self._compute_own_share(cpu_seconds, (now_ns - start_ns) / SECOND, all_seconds - idle_seconds)
        narrow = tuple(name for name in shares if name != CLIENTS and _is_narrow(added_ns[name]))
        return CpuWait(now_ns - length_ns, now_ns, shares, round(own_share, 2), narrow) if shares else None

    def _compute_own_share(self, cpu_seconds: float, seconds: float, busy_seconds: float) -> float:
        """Idle time is nobody's. A run that fills a quota of less than one core would not overload a real machine."""
        used_seconds = min(self._cores * seconds, round(busy_seconds, 6) or math.inf)
        return min(1.0, cpu_seconds / (seconds if self._cores < 1 else used_seconds))


def _is_background(thread: int) -> bool:
    """Nodes inherit the priority of a Splitbrain that runs under `nice` or `chrt`, and that makes no thread special."""
    try:
        is_idle = os.sched_getscheduler(thread) & ~os.SCHED_RESET_ON_FORK == os.SCHED_IDLE
        nice = os.getpriority(os.PRIO_PROCESS, thread)
    except OSError:
        return False
    own_nice = os.getpriority(os.PRIO_PROCESS, 0)
    return nice > max(0, own_nice) or (is_idle and os.sched_getscheduler(0) != os.SCHED_IDLE)


def _is_narrow(waits_ns: Sequence[int]) -> bool:
    """Takes all threads of a node. More than half of them are not a few."""
    longest_ns = sorted(waits_ns, reverse=True)[: min(FEW_THREADS, len(waits_ns) // 2)]
    return sum(longest_ns) >= MIN_NARROW_SHARE * sum(waits_ns)


def _read_idle_and_all_seconds() -> tuple[float, float]:
    with suppress(OSError):
        return split_cpu_times(psutil.cpu_times())
    return 0.0, 0.0


def split_cpu_times(times: Any) -> tuple[float, float]:
    """Returns the idle and the total seconds of a result of `psutil.cpu_times`. The time of guests is in `user` too."""
    return times.idle + times.iowait, sum(times) - times.guest - times.guest_nice


def _read_waits_ns(pid: int) -> Iterator[tuple[int, int]]:
    """Yields each thread with its total wait. A thread may end at any moment, and some kernels do not count."""
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):  # noqa: PTH208 - pathlib is slow, and a node has many threads
            with suppress(OSError):
                fields = read_proc_file(f"{pid}/task/{thread}/schedstat").split()
                yield from ((int(thread), int(wait_ns)) for wait_ns in fields[1:2])
