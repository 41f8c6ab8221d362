"""Performs one run: starts the cluster, tests it, analyzes the history and writes the results. See `run.py` first."""
