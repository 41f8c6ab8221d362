"""Decides from the whole history what became of an update that a response lacks: lost, stale, diverged and so on."""
