"""Suggests `--jobs` if a run has left cores idle.

Other programs count as part of the run. That includes its containers, and errs towards fewer jobs.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.campaigns.executors.local_process_pool import MIN_CORES_PER_JOB

MAX_UTILIZATION = 0.75  # Starts and checks need more than a run's average.
MIN_TICKS = 300  # three seconds


class CpuTicks(NamedTuple):
    busy: int  # summed over the cores that this process may run on
    elapsed: int


def read_cpu_ticks() -> CpuTicks:
    busy = elapsed = 0
    with suppress(OSError):
        for number, fields in re.findall(r"(?m)^cpu(\d+) (.*)", Path("/proc/stat").read_text()):
            if int(number) in os.sched_getaffinity(0):
                user, nice, system, idle, iowait, irq, softirq, steal, *_ = map(int, fields.split())
                elapsed = user + nice + system + idle + iowait + irq + softirq + steal
                busy += elapsed - idle - iowait
    return CpuTicks(busy, elapsed)


def advise_on_idle_cores(before: CpuTicks, after: CpuTicks, allowed_cores: float) -> str | None:
    if after.elapsed - before.elapsed < MIN_TICKS:
        return None
    busy_cores = (after.busy - before.busy) / (after.elapsed - before.elapsed)
    jobs = int(MAX_UTILIZATION * allowed_cores / max(busy_cores, MIN_CORES_PER_JOB))
    if jobs <= 1:
        return None
    return (
        f"only {busy_cores:.1f} of {round(allowed_cores, 2):g} cores were busy:"
        f" if the memory suffices, add --jobs {jobs} to make {jobs} runs at a time"
    )
