"""Loads all runs of a results folder as one pandas data frame: `from splitbrain.runs import runs`."""

from __future__ import annotations

import warnings
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc

from splitbrain.harness.reports.index_table import build_runs_table
from splitbrain.harness.reports.run_index import OUTCOME_ORDER, RunIndex


def runs(results: str | Path = "results", *, every_seed: bool = False) -> pd.DataFrame:
    """Returns one row per folder of a run, failures first. The column `run` has each run's relative path.

    A campaign keeps folders for only a few simulated seeds, and `[keep]` deletes others. `every_seed` adds their rows,
    so use it to count. docs/reference/results.md has the columns.

    Raises:
        ValueError: The folder does not exist.
    """
    results_folder = Path(results)
    if not results_folder.is_dir():
        raise ValueError(f"there is no folder {results}")
    table = build_runs_table(RunIndex(results_folder).list_runs())
    if every_seed:
        table = _add_seeds_of_nights(table, results_folder)
    frame: pd.DataFrame = table.to_pandas()
    return frame


def _add_seeds_of_nights(folders: pa.Table, results: Path) -> pa.Table:
    # These load the whole harness, which a notebook otherwise does not need.
    from splitbrain.harness.campaigns.history.nights import list_night_folders, read_seed_table
    from splitbrain.harness.campaigns.history.seed_table import OPTIONAL_COLUMNS, SEED_SCHEMA

    tables = {folder.name: read_seed_table(folder) for folder in list_night_folders(results)}
    if unread := [name for name, table in tables.items() if table is None]:
        message = f"seeds without a folder are missing from nights that have no readable journal: {', '.join(unread)}"
        warnings.warn(message, stacklevel=3)
    seeds = pa.concat_tables([SEED_SCHEMA.empty_table(), *(table for table in tables.values() if table is not None)])
    # Since the night, a folder may have been deleted, or a report written.
    positions = pc.index_in(seeds["run"], folders["run"])
    others = folders.filter(pc.invert(pc.is_in(folders["run"], seeds["run"])))
    for name in ("run", "link"):
        seeds = seeds.set_column(SEED_SCHEMA.get_field_index(name), name, folders[name].take(positions).fill_null(""))
    for name in OPTIONAL_COLUMNS:
        column = pc.coalesce(seeds[name], folders[name].take(positions))
        seeds = seeds.set_column(SEED_SCHEMA.get_field_index(name), name, column)
    others = others.append_column("simulated_seconds", pa.nulls(len(others), pa.float64()))
    others = others.append_column("combination", pa.repeat("", len(others)))
    return _sort_runs_table(pa.concat_tables([seeds, others]))


def _sort_runs_table(table: pa.Table) -> pa.Table:
    """Puts failures first. Seeds without a folder have no time of their own, so the runs of a night stay together."""
    rank = pc.index_in(table["outcome"], pa.array([str(outcome) for outcome in OUTCOME_ORDER]))
    keys = [("rank", "ascending"), ("campaign", "descending"), ("name", "descending"), ("seed", "ascending")]
    return table.append_column("rank", rank).sort_by(keys).drop_columns("rank")
