"""Intercepts fsync and other file system calls, for power cuts, failing disks and crash points."""
