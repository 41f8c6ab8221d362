"""Analyzes a history that is not linearizable: checks the session guarantees, and measures the staleness of reads."""
