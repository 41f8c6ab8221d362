"""The interface of a run's network, and the partitions that are installed on it."""
