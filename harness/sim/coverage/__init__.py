"""Measures which rare situations and which cluster states the simulated runs have reached."""
