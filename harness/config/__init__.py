"""Defines and validates the settings of a run, and randomly generates the settings of simulated chaos runs."""
