"""Measures how often a run reports a loss that has happened, with a store that confesses (`confessing_server.py`).

Each row is one kind of loss under one kind of run. A run is *struck* if a node's log has the confession. The exit
status is 1 if a run was accused without a strike.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from benchmarks.confessing_server import CONFESSION, LOSSES
from benchmarks.figures import ROOT, format_heading, scratch_folder
from benchmarks.overhead import check_out

ADAPTER = ROOT / "benchmarks" / "confessing_store.py"
RUN_SECONDS = 10
UPGRADE = "--build old --other-build new --faults version:upgrade"


class Row(NamedTuple):
    loss: str
    workload: str = "read-write"
    nodes: int = 1
    options: str = "--faults kill"


ROWS = (
    Row("last"),
    Row("last", options="--faults kill --rate 20"),
    Row("last", options="--faults chaos"),
    Row("last", "register", options="--faults stop"),
    Row("last", "register", 3, "--faults power:all"),
    Row("last", nodes=3, options="--faults kill:n3 --set at=n3 --rate 100"),
    Row("one"),
    Row("one", "register", 3, f"{UPGRADE} --set at=n1"),
    Row("cold", options=f"{UPGRADE} --rate 20"),
    Row("delete", "kv"),
    Row("delete", "strings", options="--faults power --rate 20"),
    *(Row("last", name) for name in ("txn-rw-register", "ordered", "elements", "queue")),
    *(Row("last", name) for name in ("append", "counter", "bank", "lock")),
    Row("nothing", "kv,txn-rw-register,ordered,queue", 3, "--faults chaos"),
)


class Result(NamedTuple):
    is_struck: bool
    outcome: str


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", type=int, metavar="ROW", help="default: all")
    parser.add_argument("--revision", default=str(ROOT), help="a commit or a checkout; default: this one")
    parser.add_argument("--runs", type=int, default=10, help="for each row")
    parser.add_argument("--jobs", type=int, default=3)
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="for the runs with a wrong outcome")
    options = parser.parse_args()
    print(format_heading("detection"))
    print("| row | a node loses | workload | nodes | options | struck | reported | accused without a strike |")
    print("|---|---|---|---|---|---|---|---|", flush=True)
    numbers, total = options.rows or range(1, len(ROWS) + 1), Counter[Result]()
    with scratch_folder() as scratch, ThreadPoolExecutor(options.jobs) as pool:
        checkout = check_out(options.revision, scratch / "checkout")
        subprocess.run([checkout / "splitbrain", "--version"], check=True, capture_output=True)  # sets it up
        run = partial(make_run, checkout, scratch, options.keep)
        all_results = pool.map(run, [ROWS[number - 1] for number in numbers for _ in range(options.runs)])
        for number in numbers:
            row, results = ROWS[number - 1], Counter(islice(all_results, options.runs))
            total += results
            cells = number, LOSSES[row.loss], f"`{row.workload}`", row.nodes, f"`{row.options}`", *count(results)
            print(f"| {' | '.join(map(str, cells))} |", flush=True)
    struck, reported, accused = count(total)
    print(f"\nreported {reported} of {struck} struck runs; accused {accused} of {total.total() - struck} others")
    sys.exit(bool(accused))


def count(results: Counter[Result]) -> tuple[int, int, int]:
    """Returns how many runs were struck, reported, and accused without a strike."""
    struck = sum(number for result, number in results.items() if result.is_struck)
    return struck, results[Result(is_struck=True, outcome="violation")], results[Result(False, "violation")]


def make_run(checkout: Path, scratch: Path, keep: Path | None, row: Row) -> Result:
    with tempfile.TemporaryDirectory(dir=scratch) as out:
        options = f"--set loses={row.loss} --workload {row.workload} --nodes {row.nodes} --time {RUN_SECONDS}"
        options += f" {row.options} --skip-adapter-check --skip-experiments --json"
        command = [str(checkout / "splitbrain"), "run", "--system", str(ADAPTER), "--out", out, *options.split()]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if not (outcome := json.loads(done.stdout or "{}").get("outcome")):
            raise RuntimeError(f"the run with {options} had no outcome:\n{done.stderr}{done.stdout}")
        result = Result(has_confessed(Path(out)), outcome)
        if keep and outcome != ("violation" if result.is_struck else "pass"):
            shutil.copytree(Path(out, "runs"), keep, symlinks=True, dirs_exist_ok=True)
        return result


def has_confessed(results: Path) -> bool:
    return any(CONFESSION.encode() in log.read_bytes() for log in results.glob("runs/*/nodes/*/*.log"))


if __name__ == "__main__":
    main()
