"""Checks the events and the disks of Raft nodes against Raft's invariants."""
