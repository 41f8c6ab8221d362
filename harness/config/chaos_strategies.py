"""Names the strategies for generating random faults in the simulator. `random_sim_run.py` implements them.

Users select a strategy with `--strategy`.
"""

# The probability of each fault generation strategy, if the user does not choose one with `--strategy`.
STRATEGY_WEIGHTS = {"storm": 0.6, "swarm": 0.35, "uniform": 0.05}
# The fault generation strategy that serves as a positive control. It loses data on purpose, so its runs must end in a
# violation if the checks work. It is never chosen at random, only with `--strategy lying-disk`.
CONTROL_STRATEGY = "lying-disk"
STRATEGIES = (*STRATEGY_WEIGHTS, CONTROL_STRATEGY)
