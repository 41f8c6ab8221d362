"""Simulates a cluster of built-in Raft nodes deterministically, in virtual time."""
