"""The names that chaos can be asked for by: its strategies."""

STRATEGY_WEIGHTS = {"storm": 0.6, "swarm": 0.35, "uniform": 0.05}
CONTROL_STRATEGY = "lying-disk"  # never drawn: a run that must end in a violation, which shows that one would be seen
STRATEGIES = (*STRATEGY_WEIGHTS, CONTROL_STRATEGY)
