"""Plans the faults for `--faults chaos` on real nodes, preferring faults that earlier runs have tried least.

A file called the search history records which faults have been tried on a store. Each run uses it as follows:

1. `chaos_planner.py` reads the history and plans the run's faults.
2. After the run, `run_record.py` works out which faults were really tried.
3. `history_file.py` adds those faults to the history.
4. `fault_coverage.py` summarizes the history for the user.
"""
