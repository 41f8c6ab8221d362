"""Defines the settings of a run: its plan, and the conditions and faults that simulated chaos draws."""
