"""The record of a run, which the loop fills and the analysis judges. Start reading in `run_log.py`."""
