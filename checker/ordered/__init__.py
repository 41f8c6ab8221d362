"""Checks histories of an ordered, versioned key-value store. `model.py` shows the steps."""
