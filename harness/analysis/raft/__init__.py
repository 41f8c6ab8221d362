"""Checks the event logs and the disks of Raft nodes against the invariants of Raft."""
