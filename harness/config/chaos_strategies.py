"""Names the strategies for generating random faults in the simulator. `random_sim_run.py` implements them.

Users select a strategy with `--strategy`.
"""

# A run without `--strategy` draws its strategy with these probabilities.
STRATEGY_WEIGHTS = {"storm": 0.6, "swarm": 0.35, "uniform": 0.05}
# The strategy `lying-disk` is a positive control: its runs must end in a violation, which proves that checks work.
# The seed never chooses this strategy. Users request it with `--strategy lying-disk`.
CONTROL_STRATEGY = "lying-disk"
STRATEGIES = (*STRATEGY_WEIGHTS, CONTROL_STRATEGY)
