"""Faults of a node's process and its clock."""
