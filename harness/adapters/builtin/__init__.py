"""The adapter of the built-in Raft store."""
