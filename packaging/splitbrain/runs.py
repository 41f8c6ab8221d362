"""Runs as data frames, for notebooks: see docs/reference/results.md."""

from splitbrain.harness.reports.dataframes import Run, run, runs

__all__ = ["Run", "run", "runs"]
