"""Explains why a history is not linearizable: finds the first operation that fails, and a minimal counterexample."""
