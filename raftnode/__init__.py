"""Implements a Raft key-value node: a pure core, its storage, its server, and a client for its HTTP API."""
