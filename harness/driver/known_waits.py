"""Spares a search the overtime for a failure of liveness that it knows (`harness/search/known_outages.py`).

A wait is known by its *symptom*: what is awaited, and the clients' most frequent error without its numbers. Once a run
has waited in vain for the whole overtime, later ones *cut short* a wait with the same symptom. They cannot tell a slow
recovery from none, so they prove no violation of liveness.
"""

from __future__ import annotations

import re

from splitbrain.harness.diagnosis.observation import Standstill
from splitbrain.harness.record.client_errors import list_most_frequent_errors
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.harness.util.units import SECOND

LAG_SYMPTOM = "a lagging replica"


def name_error(log: RunLog, since_ns: int) -> str:
    """Only the recovery timeout counts, so that a full wait and a short one get the same name."""
    until_ns = since_ns + log.max_outage_ns
    errors = list_most_frequent_errors(op for op in log.operations.failed if since_ns <= op.at_ns <= until_ns)
    return re.sub(r"\d+", "#", mask_secrets(errors[0].message)) if errors else ""


def describe_symptom(log: RunLog, awaited: str, since_ns: int) -> str:
    return f"{awaited}: {name_error(log, since_ns)}"


def is_known_wait(log: RunLog, symptom: str) -> bool:
    """A lag needs no overtime if the adapter has declared its timeout."""
    is_needless = symptom == LAG_SYMPTOM and log.recovery.declared_timeout_seconds
    return symptom in log.expected.standstill_errors and not is_needless


def record_vain_wait(log: RunLog, symptom: str, waited_ns: int) -> None:
    """Keeps the first wait of a run, unless a later one was cut short: that limits what the run can prove."""
    earlier, is_cut_short = log.recovery.standstill, is_known_wait(log, symptom)
    if earlier is None or (is_cut_short and not earlier.is_cut_short):
        log.recovery.standstill = Standstill(symptom, round(waited_ns / SECOND, 1), is_cut_short)
