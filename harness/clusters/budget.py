"""Decides how much memory and disk space, and how many processes, the nodes of one run may use together."""

from __future__ import annotations

import math
import os
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from splitbrain.checker.scheduling.machine_limits import measure_free_memory_bytes, measure_process_limit
from splitbrain.harness.record.overruns import GIGABYTE, MEGABYTE, Resource
from splitbrain.harness.run_dir import NEARLY_FULL_BYTES
from splitbrain.harness.util.errors import UsageError

# The rest is for the user's other programs, and for what a node takes between two looks of the watchdog.
USABLE_SHARE = 0.8
MIN_CORES_PER_JOB = 0.5
HARNESS_BYTES = 200 * MEGABYTE
MIN_BUDGETS = {Resource.MEMORY: 100 * MEGABYTE, Resource.DISK: 20 * MEGABYTE, Resource.PROCESSES: 100}
MAX_PROCESSES = 20_000  # A machine is unusable long before it reaches the kernel's default limits.

Budget = dict[Resource, int]


@dataclass
class MachineShare:
    """A pool sets this in each of its processes."""

    jobs: int = 1
    memory_bytes: float = math.inf  # for all jobs, from before any of them had started


SHARE = MachineShare()


def compute_budget(run_folder: Path) -> Budget:
    memory_bytes = min(measure_free_memory_bytes(), SHARE.memory_bytes / SHARE.jobs - HARNESS_BYTES)
    available = {
        Resource.MEMORY: memory_bytes,
        Resource.DISK: (shutil.disk_usage(run_folder).free - NEARLY_FULL_BYTES) / SHARE.jobs,
        Resource.PROCESSES: min(MAX_PROCESSES, measure_process_limit() / SHARE.jobs),
    }
    defaults = {name: max(MIN_BUDGETS[name], round(USABLE_SHARE * amount)) for name, amount in available.items()}
    return defaults | read_users_budget()


def read_users_budget() -> Budget:
    """Raises `UsageError`."""
    return {name: _parse_amount(name, text) for name in Resource if (text := os.environ.get(name.variable))}


def _parse_amount(resource: Resource, text: str) -> int:
    is_count = resource is Resource.PROCESSES
    with suppress(ValueError, OverflowError):
        if (amount := round(float(text) * (1 if is_count else GIGABYTE))) > 0:
            return amount
    expected = "a positive number, such as 50000" if is_count else "a positive number of gigabytes, such as 20"
    raise UsageError(f"{resource.variable} is {text!r}; it must be {expected}")
