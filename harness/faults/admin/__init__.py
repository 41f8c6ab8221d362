"""Faults that are an operator's actions, such as a change of membership."""
