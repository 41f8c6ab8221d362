"""Runs real clusters (local processes, Docker containers, external nodes) and injects their faults."""
