"""Helpers for the tests of `checker/`."""
