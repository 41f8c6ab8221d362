"""Drives a cluster through one run: the main loop and its phases, the workers, and the recording of the history."""
