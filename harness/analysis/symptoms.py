"""Keeps two names importable while their users move to `diagnosis/`."""

from splitbrain.checker import rules
from splitbrain.harness.util.units import SECOND

SAME_TIME_NS = 3 * SECOND
DAMAGE = (rules.LOST, rules.DIVERGED, rules.VANISHED)
