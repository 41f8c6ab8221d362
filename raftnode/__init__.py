"""Implements a Raft key-value store: the Raft logic (free of I/O), disk storage, a server, and an HTTP client."""
