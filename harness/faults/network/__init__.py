"""Faults of the links between nodes."""
