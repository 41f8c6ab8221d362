"""The rules for an outage while a majority was up (`analysis/majority_outages.py`).

What the store owed then is in `analysis/obligations.py`.

The *control* follows an outage under a sick leader, which is then cut off entirely. If the other nodes now serve
updates, they were able to, and it was the sick leader that held them up. If they do not, the cause may lie elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.harness.analysis.collapses import may_be_slowness
from splitbrain.harness.analysis.majorities import MajorityPeriod
from splitbrain.harness.analysis.majority_service import MajorityService
from splitbrain.harness.analysis.obligations import ADVICE_PROMISE, PROMISE, Stake
from splitbrain.harness.analysis.outages import MIN_WAITED_SHARE, Absence, Outage
from splitbrain.harness.analysis.pauses import Pause
from splitbrain.harness.analysis.slumps import may_be_conflicts
from splitbrain.harness.diagnosis.lowered import Lowered
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.sick_periods import list_outages
from splitbrain.harness.util.units import SECOND

OUTAGE_PREFIX = "outage: "
NOT_JUDGED = "not-judged"
HELD_TO_THE_END = (
    "but the clients were waiting for earlier requests; shorter timeouts in the adapter let them ask again"
)
MIN_BRIEF_OUTAGE_NS = 1.5 * SECOND  # times `time_scale`; a failover takes less


def describe_excused_outage(outage: Lowered) -> str:
    if outage.rule == NOT_JUDGED:
        return f"{outage.lines[0]}, but {outage.evidence}"
    return f"{OUTAGE_PREFIX}{outage.lines[0]}; {outage.evidence}"


def describe_brief_outage(log: RunLog, served: MajorityService) -> Iterator[str]:
    """Yields a caveat for the longest pause that no success has ended, although it proved no outage."""
    limit_ns = MIN_BRIEF_OUTAGE_NS * log.time_scale
    pauses = [
        (served.find_longest_pause(each), each) for each in served.periods if each.end_ns - each.start_ns > limit_ns
    ]
    brief = [
        (pause, period)
        for pause, period in pauses
        if not pause.has_ended and pause.length_ns > limit_ns and pause.unserved_ns <= log.max_outage_ns
        if pause.unserved_ns or pause.has_waiting_clients
    ]
    if brief:
        pause, period = max(brief, key=lambda each: each[0].length_ns)
        advice = f"; {ADVICE_PROMISE}" if period.is_clean and log.expected.survives_minority_loss is None else ""
        reason = _explain_brevity(log, pause, period)
        yield (
            f"although a majority was up and connected, no update succeeded for"
            f" {pause.length_ns / SECOND:.1f} s while {period.describe()}, {reason}{advice}"
        )


def _explain_brevity(log: RunLog, pause: Pause, period: MajorityPeriod) -> str:
    if log.expected.survives_minority_loss is False:
        return f"which the adapter allows by denying {PROMISE}"
    if period.end_ns - period.start_ns <= log.max_outage_ns:
        return "too briefly to tell an outage from a slow failover"
    if pause.has_waiting_clients and 2 * pause.unserved_ns < pause.length_ns:
        return HELD_TO_THE_END
    return "but the requests that failed span less than the recovery timeout"


def find_other_reason(log: RunLog, outage: Outage) -> str | None:
    period = _get_absence(outage).period
    if period.sick_fault and _has_passed_control(log, period) is None:
        return "the load ended before the other nodes were tested alone"
    return _find_reason(outage, Stake.NOT_JUDGED)


def find_failed_control(log: RunLog, outage: Outage) -> str | None:
    period = _get_absence(outage).period
    if not period.sick_fault or _has_passed_control(log, period):
        return None
    return "none did once it was cut off entirely, so the cause may lie elsewhere"


def find_missing_promise(_log: RunLog, outage: Outage) -> str | None:
    return _find_reason(outage, Stake.CAVEAT)


def doubt_promise(log: RunLog, outage: Outage) -> str | None:
    _, has_recovered, obligation = _get_absence(outage)
    has_outlasted_overtime = not has_recovered and outage.length_ns >= MIN_WAITED_SHARE * log.longest_wait_ns
    if obligation.needs_overtime and not has_outlasted_overtime:
        return obligation.reason
    return _find_reason(outage, Stake.DOUBT)


def doubt_rejections(_log: RunLog, outage: Outage) -> str | None:
    if not outage.is_collapse and may_be_conflicts(outage.replies):
        return "the rejections may be conflicts; the adapter can mark those with RolledBack or CasMismatch"
    return None


def doubt_slowness(_log: RunLog, outage: Outage) -> str | None:
    """No guarantee limits latency."""
    return "the store may only have become slower" if outage.is_collapse and may_be_slowness(outage.replies) else None


def _find_reason(outage: Outage, stake: Stake) -> str | None:
    obligation = _get_absence(outage).obligation
    return obligation.reason if obligation.stake is stake else None


def _get_absence(outage: Outage) -> Absence:
    assert outage.absence
    return outage.absence


def _has_passed_control(log: RunLog, period: MajorityPeriod) -> bool | None:
    return next((each.has_passed_control for each in list_outages(log) if each.fault == period.sick_fault), None)
