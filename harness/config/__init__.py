"""The settings of a run: its plan and its scenario."""
