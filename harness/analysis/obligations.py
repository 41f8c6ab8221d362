"""Says what a store owes while a majority is up (`majorities.py`), and what it means if the store does not deliver.

The loop reads this table to wait only as long as a verdict needs (`harness/driver/demands.py`). The review reads it to
judge an outage (`review/majority_outages.py`). The first row that fits decides:

| the other nodes | the adapter | an outage is |
|---|---|---|
| any, if a node of the majority may have lost its data | | not judged |
| have a sick leader among them | makes that move's promise | a violation |
| the same | does not | a caveat |
| are neither down nor entirely cut off | | a caveat |
| are down or cut off | denies `survives_minority_loss` | a caveat |
| the same | says nothing, and the store has served without them | unexplained |
| the same | says nothing | a caveat |
| the same | promises it, within its own recovery timeout | a violation |
| the same | promises it | a violation if it outlasts the overtime too, and otherwise unexplained |
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from splitbrain.harness.analysis.majorities import MajorityPeriod, find_lost_data
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.record.run_log import RunLog

PROMISE = "`survives_minority_loss`"
ADVICE_PROMISE = f"set {PROMISE} in the adapter, to True if the store should serve then, or else to False"


class Stake(Enum):
    """What an outage is, once it has outlasted the recovery timeout."""

    NOT_JUDGED = auto()
    CAVEAT = auto()
    DOUBT = auto()  # unexplained, however long it lasts
    PROMISE = auto()  # a violation
    RECOVERY = auto()  # No node is out, so the checks at the end of the run judge it.


class Obligation(NamedTuple):
    stake: Stake
    reason: str = ""  # why an outage is no violation, or none before the overtime is over
    needs_overtime: bool = False

    @property
    def can_fail_run(self) -> bool:
        return self.stake not in {Stake.NOT_JUDGED, Stake.CAVEAT}

    @property
    def is_binding(self) -> bool:
        return self.stake in {Stake.PROMISE, Stake.RECOVERY}


def find_obligation(log: RunLog, period: MajorityPeriod, *, was_served: bool) -> Obligation:
    """`was_served` says whether the store has been seen to serve such requests while the same nodes were out."""
    promise = log.expected.survives_minority_loss
    if lost_data := find_lost_data(log, period):
        return Obligation(Stake.NOT_JUDGED, lost_data)
    if fault := period.sick_fault:
        if fault.kind in log.expected.promised_moves:
            return Obligation(Stake.PROMISE)
        return Obligation(Stake.CAVEAT, f"the adapter does not declare `{COMPOUND_FAULTS[fault.kind].promise}`")
    if not period.is_clean:
        reason = "the other nodes were neither down nor entirely cut off, and few stores promise to serve then"
        return Obligation(Stake.CAVEAT, reason)
    if promise is False:
        return Obligation(Stake.CAVEAT, f"the adapter denies {PROMISE}")
    if promise is None and was_served:
        reason = f"the adapter does not promise {PROMISE}; but the store has served with the same nodes out"
        return Obligation(Stake.DOUBT, reason)
    if promise is None:
        return Obligation(Stake.CAVEAT, ADVICE_PROMISE)
    if log.recovery.declared_timeout_seconds:
        return Obligation(Stake.PROMISE)
    reason = "the store may only be slow; to hold it to a time, declare `recovery_timeout_seconds` in its adapter"
    return Obligation(Stake.PROMISE, reason, needs_overtime=True)
