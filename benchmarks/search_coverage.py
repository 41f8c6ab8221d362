"""Prints a table row for each store that campaigns have searched: `python -m benchmarks.search_coverage results/hunt`.

Several folders are added up, such as those of `campaign --system`, or of a campaign that had to start again. Runs with
another version or other settings get a row of their own.
"""

from __future__ import annotations

import argparse
import json
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.campaigns.fault_coverage import combine_run_coverage
from splitbrain.harness.campaigns.progress_journal import read_campaign_metadata, read_journal
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.coverage.grid import Tile
from splitbrain.harness.reports.coverage.summary import format_duration
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError

OUTCOMES = (Outcome.PASS, Outcome.VIOLATION, Outcome.INCONCLUSIVE, Outcome.INFRASTRUCTURE)
COLUMNS = (
    *("store", "version", "settings", "time", "under load"),
    *OUTCOMES,
    *("faults", "fault types", "crash points", "compound faults"),
)
VERSION_PATTERN = re.compile(r"\d+(?:\.\d+)+")


class Store(NamedTuple):
    name: str
    version: str
    settings: str


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folders", type=Path, nargs="+", help="the folders of the campaigns")
    try:
        print(format_table(parser.parse_args().folders))
    except UsageError as error:
        parser.error(str(error))


def format_table(folders: Sequence[Path]) -> str:
    rows = [format_cells(store, runs) for store, runs in sorted(group_runs_by_store(folders).items())]
    lines = [f"| {' | '.join(cells)} |" for cells in (COLUMNS, *rows)]
    lines.insert(1, "|---" * len(COLUMNS) + "|")
    return "\n".join(lines)


def group_runs_by_store(folders: Sequence[Path]) -> dict[Store, list[RunResult]]:
    """Reads the finished runs of the campaigns. Raises `UsageError` if a folder holds no campaign."""
    runs_by_store: dict[Store, list[RunResult]] = defaultdict(list)
    # A pattern such as results/hunt* matches both a campaign's folder and the link to it.
    for folder in dict.fromkeys(folder.resolve() for folder in folders):
        metadata = read_campaign_metadata(folder)
        if metadata is None:
            raise UsageError(f"{folder} is not the folder of a campaign")
        results = [result for result in read_journal(folder) if not result.is_rerun]
        for index, cell in enumerate(metadata.cells):
            if runs := [result.record for result in results if result.cell == index]:
                settings = " ".join(cell.plan.options)
                name = cell.plan.target_name.removesuffix(settings).strip()
                runs_by_store[Store(name, read_version(runs), settings)] += runs
    return runs_by_store


def read_version(runs: Sequence[RunResult]) -> str:
    """Returns the version number that the first run with a folder has recorded, or "unknown"."""
    for run in runs:
        file = Path(run.run, "run.json")
        if run.run and file.is_file():
            version_output = json.loads(file.read_bytes()).get("system", {}).get("version", "")
            if match := VERSION_PATTERN.search(version_output):
                return match[0]
    return "unknown"


def format_cells(store: Store, runs: Sequence[RunResult]) -> list[str]:
    """Counts only what these runs have tried, although the search history may also know of earlier runs."""
    coverage = combine_run_coverage(runs)
    run_counts = Counter(run.outcome for run in runs)
    tried_type_count = sum(any(tile.recent_tries for tile in family.tiles) for family in coverage.families)
    compound_faults = [tile for family in coverage.families if family.name == COMPOUND.name for tile in family.tiles]
    return [
        store.name,
        store.version,
        f"`{store.settings}`" if store.settings else "defaults",
        format_duration(sum(run.wall_seconds for run in runs)),
        format_duration(coverage.recent.seconds),
        *(str(run_counts[outcome]) for outcome in OUTCOMES),
        str(coverage.recent.faults),
        f"{tried_type_count} of {len(coverage.families)}",
        format_share_tried(coverage.points),
        format_share_tried(compound_faults),
    ]


def format_share_tried(tiles: Sequence[Tile]) -> str:
    return f"{sum(tile.recent_tries > 0 for tile in tiles)} of {len(tiles)}"


if __name__ == "__main__":
    main()
