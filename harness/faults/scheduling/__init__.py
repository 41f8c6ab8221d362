"""Decides which faults a run has, and when they start and end."""
