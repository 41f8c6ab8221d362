"""Holds one thread of an unmodified Go program at a breakpoint, while its other threads run."""
