"""Provides two demos on a simulated cluster: an interactive fault injection game, and concurrent bank withdrawals."""
