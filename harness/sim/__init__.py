"""The deterministic simulation of a cluster of built-in nodes."""
