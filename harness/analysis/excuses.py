"""Decides whether a crash has an excuse: a reason why a correct node may crash in that way.

A crash is an exit that Splitbrain did not ask for, or an error report in a log. docs/oracles.md has the table of
excuses. No excuse covers a member that is still down at the end, and every excused crash is recorded.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING, MEMBERS_UNCHANGED
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import makes_leader_sick
from splitbrain.harness.faults.storage.write_faults import is_write_fault
from splitbrain.harness.nodes.crashes.record import CrashKind, Source
from splitbrain.harness.record.fault_history import find_removed_nodes, is_clock_fault
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND

# For how long a fault still counts after its end. For example, resetting a clock is another jump.
EXCUSE_GRACE_NS = 2 * SECOND
WORD_ABOUT_TIME = re.compile(
    r"clock|skew|drift|systemtime|backward|expir|in the future|\b(time|timestamp|instant|ntp)\b(?![=.])"
    r"|^(?!.*\b(two|both|twice|still)\b)(?=.*\blease\b).*"
    r"(\blos[est]|renew|extend|keep.?alive|revoked|lapse|no longer|not found|timed? ?out|valid|stale|deadline|ended)",
    re.IGNORECASE,
)
WORD_ABOUT_STALL = re.compile(
    r"(?<![a-z])(stall|hung|hang|stuck|slow|took|too long|disk|f(data)?sync|i o\b|lease|fenc|semaphore)|(?-i:Stall)"
    r"|timed?.?out|dead(line|man)|elapsed|expired|latency|(sync|flush|write).*(exceed|within)|not respond|unresponsive"
    r"|watchdog|heartbeat|health|no progress|blocked|(?<!asleep - )deadlock|leader\w* lost|lost leader",
    re.IGNORECASE,
)
FAILS_FAST = "the store may exit by design (`fails_fast`)"
FAILED_START = "the node was still starting"
EXCUSES_WITHOUT_FAULT = frozenset({FAILS_FAST, FAILED_START})


class CrashFacts(msgspec.Struct, frozen=True, kw_only=True):
    node: str
    at_ns: int
    kind: CrashKind
    message: str
    source: Source = Source.CRASH_REPORT  # of the message
    is_reported_bug: bool  # The node's own output says that this is a bug, whether it exited or not.
    has_served: bool
    fails_fast: bool
    exposed_to: Sequence[str]  # the faults that have made calls of this process fail, such as fsync or mmap


def find_excuse(log: RunLog, crash: CrashFacts) -> str | None:
    # These two explain nearly every kind of crash, since some stores give up by an assertion or by SIGSEGV.
    if crash.node in find_corrupted_nodes(log, crash.at_ns):
        return "its files had been damaged"
    for name in crash.exposed_to:
        if excuse := _explain_by_exposure(log, name, crash):
            return excuse
    may_be_deliberate = crash.kind in {CrashKind.DELIBERATE_EXIT, CrashKind.ABORT}
    if may_be_deliberate and (excuse := _explain_deliberate_exit(log, crash)):
        return excuse
    if crash.is_reported_bug:
        return None
    if crash.fails_fast:
        return FAILS_FAST
    # A start may end in any exception, for example while its peers are down.
    if not crash.has_served and crash.kind is not CrashKind.MEMORY_ERROR:
        return FAILED_START
    return None


def _explain_by_exposure(log: RunLog, name: str, crash: CrashFacts) -> str | None:
    fault = next((fault for fault in log.schedule if fault.id == name), None)
    if fault is None:
        return FAILED_START  # of a Compose project
    if makes_leader_sick(fault):
        return f"its disk hung ({name})" if _may_come_from_watchdog(crash) else None
    if crash.kind is CrashKind.MEMORY_ERROR and is_write_fault(fault):
        return None  # A store may give up on a full disk, but this one has mishandled it.
    return f"a fault was set to fail its calls ({name})"


def _may_come_from_watchdog(crash: CrashFacts) -> bool:
    """No call fails on a hung disk, so a panic or an assertion about anything else is a bug in the failover."""
    if crash.kind is CrashKind.MEMORY_ERROR:
        return False
    has_given_reason = bool(crash.message) and crash.source < Source.LAST_ERROR
    if crash.kind is CrashKind.DELIBERATE_EXIT or (crash.kind is CrashKind.ABORT and not has_given_reason):
        return True
    return WORD_ABOUT_STALL.search(error_signature(crash.message)) is not None


def _explain_deliberate_exit(log: RunLog, crash: CrashFacts) -> str | None:
    # Go and Rust also assert by panicking, so a clock explains only an abort that speaks of time.
    words = error_signature(crash.message)
    may_be_about_time = crash.kind is CrashKind.DELIBERATE_EXIT or WORD_ABOUT_TIME.search(words)
    since_ns = crash.at_ns - round(EXCUSE_GRACE_NS * log.time_scale)
    refused_removals = {step.fault for step in log.faults.steps if step.evidence.get(MEMBERS_UNCHANGED)}
    for fault in log.schedule:
        if fault.id in refused_removals:
            continue
        steps = [step for step in log.faults.steps if step.fault == fault.id and step.at <= crash.at_ns]
        is_in_force = _is_in_force(steps, since_ns)
        if crash.node in find_removed_nodes(steps) or (is_in_force and _has_removed(fault, steps, crash.node)):
            return f"it was being removed from the cluster ({fault.id})"
        if is_in_force and may_be_about_time and is_clock_fault(fault):
            return f"a clock was wrong ({fault.id})"
    if may_be_about_time and any(
        step.after_ns <= crash.at_ns and step.at_ns > since_ns for step in log.machine.clock_steps
    ):
        return "the host's clock had stepped"
    return None


def _is_in_force(steps: Sequence[FaultProgress], since_ns: int) -> bool:
    if any(step.phase in FINAL_PHASES for step in steps):
        return any(step.phase == FaultPhase.HEALED and step.at > since_ns for step in steps)
    return bool(steps)


def _has_removed(fault: Fault, steps: Sequence[FaultProgress], node: str) -> bool:
    fields = (LEAVING, "nodes") if FAULT_TYPES[fault.family].changes_membership else (LEAVING,)
    return any(node in step.resolved.get(field, ()) for step in steps for field in fields)
