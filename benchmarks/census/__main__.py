"""Times what users call, from start to exit: each command, the Python API, and `check` of each model and format.

    .venv/bin/python -m benchmarks.census [SECTION ...] [--earlier CLONE] [--porcupine PROGRAM]

The programs take turns, and may use all cores. Times are medians. A ratio is this clone's figure divided by the other
program's. A row with an unexpected exit status says so, and counts in no mean. `benchmarks/porcupine/main.go` says how
to build the program for `--porcupine`, whose reader is `benchmarks/porcupine/jsonl.go`.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import geometric_mean

from benchmarks.census.rows import SECTIONS, Inputs, Row
from benchmarks.census.stores import FAMILIES
from benchmarks.census.timing import Cost, measure_command, measure_start_of_run, take_turns
from benchmarks.figures import ROOT, format_heading

OWN, EARLIER, PORCUPINE = "this clone", "earlier", "Porcupine"
COLUMNS = ("what", "wall", "CPU", "peak", "beside", "wall", "CPU", "peak", "ratio of wall", "ratio of CPU", "note")
PORCUPINE_SECONDS = "1200"


def build_command(clone: Path, words: Sequence[str | Path]) -> list[str | Path]:
    """Names the clone's Python, so that a version manager's shim is not measured."""
    return [clone / ".venv/bin/python", *(() if words[0] == "-c" else (clone / "splitbrain",)), *words]


def list_measures(row: Row, clones: dict[str, Path], porcupine: Path | None) -> dict[str, Callable[[], Cost]]:
    measure = partial(measure_command, is_cold=row.is_cold)
    if row.node_program:
        measure = partial(measure_start_of_run, node_program=row.node_program)
    measures = {name: partial(measure, build_command(clone, row.words)) for name, clone in clones.items()}
    if porcupine and row.porcupine_file:
        measures[PORCUPINE] = partial(measure_command, [porcupine, "jsonl", row.porcupine_file, PORCUPINE_SECONDS])
    return dict(measures)


def print_row(row: Row, costs: dict[str, Cost]) -> None:
    def format_cost(cost: Cost) -> list[str]:
        return [f"{cost.wall_seconds:.2f} s", f"{cost.cpu_seconds:.2f} s", f"{cost.peak_megabytes:,.0f} MB"]

    own = costs[OWN]
    note = "; ".join(f"{name} exits with {cost.status}" for name, cost in costs.items() if cost.status != row.status)
    comparisons = [
        [
            name,
            *format_cost(cost),
            f"{own.wall_seconds / cost.wall_seconds:.2f}",
            f"{own.cpu_seconds / cost.cpu_seconds:.2f}",
        ]
        for name, cost in costs.items()
        if name != OWN
    ]
    for comparison in comparisons or [[""] * 6]:
        print(f"| {' | '.join([row.name, *format_cost(own), *comparison, note])} |", flush=True)


def parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sections", nargs="*", default=list(SECTIONS), help=f"default: {' '.join(SECTIONS)}")
    parser.add_argument("--earlier", type=Path, help="a clone of another revision, which has been set up")
    parser.add_argument("--porcupine", type=Path, help="the built program")
    parser.add_argument("--sizes", type=int, nargs="+", default=[1_000, 30_000, 300_000], help="default: %(default)s")
    parser.add_argument("--families", nargs="+", choices=FAMILIES, default=list(FAMILIES))
    parser.add_argument("--seed", type=int, default=1, help="of the histories")
    parser.add_argument("--seconds", type=float, default=3, help="start no new round for a row after this time")
    parser.add_argument("--data", type=Path, help="a folder that keeps the histories for the next time")
    options = parser.parse_args(arguments)
    if unknown := set(options.sections) - SECTIONS.keys():
        parser.error(f"unknown sections: {', '.join(sorted(unknown))}")
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(arguments)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    clones = {OWN: ROOT} | ({EARLIER: options.earlier.resolve()} if options.earlier else {})
    print(format_heading("census"))
    print("| " + " | ".join(COLUMNS) + " |\n|" + "---|" * len(COLUMNS))
    for clone in clones.values():
        module = "precompile" if (clone / "checker/precompile.py").exists() else "search.precompile"
        subprocess.run(
            [clone / ".venv/bin/python", "-Pm", f"splitbrain.checker.{module}"], stdout=sys.stderr, check=True
        )
    ratios = []
    with tempfile.TemporaryDirectory(prefix="census-") as scratch:
        folder = (options.data or Path(scratch)).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        oldest = clones.get(EARLIER, ROOT)  # Later releases open its results.
        inputs = Inputs(
            folder,
            options.seed,
            options.sizes,
            options.families,
            lambda *words: measure_command(build_command(oldest, words)),
        )
        for row in (row for section in options.sections for row in SECTIONS[section](inputs)):
            costs = take_turns(
                list_measures(row, clones, options.porcupine and options.porcupine.resolve()), options.seconds
            )
            print_row(row, costs)
            if (
                row.words[0] == "check"
                and EARLIER in costs
                and costs[OWN].status == costs[EARLIER].status == row.status
            ):
                ratios.append(costs[OWN].wall_seconds / costs[EARLIER].wall_seconds)
    if ratios:
        print(f"\nThe geometric mean of {len(ratios)} ratios of wall time for `check` is {geometric_mean(ratios):.2f}.")


if __name__ == "__main__":
    main()
