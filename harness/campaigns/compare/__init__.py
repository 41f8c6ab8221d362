"""Compares two builds of a store by running both with the same seeds."""
