"""Helpers for the tests of `harness/`."""
