"""Starts, kills and pauses a single node (a process or a container), and reads the node's logs."""
