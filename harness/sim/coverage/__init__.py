"""Records which coverage probes and abstract states simulated runs have reached."""
