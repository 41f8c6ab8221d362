"""Turns the log of a run into findings, and the findings into an outcome. Start reading in `analyze.py`."""
