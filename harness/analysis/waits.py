"""Says for how long the loop waits for a demand (`harness/driver/demands.py`): only as long as a verdict needs."""

from __future__ import annotations

from enum import Enum, auto

from splitbrain.harness.analysis.majorities import find_lost_data
from splitbrain.harness.analysis.majority_outages import MajorityService
from splitbrain.harness.analysis.slumps import SlumpDetector
from splitbrain.harness.record.calm_periods import list_calm_periods
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS


class Stake(Enum):
    """What an outage would be, if it went on."""

    CAVEAT = auto()
    DOUBT = auto()  # unexplained, however long it lasts
    PROMISE = auto()  # a violation, if the wait proves it
    RECOVERY = auto()  # No node is out, so the checks at the end of the run judge it.


def find_stake(log: RunLog, slumps: SlumpDetector) -> tuple[Stake, int]:
    """Also returns from when the store's time counts."""
    slumps.take_batch()
    served = MajorityService(log, slumps.service)
    period = next((each for each in served.periods if each.end_ns == NEVER_NS), None)
    if period is None:
        calm = next((each for each in list_calm_periods(log) if each.end_ns == NEVER_NS), None)
        return (Stake.RECOVERY, calm.restart_ns) if calm else (Stake.CAVEAT, 0)
    promise = log.expected.survives_minority_loss
    if not period.is_clean or promise is False or find_lost_data(log, period):
        return Stake.CAVEAT, period.start_ns
    if promise:
        return Stake.PROMISE, period.start_ns
    failures = [
        reply
        for node in ("", *served.list_readers(period))
        for reply in served.find_longest_pause(period, node).failures
    ]
    return Stake.DOUBT if served.has_served_without(period, failures) else Stake.CAVEAT, period.start_ns
