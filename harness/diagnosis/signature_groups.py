"""Keeps names importable while their users move to `anomalies.py` and `failure.py`."""

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import CAS_REQUESTS  # noqa: F401
from splitbrain.harness.diagnosis.failure import find_group_signature  # noqa: F401

SIGNS_OF_IGNORED_CONDITION = (rules.REPLACED_TWICE, rules.NO_ORDER)
