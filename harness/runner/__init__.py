"""Performs one run from start to end: set up, drive, analyze, write the results. Start reading in `run.py`."""
