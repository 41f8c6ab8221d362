"""Measures `--help` and `check FILE` from start to exit, beside Porcupine with its reading of the same file.

The histories are those of `benchmarks.check_file`; Porcupine checks only the registers. The programs take turns, and
may use all cores. Times are medians, the peak memory is that of the largest process, and the ratio is a program's wall
time divided by that of this clone. This Python runs the launchers, so that a version manager's shim is not measured.

    .venv/bin/python -m benchmarks.whole_command [--porcupine PROGRAM] [--earlier CLONE] [--operations 1000,1000000]

`benchmarks/porcupine/main.go` says how to build the program for `--porcupine`.
Its reader is `benchmarks/porcupine/jsonl.go`.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.check_file import BASELINE, HISTORIES, write_history_in_child
from benchmarks.figures import ROOT, format_heading

THIS_CLONE = "Splitbrain"
COLUMNS = ("work", "program", "runs", "wall", "CPU", "peak", "ratio")
BUDGET_SECONDS = "1200"
MAX_ROUNDS = 7
WARM_UP_OPERATIONS = (30_000, 250_000)  # Short and long keys use different compiled code.


class Command(NamedTuple):
    words: Sequence[str | Path]
    expected_output: bytes


class Cost(NamedTuple):
    wall_seconds: float
    cpu_seconds: float
    peak_kibibytes: int


def measure_command(command: Command) -> Cost:
    with tempfile.TemporaryFile() as output:
        started = time.monotonic()
        with subprocess.Popen(command.words, stdout=output, stderr=output) as process:
            _, status, usage = os.wait4(process.pid, 0)
        wall_seconds = time.monotonic() - started
        output.seek(0)
        text = output.read()
    if status or command.expected_output not in text:
        raise SystemExit(f"{' '.join(map(str, command.words))} failed:\n{text.decode(errors='replace')}")
    return Cost(wall_seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss)


def compare_commands(work: str, commands: Mapping[str, Command], seconds: float) -> None:
    costs: dict[str, list[Cost]] = {name: [] for name in commands}
    deadline = time.monotonic() + seconds
    for _ in range(MAX_ROUNDS):
        for name, command in commands.items():
            costs[name].append(measure_command(command))
        if time.monotonic() > deadline:
            break
    own_seconds = median(cost.wall_seconds for cost in costs[THIS_CLONE])
    inherited_peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for name, runs in costs.items():
        wall, cpu, peak = map(median, zip(*runs, strict=True))
        memory = f"{peak * 1024 / 1e6:,.0f} MB" if peak > inherited_peak else ""
        cells = (work, name, str(len(runs)), f"{wall:.2f} s", f"{cpu:.2f} s", memory, f"{wall / own_seconds:.2f}")
        print(f"| {' | '.join(cells)} |", flush=True)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--porcupine", type=Path, help="the built program")
    parser.add_argument("--earlier", type=Path, help="a clone of another revision")
    parser.add_argument("--operations", default="1000,30000,1000000", help="default: %(default)s")
    parser.add_argument("--histories", nargs="+", choices=HISTORIES, default=[BASELINE])
    parser.add_argument("--seconds", type=float, default=12, help="start no new round for a history after this time")
    options = parser.parse_args(arguments)
    launchers = {THIS_CLONE: ROOT / "splitbrain"}
    if options.earlier:
        launchers["earlier"] = options.earlier.resolve() / "splitbrain"
    print(format_heading("whole_command"))
    print("| " + " | ".join(COLUMNS) + " |\n|" + "---|" * len(COLUMNS))
    with tempfile.TemporaryDirectory(prefix="benchmark-command-") as folder:
        path = Path(folder) / "events.jsonl"
        checks = {
            name: Command([sys.executable, launcher, "check", path, "--budget", BUDGET_SECONDS], b"valid")
            for name, launcher in launchers.items()
        }
        for operations in WARM_UP_OPERATIONS:
            write_history_in_child(BASELINE, operations, path)
            for command in checks.values():
                measure_command(command)
        helps = {name: Command([sys.executable, launcher, "--help"], b"Usage") for name, launcher in launchers.items()}
        compare_commands("`--help`", helps, options.seconds)
        for history in options.histories:
            commands = dict(checks)
            if options.porcupine and history == BASELINE:
                commands["Porcupine"] = Command([options.porcupine.resolve(), "jsonl", path, BUDGET_SECONDS], b'"Ok"')
            for operations in map(int, options.operations.split(",")):
                write_history_in_child(history, operations, path)
                compare_commands(f"{history}, {operations:,}", commands, options.seconds)


if __name__ == "__main__":
    main()
