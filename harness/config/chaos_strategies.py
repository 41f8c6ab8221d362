"""Names the strategies of simulated chaos, which `--strategy` selects. `sim_chaos.py` implements them."""

# A run without `--strategy` draws its strategy with these probabilities.
STRATEGY_WEIGHTS = {"storm": 0.6, "swarm": 0.35, "uniform": 0.05}
# The control strategy is never drawn at random. Its runs must end in a violation, which proves that the checks work.
CONTROL_STRATEGY = "lying-disk"
STRATEGIES = (*STRATEGY_WEIGHTS, CONTROL_STRATEGY)
