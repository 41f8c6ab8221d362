"""Plays nights in drawn repositories, and counts how often they name the guilty commit or an innocent one.

The same command resumes after an interruption. Use another folder for each version of Splitbrain.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

import msgspec

from benchmarks.figures import ROOT, format_heading
from benchmarks.guilty_commits.nights import NightError, Result, Settings, play_repository
from benchmarks.guilty_commits.table import format_progress, format_table


async def measure(seeds: Sequence[int], folder: Path, settings: Settings, parallel: int) -> list[Result]:
    """Plays the repositories whose result is not stored yet. Leaves out those whose nights cannot be played."""
    slots = asyncio.Semaphore(parallel)
    results = []

    async def add_result(seed: int) -> None:
        path = folder / f"{seed}.json"
        if not path.exists():
            try:
                async with slots:
                    result = await play_repository(seed, folder / str(seed), settings)
            except NightError as error:
                print(f"seed {seed}: {error}", flush=True)
                return
            draft = path.with_suffix(".draft")
            draft.write_bytes(msgspec.json.encode(result))
            draft.replace(path)
        results.append(msgspec.json.decode(path.read_bytes(), type=Result))
        print(format_progress(results[-1]), flush=True)

    async with asyncio.TaskGroup() as tasks:
        for seed in seeds:
            tasks.create_task(add_result(seed))
    return results


async def measure_until_signal(arguments: argparse.Namespace) -> list[Result]:
    settings = Settings(arguments.splitbrain.absolute(), arguments.jobs)
    task = asyncio.create_task(measure(arguments.seeds, arguments.folder.absolute(), settings, arguments.parallel))
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(each, task.cancel)
    return await task


def parse_seeds(text: str) -> range:
    first, _, last = text.partition("..")
    return range(int(first), int(last or first) + 1)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.guilty_commits", description=__doc__)
    parser.add_argument("--seeds", type=parse_seeds, default="1..30", metavar="FIRST..LAST", help="default: 1..30")
    parser.add_argument("--jobs", type=int, default=4, help="runs at a time in each night; default: 4")
    parser.add_argument("--parallel", type=int, default=1, help="repositories at a time; default: 1")
    parser.add_argument("--splitbrain", type=Path, default=ROOT / "splitbrain", help="the launcher to measure")
    parser.add_argument(
        "--folder", type=Path, default=ROOT / "results/guilty-commits", help="for repositories, logs and results"
    )
    arguments = parser.parse_args()
    if min(arguments.jobs, arguments.parallel, len(arguments.seeds)) < 1:
        parser.error("--seeds, --jobs and --parallel need at least one each")
    if not arguments.splitbrain.is_file():
        parser.error(f"{arguments.splitbrain} is not a file")
    heading = format_heading("Guilty commits")
    try:
        results = asyncio.run(measure_until_signal(arguments))
    except asyncio.CancelledError:
        print("interrupted: the same command resumes", file=sys.stderr)
        return 3
    print(f"\n{heading}\n{format_table(results)}")
    if missing := len(arguments.seeds) - len(results):
        print(f"The table lacks {missing} of the repositories: the same command tries them again.")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
