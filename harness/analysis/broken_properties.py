"""Turns the properties that nodes have broken into violations, one for each name.

The store itself says that this must never happen. But stores also assert that their disk never fails, as NATS 2.15.1
does. So an `unreachable` is excused if its details quote the error with which a fault has failed the node's calls.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from splitbrain.harness.cluster import Fault
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.nodes.assertions.records import ASSERTIONS_FILE, Assertion
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import SECOND

MAX_FINDINGS = 20
MAX_QUOTED_DETAILS = 1000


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
    earlier = (step for step in log.faults.steps if step.at <= assertion.at_ns - log.times.start_ns)
    exposures = {step.fault for step in earlier if assertion.node in step.resolved.get("nodes", ())}
    for fault in log.schedule if assertion.is_unreachable else ():
        fault_type = FAULT_TYPES[fault.family]
        fails_calls = fault_type.fails_disks or fault_type.exhausts_memory or fault_type is COMPOUND
        if fault.id in exposures and fails_calls and fault_type.call_error.search(assertion.details):
            return fault
    return None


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
