"""Checks Raft's invariants after each step of a simulation."""
