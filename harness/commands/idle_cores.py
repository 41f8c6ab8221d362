"""Suggests `--jobs` if a run has left cores idle.

Other programs count as part of the run. That includes its containers, and errs towards fewer jobs.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import NamedTuple

import psutil

from splitbrain.harness.clusters.budget import MIN_CORES_PER_JOB
from splitbrain.harness.clusters.cpu_waits import split_cpu_times

MAX_UTILIZATION = 0.75  # Starts and checks need more than a run's average.
MIN_SECONDS = 3.0


class CpuSeconds(NamedTuple):
    busy: float  # summed over the cores that this process may run on
    elapsed: float


def read_cpu_seconds() -> CpuSeconds:
    busy = elapsed = 0.0
    with suppress(OSError):
        for number, times in enumerate(psutil.cpu_times(percpu=True)):
            if number in os.sched_getaffinity(0):
                idle, elapsed = split_cpu_times(times)
                busy += elapsed - idle
    return CpuSeconds(busy, elapsed)


def advise_on_idle_cores(before: CpuSeconds, after: CpuSeconds, allowed_cores: float) -> str | None:
    if after.elapsed - before.elapsed < MIN_SECONDS:
        return None
    busy_cores = (after.busy - before.busy) / (after.elapsed - before.elapsed)
    jobs = int(MAX_UTILIZATION * allowed_cores / max(busy_cores, MIN_CORES_PER_JOB))
    if jobs <= 1:
        return None
    return (
        f"only {busy_cores:.1f} of {round(allowed_cores, 2):g} cores were busy:"
        f" if the memory suffices, add --jobs {jobs} to make {jobs} runs at a time"
    )
