"""Finds the crashes of a run, in the nodes' exits and in their logs. `review/excuses.py` judges them.

A *crash* is an exit that Splitbrain did not ask for, or an error report in a log, of any process of a node. It lasts
from its first fatal line to the end of its process (`harness/nodes/crash_start.py`).
"""

from __future__ import annotations

import signal
from collections.abc import Iterator, Mapping, Sequence
from itertools import filterfalse
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.adapters.store_specific_checks import FailedAssertion
from splitbrain.harness.analysis.crash_signatures import name_crash, name_exit
from splitbrain.harness.diagnosis.lowered import SkippedCheck
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.crash_kinds import FAILED_ASSERTION, find_exit_signal
from splitbrain.harness.nodes.crash_start import JUST_BEFORE_NS, read_errors
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.nodes.crashes.log_scanner import LogError, scan_log
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind
from splitbrain.harness.nodes.crashes.runtimes import rust
from splitbrain.harness.nodes.error_lines import CRASH_LINE, TAIL_LINES, is_mild
from splitbrain.harness.nodes.log_times import LogTimeIndex
from splitbrain.harness.nodes.output import OutputSpan, find_lead_in, find_whole_line, quote_exit
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import NodeLogs, RecordedExit


class CrashFacts(msgspec.Struct, frozen=True, kw_only=True):
    node: str
    at_ns: int  # when it began
    kind: CrashKind
    message: str  # shortened, for display
    name: str = ""  # its signature, without the check
    line: str = ""  # that `message` quotes
    lead_in: str = ""  # the lines before the message that belong to the crash
    errors: tuple[str, ...] = ()  # those that were logged just before it; in a log, only those under a fault
    exit_signal: int | None = None
    process: int = 0  # see `NodeOutput.process`; 0 if unknown
    is_only_logged: bool = False
    is_worker: bool = False  # The node has outlived this process.
    has_served: bool = True  # It has accepted connections.
    is_starting: bool = False  # It has done so for a moment at most, and has answered no request.
    is_at_shutdown: bool = False
    fails_fast: bool = False
    # The faults that have made calls of this process fail or hang. Another name is the start of a Compose project.
    exposed_to: Sequence[str] = ()

    @property
    def is_plain(self) -> bool:
        return self.kind is CrashKind.DELIBERATE_EXIT or (self.is_worker and self.kind is CrashKind.ABORT)

    @property
    def is_panic(self) -> bool:
        return self.is_only_logged or bool(CRASH_LINE.search(self.message))

    @property
    def is_certain_bug(self) -> bool:
        """A language's own check, such as Python's `KeyError`, also fails for a wrong setting or during a teardown."""
        is_explicit_assertion = self.kind is CrashKind.ASSERTION and FAILED_ASSERTION.search(self.message)
        return self.kind is CrashKind.MEMORY_ERROR or bool(is_explicit_assertion)

    @property
    def is_killed(self) -> bool:
        return self.exit_signal == signal.SIGKILL


class Exit(NamedTuple):
    crash: Crash
    facts: CrashFacts
    assertion: FailedAssertion | None  # as the store's own checks have read it


class LoggedCrash(NamedTuple):
    span: OutputSpan
    error: LogError
    facts: CrashFacts


def read_exit(log: RunLog, recorded: RecordedExit) -> Exit:
    event, crash = recorded.event, read_crash(recorded.event.fields)
    fields, code = event.fields, event.fields.get("code")
    last_lines = _list_last_lines(fields)
    last_lines = [*filterfalse(is_mild, last_lines[:-1]), *last_lines[-1:]]
    assertion = get_store_specific_checks(log.plan.system).classify_exit(code, last_lines)
    fails_fast, at_start = fields.get("fails_fast", False), fields.get("at_start")
    # `crashed` is never set under `fails_fast`.
    has_served = fields.get("crashed", event.kind != EventKind.FAILED_OPENING) or (fails_fast and at_start is False)
    facts = CrashFacts(
        node=event.node,
        at_ns=recorded.began_ns,
        kind=CrashKind.ASSERTION if assertion else crash.kind,
        message=quote_exit(fields),
        name=name_exit(crash, code),
        line=find_whole_line(fields),
        lead_in=find_lead_in(fields),
        errors=tuple(line for stream in fields.get("output", ()) for line in stream.get("errors", ())),
        exit_signal=find_exit_signal(code),
        process=fields.get("process", 0),
        is_worker=event.kind == EventKind.WORKER_CRASHED,
        has_served=has_served,
        is_starting=(bool(at_start) or not has_served) and not fields.get("has_answered"),
        is_at_shutdown=event.kind == EventKind.CRASHED_AT_SHUTDOWN,
        fails_fast=fails_fast,
        exposed_to=fields.get("exposed_to", ()),
    )
    return Exit(crash, facts, assertion)


def _list_last_lines(fields: Mapping[str, Any]) -> list[str]:
    """A backtrace of Rust would displace the panic's message."""
    output = fields.get("output", ())
    if any("stack backtrace:" in stream["lines"] for stream in output):
        return rust.drop_backtraces(output[0]["lines"])[-TAIL_LINES:]
    return list(fields.get("last_lines", ()))


def check_logs(log: RunLog) -> list[LoggedCrash]:
    """Records in `log`, which must be the analysis' own copy, which logs could not be read."""
    logs, found = log.nodes.logs or NodeLogs({}, 0), list[LoggedCrash]()
    for node, span in ((node, span) for node, spans in logs.spans.items() for span in spans):
        try:
            found += _scan_span(log, logs, node, span)
        except OSError as error:
            if (
                skipped := SkippedCheck(Check.LOG, f"the log of {node} could not be read: {error}")
            ) not in log.skipped_checks:
                log.skipped_checks.append(skipped)
                log.add_infrastructure_error(skipped.reason)
    return found


def _scan_span(log: RunLog, logs: NodeLogs, node: str, span: OutputSpan) -> Iterator[LoggedCrash]:
    times: LogTimeIndex | None = None
    # The adapter's patterns, such as "FATAL", also match what a correct store says when it is stopped.
    for error in scan_log(span.path, span.start, span.end, () if span.is_shutdown else logs.error_patterns):
        times = times or LogTimeIndex(span.path.parent)
        written_ns = min(times.time_of_byte(span.path.name, error.offset) or logs.end_ns, logs.end_ns)
        recent_offset = max(span.start, times.size_before(span.path.name, written_ns - JUST_BEFORE_NS))
        facts = CrashFacts(
            node=node,
            at_ns=written_ns - log.times.start_ns,
            kind=error.crash.kind,
            message=error.crash.message,
            name=name_crash(error.crash),
            line=error.line,
            errors=tuple(read_errors(span.path, recent_offset, error.offset) if span.exposed_to else ()),
            process=span.process,
            is_only_logged=True,
            has_served=span.served,
            is_starting=not span.served,
            is_at_shutdown=span.is_shutdown,
            fails_fast=logs.fails_fast,
            exposed_to=span.exposed_to,
        )
        yield LoggedCrash(span, error, facts)
