"""Faults of a node's disk and files."""
