"""Provides interactive lessons on a simulated cluster: the game and the bank example."""
