"""Checks histories of multi-key transactions for isolation anomalies, using dependency graphs as Elle does."""
