"""Tests a cluster: runs clients, injects faults, analyzes the recorded history, and writes the results and reports."""
