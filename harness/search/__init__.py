"""Plans `--faults chaos` on real nodes as a search that remembers earlier runs and tries the least tried faults first.

`planner.py` makes a schedule from the memory. After the run, `run_record.py` extracts what was tried, `memory_file.py`
adds that to the memory on disk, and `coverage.py` summarizes the memory for the user.
"""
