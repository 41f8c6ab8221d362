"""Finds the outages during faults that have left a majority up and fully connected (`majority_service.py`).

A pause of the updates is an *outage* if they have gone unserved for longer than the recovery timeout. The same goes for
the reads or the updates at one node of the majority. A collapse counts as an outage too.

| signature | what was not served |
|---|---|
| `liveness/outage/without-leader`, `without-follower`, `without-node` | updates |
| `liveness/outage/hung-disk`, `liveness/outage/deaf-leader` | updates, under a sick leader |
| `liveness/outage/reads` | the reads at one node, although updates succeeded |
| `liveness/outage/updates` | the updates at one node, although other nodes served some |
| `liveness/outage/collapse` | most updates, or most reads |
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.harness.analysis.collapses import Collapse
from splitbrain.harness.analysis.majorities import MajorityPeriod, list_absent_nodes
from splitbrain.harness.analysis.majority_service import UPDATES, MajorityService
from splitbrain.harness.analysis.obligations import Obligation, Stake, find_obligation
from splitbrain.harness.analysis.outages import Absence, Extent, Outage
from splitbrain.harness.analysis.pauses import Pause
from splitbrain.harness.analysis.service import Service
from splitbrain.harness.analysis.slumps import SlumpDetector, describe_most_frequent_error
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.calm_periods import list_calm_periods
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.units import NEVER_NS, SECOND

OUTAGE_RULE = "outage"
READS_PART = "reads"
UPDATES_PART = "updates"
COLLAPSE_PART = "collapse"


def find_open_obligation(log: RunLog, slumps: SlumpDetector) -> tuple[Obligation, int]:
    """Returns what the store owes at this moment of a run in progress, and from when its time counts."""
    slumps.take_batch()
    served = MajorityService(log, slumps.service)
    period = next((each for each in served.periods if each.end_ns == NEVER_NS), None)
    if period is None:
        calm = next((each for each in list_calm_periods(log) if each.end_ns == NEVER_NS), None)
        return (Obligation(Stake.RECOVERY), calm.restart_ns) if calm else (Obligation(Stake.NOT_JUDGED), 0)
    services = (UPDATES, *served.list_node_services(period, is_read=True))
    failures = [reply for each in services for reply in served.find_longest_pause(period, each).failures]
    was_served = served.has_served_without(period, failures) or any(
        served.has_served_keys_without(period, served.find_longest_pause(period, each).failures)
        for each in served.list_node_services(period, is_read=False)
    )
    return find_obligation(log, period, was_served=was_served), period.start_ns


def check_majorities(log: RunLog, served: MajorityService) -> Iterator[Outage]:
    for period in served.periods:
        if period.end_ns - period.start_ns > log.max_outage_ns:
            yield from _check_period(log, served, period)


def _check_period(log: RunLog, served: MajorityService, period: MajorityPeriod) -> Iterator[Outage]:
    """Leaves out what is only a part of an outage that it has found."""
    updates = served.find_longest_unserved(period)
    if updates.unserved_ns > log.max_outage_ns:
        yield _make_outage(log, served, period, updates)
        return
    unread_nodes = set()
    for service, reads in _iter_node_outages(log, served, period, is_read=True):
        # A check sends its first update only once the reads have been failing for a while.
        if updates.unserved_ns and not served.has_served_updates(period, *reads.unserved):
            yield _make_outage(log, served, period, reads)
            return
        unread_nodes.add(service.node)
        yield _make_outage(log, served, period, reads, service)
    if period.sick_fault:  # It ends with the first update.
        return
    if collapse := served.find_collapse(period, is_read=False):
        yield _make_collapse(log, served, period, collapse)
        return
    if not unread_nodes and (collapse := served.find_collapse(period, is_read=True)):
        yield _make_collapse(log, served, period, collapse)
    for service, pause in _iter_node_outages(log, served, period, is_read=False):
        is_alone = service.node not in unread_nodes and served.has_served_updates(period, *pause.unserved)
        if is_alone and served.is_beyond_chance(period, pause, service.node):
            yield _make_outage(log, served, period, pause, service)


def _iter_node_outages(
    log: RunLog, served: MajorityService, period: MajorityPeriod, *, is_read: bool
) -> Iterator[tuple[Service, Pause]]:
    for service in served.list_node_services(period, is_read=is_read):
        if (pause := served.find_longest_unserved(period, service)).unserved_ns > log.max_outage_ns:
            yield service, pause


def _make_outage(
    log: RunLog, served: MajorityService, period: MajorityPeriod, pause: Pause, service: Service = UPDATES
) -> Outage:
    absent, node, (start_ns, end_ns) = list_absent_nodes(log, period), service.node, pause.unserved
    first_out, condition = next(iter(absent)), period.describe()
    part = f"without-{next(name for name in ('leader', 'follower', 'node') if name in absent.values())}"
    if period.sick_fault:
        part, condition = period.sick_fault.kind, COMPOUND_FAULTS[period.sick_fault.kind].sickness.format(first_out)
    subject, requests = "no update succeeded", [*pause.failures, *pause.held]
    was_served = served.has_served_without(period, requests)
    if service.is_read:
        part, subject = READS_PART, f"{node} served no read"
    elif node:
        part, subject = UPDATES_PART, f"{node} served no update"
        was_served = served.has_served_keys_without(period, requests)
    headline = f"{subject} for {pause.unserved_ns / SECOND:.0f} s while {condition}"
    finding = Finding(
        Outcome.VIOLATION,
        Check.LIVENESS,
        OUTAGE_RULE,
        part,
        node=node or (first_out if period.sick_fault else ""),
        evidence=_describe(log, period, headline, pause.describe_requests()),
        at_ns=end_ns,
    )
    return Outage(
        finding,
        Extent.READS if service.is_read else Extent.UPDATES,
        start_ns,
        end_ns,
        start_ns,
        log.max_outage_ns,
        has_ended=True,
        nodes=(node,) if node else (),
        replies=pause.failures,
        absence=Absence(period, pause.has_ended, find_obligation(log, period, was_served=was_served)),
    )


def _make_collapse(log: RunLog, served: MajorityService, period: MajorityPeriod, collapse: Collapse) -> Outage:
    start_ns, end_ns, failures = collapse.start_ns, collapse.end_ns, collapse.failures
    requests = "reads" if failures[0].kind.is_read else "updates"
    headline = f"{requests} all but stopped for {(end_ns - start_ns) / SECOND:.0f} s while {period.describe()}"
    shares = (
        f"the majority served them {collapse.share.fraction:.0%} of the time,"
        f" and {collapse.usual.fraction:.0%} without faults"
    )
    finding = Finding(
        Outcome.VIOLATION,
        Check.LIVENESS,
        OUTAGE_RULE,
        COLLAPSE_PART,
        evidence=_describe(log, period, headline, shares, describe_most_frequent_error(failures)),
        at_ns=end_ns,
        window_ns=(start_ns, end_ns),
    )
    was_served = served.has_served_keys_without(period, failures)
    return Outage(
        finding,
        Extent.SERVICE,
        start_ns,
        end_ns,
        start_ns,
        log.max_outage_ns,
        has_ended=True,
        replies=collapse.replies,
        absence=Absence(period, collapse.has_ended, find_obligation(log, period, was_served=was_served)),
    )


def _describe(log: RunLog, period: MajorityPeriod, headline: str, *details: str) -> str:
    lines = [
        headline,
        f"{', '.join(sorted(period.majority))} were up and connected",
        f"the recovery timeout is {log.max_outage_ns / SECOND:.3g} s",
        *details,
        ADVICE_RECOVERY_TIMEOUT,
    ]
    return "\n".join(lines)
