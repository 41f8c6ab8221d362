"""Reads what a crashed node has written into a record: its kind, its message and its stack."""
