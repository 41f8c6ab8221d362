"""Records which situations and states simulated runs have reached."""
