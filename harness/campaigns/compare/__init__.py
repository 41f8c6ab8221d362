"""Compares two builds in pairs of runs."""
