"""Defines the interface to the test cluster's network, and tracks the partitions that are active on it."""
