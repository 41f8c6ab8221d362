"""Chooses the faults of `--faults chaos` on real nodes, and prefers those that earlier runs have tried least.

The runs against one store thereby form a search for bugs. The search history records what those runs have tried.

`chaos_planner.py` makes a schedule from the search history. After the run, `extract_tried_faults.py` extracts what was
tried, `search_history_file.py` adds that to the history on disk, and `fault_coverage.py` summarizes the history for the
user.
"""
