"""Explains why a history is not linearizable, with the first impossible operation, a minimal core and a message."""
