"""A node's process or container as faults see it, and the node's log output."""
