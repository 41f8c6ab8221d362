"""Measures the whole command `check FILE` for the models with versions, and compares it with registers.

All histories are valid, and have ten clients and 1 % of indeterminate operations. CPU time includes worker processes,
and the peak memory is that of the largest process. Each ratio refers to the registers of the same size.

    .venv/bin/python -m benchmarks.check_file [--operations 250000,1000000] [--rows watch,ordered]
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from benchmarks.figures import ROOT, format_heading
from benchmarks.ordered_histories import Simulation
from benchmarks.revision_histories import Event, Registers, VersionedKeys, WatchedKeys, iter_events
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees

BASELINE = "registers"
HISTORIES: dict[str, Callable[[int], Iterator[Event]]] = {
    BASELINE: lambda count: iter_events(Registers(), count),
    "versioned": lambda count: iter_events(VersionedKeys(), count),
    "versioned-etags": lambda count: iter_events(VersionedKeys("etag", delete_share=0.03), count),
    "watch": lambda count: iter_events(WatchedKeys(), count),
    "ordered": lambda count: Simulation().iter_events(count, 10),
    "ordered-by-key": lambda count: Simulation(1, OrderedGuarantees(), skipped=("value", "transaction")).iter_events(
        count, 10
    ),
}
COLUMNS = ("history", "operations", "file", "verdict", "CPU", "ratio", "peak", "ratio")
WARM_UP_OPERATIONS = 30_000


class Cost(NamedTuple):
    verdict: str
    file_megabytes: float
    cpu_seconds: float
    peak_megabytes: float


def write_history(name: str, operations: int, path: Path) -> None:
    with path.open("wb") as file:
        file.writelines(msgspec.json.encode(event) + b"\n" for event in HISTORIES[name](operations))


def write_history_in_child(name: str, operations: int, path: Path) -> None:
    """A measured command inherits the peak memory of this process, which therefore has to stay small."""
    writer = multiprocessing.Process(target=write_history, args=(name, operations, path))
    writer.start()
    writer.join()
    if writer.exitcode:
        raise SystemExit(f"cannot generate the history {name}")


def measure_check(name: str, operations: int) -> Cost:
    with tempfile.TemporaryDirectory(prefix="benchmark-check-") as folder:
        path = Path(folder) / "history.jsonl"
        write_history_in_child(name, operations, path)
        command = [str(ROOT / "splitbrain"), "check", str(path), "--budget", "1200", "--json"]
        output = Path(folder) / "verdict.json"
        with output.open("wb") as file, subprocess.Popen(command, cwd=folder, stdout=file) as process:
            _, _, usage = os.wait4(process.pid, 0)
        verdict = msgspec.json.decode(output.read_bytes() or b"{}").get("verdict", "none")
        return Cost(verdict, path.stat().st_size / 1e6, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6)


def format_row(name: str, operations: int, cost: Cost, baseline: Cost) -> str:
    return (
        f"| {name} | {operations:,} | {cost.file_megabytes:,.0f} MB | {cost.verdict}"
        f" | {cost.cpu_seconds:.1f} s | {cost.cpu_seconds / baseline.cpu_seconds:.1f}"
        f" | {cost.peak_megabytes:,.0f} MB | {cost.peak_megabytes / baseline.peak_megabytes:.1f} |"
    )


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--operations", default="250000,1000000", help="sizes of the histories, separated by commas")
    parser.add_argument("--rows", default=",".join(HISTORIES), help="default: %(default)s")
    options = parser.parse_args(arguments)
    names = dict.fromkeys([BASELINE, *options.rows.split(",")])
    if unknown := names.keys() - HISTORIES.keys():
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    print(format_heading("check_file"))
    print("| " + " | ".join(COLUMNS) + " |\n|" + "---|" * len(COLUMNS))
    measure_check(BASELINE, WARM_UP_OPERATIONS)  # This fills the cache of compiled code.
    for operations in map(int, options.operations.split(",")):
        baseline = measure_check(BASELINE, operations)
        for name in names:
            cost = baseline if name == BASELINE else measure_check(name, operations)
            print(format_row(name, operations, cost, baseline), flush=True)


if __name__ == "__main__":
    main()
