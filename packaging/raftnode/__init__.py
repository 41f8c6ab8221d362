"""Exists only for `python -m raftnode`. The code is in `splitbrain.raftnode`."""
