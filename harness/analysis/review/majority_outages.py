"""The rules for an outage while a majority was up (`analysis/majority_outages.py`).

| the other nodes | the adapter | the outage is |
|---|---|---|
| are down or cut off | promises `survives_minority_loss` | a violation, unless only the default timeout is missed |
| the same | says nothing | unexplained if the store has been seen to serve without them, and otherwise a caveat |
| the same | denies it | a caveat |
| have a sick leader among them | makes that move's promise | a violation, if the control has passed |
| anything else | | a caveat |

The *control* follows an outage under a sick leader, which is then cut off entirely. If the other nodes now serve
updates, they were able to, and it was the sick leader that held them up. If they do not, the cause may lie elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.harness.analysis.majorities import MajorityPeriod, find_lost_data
from splitbrain.harness.analysis.majority_outages import MajorityService
from splitbrain.harness.analysis.outages import MIN_WAITED_SHARE, Absence, Outage
from splitbrain.harness.analysis.pauses import Pause
from splitbrain.harness.analysis.slumps import may_be_conflicts
from splitbrain.harness.diagnosis.lowered import Lowered
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.sick_periods import list_outages
from splitbrain.harness.util.units import SECOND

OUTAGE_PREFIX = "outage: "
NOT_JUDGED = "not-judged"
PROMISE = "`survives_minority_loss`"
ADVICE_PROMISE = f"set {PROMISE} in the adapter, to True if the store should serve then, or else to False"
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
    return find_lost_data(log, period)


def find_failed_control(log: RunLog, outage: Outage) -> str | None:
    period = _get_absence(outage).period
    if not period.sick_fault or _has_passed_control(log, period):
        return None
    return "none did once it was cut off entirely, so the cause may lie elsewhere"


def find_missing_promise(log: RunLog, outage: Outage) -> str | None:
    period, _, was_served = _get_absence(outage)
    if fault := period.sick_fault:
        is_promised = fault.kind in log.expected.promised_moves
        return None if is_promised else f"the adapter does not declare `{COMPOUND_FAULTS[fault.kind].promise}`"
    if not period.is_clean:
        return "the other nodes were neither down nor entirely cut off, and few stores promise to serve then"
    if log.expected.survives_minority_loss is None:
        return None if was_served else ADVICE_PROMISE
    return None if log.expected.survives_minority_loss else f"the adapter denies {PROMISE}"


def doubt_promise(log: RunLog, outage: Outage) -> str | None:
    period, has_recovered, _ = _get_absence(outage)
    if period.sick_fault:
        return None
    if not log.expected.survives_minority_loss:
        return f"the adapter does not promise {PROMISE}; but the store has served with the same nodes out"
    is_proved = not has_recovered and outage.length_ns >= MIN_WAITED_SHARE * log.longest_wait_ns
    if log.recovery.declared_timeout_seconds or is_proved:
        return None
    return "the store may only be slow, and its adapter promises no shorter time"


def doubt_rejections(_log: RunLog, outage: Outage) -> str | None:
    if may_be_conflicts(outage.replies):
        return "the rejections may be conflicts; the adapter can mark those with RolledBack or CasMismatch"
    return None


def _get_absence(outage: Outage) -> Absence:
    assert outage.absence
    return outage.absence


def _has_passed_control(log: RunLog, period: MajorityPeriod) -> bool | None:
    return next((each.has_passed_control for each in list_outages(log) if each.fault == period.sick_fault), None)
