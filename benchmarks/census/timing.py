"""Times whole commands, which take turns."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

MAX_ROUNDS = 7
POLL_SECONDS = 0.01


class Cost(NamedTuple):
    wall_seconds: float
    cpu_seconds: float  # with all children
    peak_megabytes: float  # of the largest process
    status: int


def measure_command(words: Sequence[str | Path], *, is_cold: bool = False) -> Cost:
    """Runs the command in an empty folder. A cold one finds no compiled loops."""
    with tempfile.TemporaryDirectory(prefix="census-") as folder:
        environment = os.environ | ({"NUMBA_CACHE_DIR": folder} if is_cold else {})
        started = time.monotonic()
        with _start(words, folder, environment) as process:
            _, status, usage = os.wait4(process.pid, 0)
        seconds, cpu_seconds = time.monotonic() - started, usage.ru_utime + usage.ru_stime
    return Cost(seconds, cpu_seconds, usage.ru_maxrss * 1024 / 1e6, os.waitstatus_to_exitcode(status))


def measure_start_of_run(words: Sequence[str | Path], node_program: str) -> Cost:
    """Measures a run, without its nodes, until its history has the first operation."""
    with tempfile.TemporaryDirectory(prefix="census-") as folder:
        started = time.monotonic()
        with _start(words, folder, os.environ) as process:
            while process.poll() is None and not any(
                path.stat().st_size for path in Path(folder).glob("*/*/*/history.jsonl")
            ):
                time.sleep(POLL_SECONDS)
            seconds, cpu_seconds = time.monotonic() - started, 0.0
            root = psutil.Process(process.pid)
            for each in (root, *root.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    cpu_seconds += 0 if each.name() == node_program else sum(each.cpu_times()[:4])
            process.terminate()
    return Cost(seconds, cpu_seconds, 0, 0)


def _start(words: Sequence[str | Path], folder: str, environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(words, cwd=folder, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def take_turns(measures: Mapping[str, Callable[[], Cost]], seconds: float) -> dict[str, Cost]:
    """Returns each program's medians. No round starts after the given time."""
    costs: dict[str, list[Cost]] = {name: [] for name in measures}
    deadline = time.monotonic() + seconds
    for _ in range(MAX_ROUNDS):
        for name, measure in measures.items():
            costs[name].append(measure())
        if time.monotonic() > deadline:
            break
    medians = {name: [median(column) for column in zip(*runs, strict=True)] for name, runs in costs.items()}
    return {name: Cost(wall, cpu, peak, costs[name][-1].status) for name, (wall, cpu, peak, _) in medians.items()}
