"""Runs as data frames, for notebooks: see docs/reference/results.md."""

from splitbrain.harness.campaigns.history.runs_table import runs
from splitbrain.harness.reports.dataframes import Run, run

__all__ = ["Run", "run", "runs"]
