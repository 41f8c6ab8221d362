"""Faults that hit a node at an exact point: a file system call or a failpoint."""
