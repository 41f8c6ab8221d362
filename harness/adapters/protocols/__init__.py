"""The signatures of an adapter's optional methods, as one protocol for each group of methods."""
