"""Turns the properties that nodes have broken into violations, one for each name.

The store itself says that this must never happen. But stores also assert that their disk never fails, as NATS 2.15.1
does. So an `unreachable` is excused if its details quote the error with which a fault has just failed its calls.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.cluster import FINAL_PHASES, Fault
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.nodes.assertions.records import ASSERTIONS_FILE, Assertion
from splitbrain.harness.nodes.error_lines import CONNECTION_ERROR
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import SECOND

MAX_FINDINGS = 20
MAX_QUOTED_DETAILS = 1000
MAX_DELAY_NS = 10 * SECOND  # from the end of a fault until a node notices its error; times `time_scale`


def check_properties(log: RunLog) -> list[Finding]:
    """Returns the earliest first, since it may have caused the others."""
    by_name: dict[str, list[Assertion]] = defaultdict(list)
    for assertion in sorted(log.nodes.broken_assertions, key=lambda each: each.at_ns):
        if not _find_excusing_fault(log, assertion):
            by_name[assertion.name].append(assertion)
    groups = list(by_name.values())
    findings = [_make_finding(same, log.times.start_ns) for same in groups[:MAX_FINDINGS]]
    if len(groups) > MAX_FINDINGS:
        # It is a failure of its own, or the marks of the others would hide these.
        evidence = f"the nodes broke more than {MAX_FINDINGS} properties\nnodes/*/{ASSERTIONS_FILE} lists them"
        findings.append(Finding(Outcome.VIOLATION, Check.PROPERTY, "more", evidence=evidence))
    return findings


def describe_excused_properties(log: RunLog) -> list[str]:
    faults = {each.name: fault for each in log.nodes.broken_assertions if (fault := _find_excusing_fault(log, each))}
    if not faults:
        return []
    names = join_with_and([f"'{name}'" for name in sorted(faults)[:MAX_FINDINGS]])
    causes = join_with_and(sorted({fault.id for fault in faults.values()}))
    return [f"not judged: {names}, asserted to be unreachable, since the details quote the error of {causes}"]


def _find_excusing_fault(log: RunLog, assertion: Assertion) -> Fault | None:
    if not assertion.is_unreachable or CONNECTION_ERROR.search(assertion.details):
        return None
    faults = (fault for fault in log.schedule if FAULT_TYPES[fault.family].call_error.search(assertion.details))
    return next((fault for fault in faults if _has_just_failed_calls(log, fault, assertion)), None)


def _has_just_failed_calls(log: RunLog, fault: Fault, assertion: Assertion) -> bool:
    at_ns, fault_type = assertion.at_ns - log.times.start_ns, FAULT_TYPES[fault.family]
    steps = [step for step in log.faults.steps if step.fault == fault.id]
    if not any(step.at <= at_ns and assertion.node in step.resolved.get("nodes", ()) for step in steps):
        return False
    if any(step.phase in FINAL_PHASES and at_ns > step.at + MAX_DELAY_NS * log.time_scale for step in steps):
        return False
    if fault_type is COMPOUND:
        return any((step.fault_id, step.effect) == (fault.id, Effect.DISK_ERROR) for step in list_logged_steps(log))
    return fault_type.fails_disks or fault_type.exhausts_memory


def _make_finding(same: Sequence[Assertion], start_ns: int) -> Finding:
    first = same[0]
    # With its quotes, a name such as `wal` or `leader` neither covers `wal/synced` nor passes for a role.
    rule = f"'{first.name}'"
    at_ns = first.at_ns - start_ns
    when = f"at {at_ns / SECOND:.1f} s" if start_ns and at_ns >= 0 else "before the load began"
    what = "it reached code that is asserted to be unreachable" if first.is_unreachable else "its condition was false"
    lines = [f"{first.node} broke the property {rule}", f"{what} {when}"]
    if first.location:
        lines.append(f"asserted at {first.location}")
    if len(first.details) > MAX_QUOTED_DETAILS:
        lines.append(f"details: {first.details[:MAX_QUOTED_DETAILS]}...")
    elif first.details:
        lines.append(f"details: {first.details}")
    if others := sorted({each.node for each in same} - {first.node}):
        lines.append(f"{join_with_and(others)} broke it too")
    lines.append(f"its assertions: nodes/{first.node}/{ASSERTIONS_FILE}")
    return Finding(Outcome.VIOLATION, Check.PROPERTY, rule, node=first.node, evidence="\n".join(lines), at_ns=at_ns)
