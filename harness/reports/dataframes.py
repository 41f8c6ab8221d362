"""Loads a run as pandas data frames for notebooks: `from splitbrain.runs import run`.

Times are nanoseconds from the start of the run, as in the run's files. docs/reference/results.md has the columns.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import pandas as pd

from splitbrain.harness.reports.failed_recoveries import withdraw_failed_recoveries
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.stored_run import read_run_json
from splitbrain.harness.reports.tables import OPERATION_COLUMNS, make_operation_row
from splitbrain.harness.util.files import JSON_DECODE_ERRORS

FAULT_COLUMNS = {
    "id": "str",
    "family": "str",
    "kind": "str",
    "nodes": "object",  # Each value in this column is a list of node ids.
    "start": "int64",
    "end": "Int64",  # The end is missing if the run ended while the fault was active.
    "took_effect": "bool",
    "healed": "bool",
    "description": "str",
}
CHECK_COLUMNS = {"workload": "str", "verdict": "str", "explanation": "str", "seconds": "float64"}


class Run:
    """Gives access to the results of one run as pandas data frames. Each frame is built on first access."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._files = read_run(folder)
        self._facts = read_run_json(folder)

    def __repr__(self) -> str:
        return f"<Run {self.folder.name}: {self.outcome}>"

    @property
    def outcome(self) -> str:
        """Returns "pass", "violation", "inconclusive" or "infrastructure", or "" if the run was never analyzed."""
        return str(self._files.stored.outcome or "")

    @property
    def facts(self) -> dict[str, Any]:
        """Returns the contents of run.json."""
        return self._facts

    @cached_property
    def operations(self) -> pd.DataFrame:
        """Returns one row per operation, in invocation order."""
        return _build_typed_table(map(make_operation_row, self._files.operations), OPERATION_COLUMNS)

    @cached_property
    def faults(self) -> pd.DataFrame:
        """Returns a data frame with one row for each fault that was injected."""
        rows = [
            (
                fault.id,
                fault.family,
                fault.kind,
                fault.nodes,
                fault.start_ns,
                fault.end_ns,
                fault.took_effect,
                fault.has_recovered,
                fault.display_name,
            )
            for fault in withdraw_failed_recoveries(self._files).faults
        ]
        return _build_typed_table(rows, FAULT_COLUMNS)

    @cached_property
    def cluster(self) -> pd.DataFrame:
        """Returns one row per cluster event. A field that an event lacks is a missing value in that row."""
        table = pd.DataFrame(self._files.cluster_events)
        if "t" in table:
            return table
        return pd.DataFrame(columns=["t", "kind", "node"])

    @cached_property
    def checks(self) -> pd.DataFrame:
        """Returns one row per verdict of the checker."""
        table = pd.DataFrame(self._files.checks, columns=list(CHECK_COLUMNS))
        return table.fillna({"verdict": "", "explanation": "", "seconds": 0.0}).astype(CHECK_COLUMNS)


def run(folder: str | Path) -> Run:
    """Opens the folder of a run, such as `results/latest`.

    Raises:
        ValueError: The folder has no run.json, or that file is corrupt.
    """
    resolved_folder = Path(folder).resolve()
    try:
        return Run(resolved_folder)
    except FileNotFoundError:
        raise ValueError(f"{folder} is not the folder of a run: it has no run.json") from None
    except JSON_DECODE_ERRORS as error:
        raise ValueError(f"{resolved_folder / 'run.json'} is damaged: {error}") from error


def _build_typed_table(rows: Iterable[Sequence[Any]], dtype_by_column: dict[str, str]) -> pd.DataFrame:
    return pd.DataFrame(rows, columns=list(dtype_by_column)).astype(dtype_by_column)
