"""Reads the clone of a store, checks out its revisions elsewhere, and caches their builds."""
