"""Reduces a failing scenario, in the simulator or on real nodes."""
