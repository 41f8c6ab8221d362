"""Helpers for the tests of `raftnode/`."""
