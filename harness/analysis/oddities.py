"""Describes what a store did that looks wrong, but that was too short or too rare to judge. These are caveats."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import pairwise

from splitbrain.harness.analysis.service import ServiceLog
from splitbrain.harness.analysis.slumps import MIN_FAILED_UPDATES, Share, SlumpDetector
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import find_write_fault_ids
from splitbrain.harness.faults.scheduling.triggers import is_final_restart
from splitbrain.harness.faults.storage.write_faults import LATER_WRITES_TIMEOUT_SECONDS
from splitbrain.harness.record.calm_periods import list_calm_periods
from splitbrain.harness.record.client_errors import list_most_frequent_errors
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import NEVER_NS, SECOND

MIN_SILENT_REQUESTS = 3  # A healthy node may let a request or two time out, as during an election.


def describe_oddities(log: RunLog, slumps: SlumpDetector) -> Iterator[str]:
    yield from _describe_failing_operations(log)
    yield from _describe_unjudged_slumps(log, slumps)
    yield from _describe_vain_wait(log, slumps.service)
    yield from _describe_unreadable_responses(log)
    yield from _describe_silence_after_write_errors(log, slumps.service)
    for step in log.faults.steps:
        if overdue := step.evidence.get("sigkill"):
            yield f"{overdue}, and was killed ({step.fault})"


def _describe_failing_operations(log: RunLog) -> Iterator[str]:
    """The final restart does not count as the last fault: it follows the load, and so would hide every failure."""
    heals = (step for step in log.faults.steps if step.phase == FaultPhase.HEALED)
    heal_ns = max((step.at for step in heals if not is_final_restart(log.fault_by_id(step.fault))), default=0)
    failures = Counter((op.workload, op.f) for op in log.operations.failed if op.at_ns > heal_ns)
    succeeded = {
        (workload, f) for at_ns, workload, f, type_ in log.operations.completions if type_ == "ok" and at_ns > heal_ns
    }
    for (workload, f), count in failures.items():
        if count >= MIN_FAILED_UPDATES and (workload, f) not in succeeded:
            yield f"{workload}: no {f} succeeded after the last fault, and {count} failed"


def _describe_unjudged_slumps(log: RunLog, slumps: SlumpDetector) -> Iterator[str]:
    """The final restart has its own checks, and breaks every connection."""
    restarts_ns = (step.at for step in log.faults.steps if is_final_restart(log.fault_by_id(step.fault)))
    end_ns = min(restarts_ns, default=NEVER_NS)
    for whole in slumps.list_open_slumps():
        slump = whole.replay(reply for reply in whole.replies if reply.completed_ns < end_ns)
        if not slump.replies:
            continue
        service, share = slump.service, Share.of(slump.replies)
        # The usual share may rest on too few requests for a slump to be beyond chance.
        if slump.goes_on or (slump.is_mixed and share.total - 2 * share.answered >= MIN_FAILED_UPDATES):
            yield (
                f"at the end of the load, {service.node or 'the store'} answered only {share.answered} of"
                f" {share.total} {service.operations}; earlier it had answered"
                f" {slump.seen.answered} of {slump.seen.total}"
            )
    for streak in slumps.list_stuck_keys():
        yield f"the last {len(streak.failures)} updates of key {streak.key} failed ({streak.workload})"


def _describe_vain_wait(log: RunLog, service: ServiceLog) -> Iterator[str]:
    """Requests that fail in the end, by a timeout or by the next fault, may have been lost, and so prove no hang."""
    if not service.long_failures or log.capabilities.is_deterministic:
        return
    waits = [
        (max(since_ns, failure.invoked_ns), min(until_ns, failure.completed_ns))
        for since_ns, until_ns in _iter_calm_times_between_answers(log, service)
        if until_ns - since_ns > log.max_outage_ns
        for failure in service.long_failures
    ]
    start_ns, end_ns = max(waits, key=lambda wait: wait[1] - wait[0], default=(0, 0))
    if end_ns - start_ns > log.max_outage_ns:
        yield (
            f"without a fault, no request was answered for at least {(end_ns - start_ns) / SECOND:.1f} s,"
            f" from {start_ns / SECOND:.1f} s on, while clients waited for requests that then failed; the store may"
            " have hung, and a shorter timeout lets them ask again"
        )


def _iter_calm_times_between_answers(log: RunLog, service: ServiceLog) -> Iterator[tuple[int, int]]:
    for _, end_ns, start_ns in list_calm_periods(log):
        answers = (each for each in service.select_between(start_ns, end_ns) if each.error is None)
        yield from pairwise([start_ns, *(min(each.completed_ns, end_ns) for each in answers), end_ns])


def _describe_unreadable_responses(log: RunLog) -> Iterator[str]:
    """A fault may cut a response short, so only the operations that ended in calm periods count."""
    raised = [op for op in log.operations.failed if op.adapter_error]
    periods = list_calm_periods(log) if raised else []
    calm = [op for op in raised if any(each.restart_ns <= op.at_ns <= each.end_ns for each in periods)]
    if error := next((each for each in list_most_frequent_errors(calm) if each.in_adapter), None):
        yield (
            f"the adapter could not read {format_count(error.count, 'response')} while no fault was in force,"
            f" and raised {error.message}"
        )


def _describe_silence_after_write_errors(log: RunLog, service: ServiceLog) -> Iterator[str]:
    """A write fault ends by killing its nodes, which would also end a deadlock.

    It reports its effect after waiting for later writes, when the disk works again. A node may refuse requests in that
    time, so only timeouts suggest a hang.
    """
    fault_ids = find_write_fault_ids(log.schedule)
    for step in log.faults.steps:
        if step.phase != FaultPhase.TOOK_EFFECT or step.fault not in fault_ids:
            continue
        since_ns = step.at - round(LATER_WRITES_TIMEOUT_SECONDS * SECOND)
        replies = [reply for reply in service.replies if since_ns <= reply.completed_ns <= step.at]
        for node in step.resolved.get("nodes", ()):
            own = [each for reply in replies for each in reply.attempts or [reply] if each.node == node]
            if len(own) >= MIN_SILENT_REQUESTS and all(each.is_timeout for each in own):
                yield f"{node} answered no request after a failed write, until {step.fault} killed it; it may have hung"
