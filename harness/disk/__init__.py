"""Intercepts fsync and other file system calls, to inject power cuts, disk errors and crashes at exact calls."""
