"""Real clusters (local processes, Docker, external) and the nemesis that injects their faults."""
