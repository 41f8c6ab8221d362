"""Runs many tests and summarizes their results: campaigns, seed searches, comparisons of two builds, and bisection."""
