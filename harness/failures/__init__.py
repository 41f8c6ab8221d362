"""Replays, shrinks and summarizes a failing run, and exports a simulated failure to real clusters."""
