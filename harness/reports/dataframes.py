"""Runs as data frames of pandas, for notebooks: `from splitbrain.runs import run, runs`.

Times are nanoseconds from the start of the run, as in its files. docs/runs.md has the columns.
"""

from __future__ import annotations

from functools import cached_property
from pathlib import Path
from typing import Any

import pandas as pd

from splitbrain.harness.reports.run_index import RunIndex, table_of
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.tables import operations_table, typed
from splitbrain.harness.util.files import JSON_DECODE_ERRORS

FAULT_COLUMNS = {
    "id": "str",
    "family": "str",
    "kind": "str",
    "nodes": "object",  # their names
    "start": "int64",
    "end": "Int64",  # missing: the run ended first
    "took_effect": "bool",
    "healed": "bool",
}
CHECK_COLUMNS = {"workload": "str", "verdict": "str", "explanation": "str", "seconds": "float64"}


class Run:
    """One run of a results folder. Everything is read when it is asked for."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._files = read_run(folder)

    def __repr__(self) -> str:
        return f"<Run {self.folder.name}: {self.outcome}>"

    @property
    def outcome(self) -> str:
        """pass, violation, inconclusive or infrastructure; "" of a run that was never judged."""
        return str(self.facts.get("outcome") or "")

    @property
    def facts(self) -> dict[str, Any]:
        """What `run.json` says."""
        return self._files.metadata

    @cached_property
    def operations(self) -> pd.DataFrame:
        """One row an operation, in the order in which they were asked for."""
        return operations_table(self._files.operations)

    @cached_property
    def faults(self) -> pd.DataFrame:
        """One row a fault that was installed."""
        rows = [
            (each.id, each.family, each.kind, each.nodes, each.start_ns, each.end_ns, each.took_effect, each.recovered)
            for each in self._files.faults
        ]
        return typed(rows, FAULT_COLUMNS)

    @cached_property
    def cluster(self) -> pd.DataFrame:
        """One row an event of the cluster; a column that an event does not have is missing there."""
        found = pd.DataFrame(self._files.cluster_events)
        return found if "t" in found else pd.DataFrame(columns=["t", "kind", "node"])

    @cached_property
    def checks(self) -> pd.DataFrame:
        """One row a check."""
        found = pd.DataFrame(self._files.checks, columns=list(CHECK_COLUMNS))
        return found.fillna({"verdict": "", "explanation": "", "seconds": 0.0}).astype(CHECK_COLUMNS)


def run(folder: str | Path) -> Run:
    """Opens the folder of a run, such as `results/latest`.

    Raises:
        ValueError: it is no folder of a run, or its run.json is damaged.
    """
    place = Path(folder).resolve()
    try:
        return Run(place)
    except FileNotFoundError:
        raise ValueError(f"{folder} is no folder of a run: it has no run.json") from None
    except JSON_DECODE_ERRORS as error:
        raise ValueError(f"{place / 'run.json'} is damaged: {error}") from error


def runs(results: str | Path = "results") -> pd.DataFrame:
    """One row a run below a results folder, failures first; `run` opens the place that the column `run` names.

    Raises:
        ValueError: there is no such folder.
    """
    place = Path(results)
    if not place.is_dir():
        raise ValueError(f"there is no folder {results}")
    return table_of(RunIndex(place).list_runs())
