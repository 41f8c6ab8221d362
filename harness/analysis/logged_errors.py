"""Searches the nodes' output for panics, failed assertions and sanitizer reports, and turns them into findings.

An error is ignored if the adapter's `log_ignore` matches it, or if the node wrote it while the cluster was being shut
down. `excuses.py` judges all others. The exit of a process is checked separately, in `node_exits.py`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.analysis.excused_crashes import ExcusedCrash
from splitbrain.harness.analysis.excuses import EXCUSE_GRACE_NS, EXCUSES_WITHOUT_FAULT, Crash, find_excuse
from splitbrain.harness.analysis.run_log import NodeLogs, RunLog
from splitbrain.harness.diagnosis.error_signature import compute_error_signatures, error_signature
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, find_rust_error_kind
from splitbrain.harness.nodes.crash_kinds import classify_logged_error
from splitbrain.harness.nodes.log_patterns import JVM_CRASH_HEADING, REDIS_REPORT
from splitbrain.harness.nodes.log_scanner import MAX_LINE_BYTES, MAX_REPORT_BYTES, LogError, scan_log
from splitbrain.harness.nodes.log_times import LogTimeIndex
from splitbrain.harness.nodes.output import NodeOutput, OutputSpan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.harness.util.units import SECOND

MAX_FINDINGS = 10
MAX_KEPT_ERRORS = 100
# The maximum number of errors to read from one section of a node's log, in case the node floods its log.
MAX_REPORTS_PER_SPAN = 1000


class LoggedError(msgspec.Struct, frozen=True):
    at_ns: int
    node: str
    file: Path
    error: LogError
    excuse: str | None


class LogCheck(NamedTuple):
    findings: list[Finding]
    excused: list[ExcusedCrash]
    error_ranges: list[tuple[Path, int, int]]  # the bytes that show these, which a shortened log must keep


def record_node_log_positions(
    log: RunLog, outputs: Mapping[str, NodeOutput], capabilities: AdapterCapabilities, now_ns: int
) -> None:
    """Records how much output each node has written so far.

    Call this before shutting down the cluster, so that errors logged during the shutdown are ignored.
    """
    try:
        spans = {node: output.list_spans() for node, output in outputs.items()}
        last_errors = {node: output.logged_errors() for node, output in outputs.items() if log.unresponsive_nodes}
    except OSError as error:
        log.add_infrastructure_error(f"the logs of the nodes could not be read: {error}")
    else:
        log.node_logs = NodeLogs(
            spans, now_ns, capabilities.log_errors, capabilities.log_ignore, capabilities.fails_fast, last_errors
        )


def list_errors_of_unresponsive_nodes(log: RunLog) -> list[tuple[str, str]]:
    """Returns each (node, error) that may explain why a node does not respond: no healthy node has logged it too."""
    if log.node_logs is None:
        return []
    unresponsive, errors = {node for _, node in log.unresponsive_nodes}, log.node_logs.last_errors
    harmless = {error_signature(error) for node in errors.keys() - unresponsive for error in errors[node]}
    nodes = sorted(unresponsive & errors.keys())
    return [(node, error) for node in nodes for error in errors[node] if error_signature(error) not in harmless]


def find_logged_errors(log: RunLog, reported_exits: Collection[Finding]) -> LogCheck:
    """Returns one finding for each distinct error in the nodes' logs, and the errors that have an excuse.

    An error is skipped if it is already reported as the reason for a node's exit.
    """
    if log.node_logs is None:
        return LogCheck([], [], [])
    errors: list[LoggedError] = []
    for node, spans in log.node_logs.spans.items():
        if any(finding.node == node and finding.check == Check.ASSERTION for finding in reported_exits):
            continue
        try:
            errors += _scan_node_log(log, log.node_logs, node, spans)
        except OSError as error:
            log.add_infrastructure_error(f"the log of {node} could not be read: {error}")
    occurrences: dict[tuple[str, str], list[LoggedError]] = {}
    excused = []
    for logged in sorted(errors, key=lambda logged: logged.at_ns):
        if logged.excuse:
            excused.append(_make_excused_crash(logged, logged.excuse))
            continue
        signature = error_signature(logged.error.message, logged.error.frame)
        occurrences.setdefault((signature, find_rust_error_kind(signature, logged.error.message)), []).append(logged)
    distinct = [same for same in occurrences.values() if not _is_reported(same[0].error, reported_exits)]
    kept = [*(same[0] for same in distinct), *errors][:MAX_KEPT_ERRORS]
    ranges = [(each.file, each.error.offset - MAX_LINE_BYTES, each.error.offset + MAX_REPORT_BYTES) for each in kept]
    return LogCheck([_logged_error_finding(same) for same in distinct[:MAX_FINDINGS]], excused, ranges)


def _is_reported(error: LogError, exits: Collection[Finding]) -> bool:
    """Returns whether the error names one of the exits. A finding may also quote other errors, which still count."""
    signature = error_signature(error.message, error.frame)
    error_kind = find_rust_error_kind(signature, error.message)
    for finding in exits:
        name = re.sub(r"^signal \d+/?", "", finding.part)
        if not name and not error.frame and error.message in finding.evidence:
            return True
        if error.message.startswith(JVM_CRASH_HEADING) and name.startswith("SIG"):
            return True
        is_same_kind = error_kind == find_rust_error_kind(name, finding.evidence)
        if is_same_kind and signature in {name.replace("/", " "), *name.split("/")}:
            return True
    return False


def _make_excused_crash(logged: LoggedError, excuse: str) -> ExcusedCrash:
    kind, signature = classify_logged_error(logged.error), compute_finding_signature(_logged_error_finding([logged]))
    return ExcusedCrash(logged.node, logged.at_ns, kind, signature, logged.error.message, excuse)


def _scan_node_log(log: RunLog, logs: NodeLogs, node: str, spans: list[OutputSpan]) -> Iterator[LoggedError]:
    ignored = [re.compile(pattern) for pattern in logs.ignore_patterns]
    time_index: LogTimeIndex | None = None
    for span in spans:
        counts: Counter[str | None] = Counter()  # by excuse, so that a flood of excused errors hides no other
        for error in scan_log(span.path, span.start, span.end, logs.error_patterns):
            if any(pattern.search(error.message) or pattern.search(error.frame or "") for pattern in ignored):
                continue
            time_index = time_index or LogTimeIndex(span.path.parent)
            written_ns = time_index.time_of_byte(span.path.name, error.offset) or logs.end_ns
            at_ns = min(written_ns, logs.end_ns) - log.start_ns
            crash = Crash(
                node=node,
                at_ns=at_ns,
                kind=classify_logged_error(error),
                message=error.message,
                is_reported_bug=not error.may_be_deliberate,
                has_served=span.served,
                fails_fast=logs.fails_fast,
                exposed_to=span.exposed_to,
            )
            logged = LoggedError(at_ns, node, span.path, error, find_excuse(log, crash))
            counts[logged.excuse] += 1
            if counts[logged.excuse] <= MAX_REPORTS_PER_SPAN and not _is_part_of_excused_exit(log, logged):
                yield logged
            if counts[None] == MAX_REPORTS_PER_SPAN:
                break


def _is_part_of_excused_exit(log: RunLog, logged: LoggedError) -> bool:
    """Also true if `log_errors` matches the message of an exit that a fault explains, such as "FATAL: removed"."""
    return any(
        crash.node == logged.node
        and abs(crash.at_ns - logged.at_ns) < EXCUSE_GRACE_NS
        and logged.error.message in crash.message
        and (logged.excuse or (logged.error.is_declared and crash.excuse not in EXCUSES_WITHOUT_FAULT))
        for crash in log.excused_crashes
    )


def _logged_error_finding(occurrences: list[LoggedError]) -> Finding:
    first = occurrences[0]
    when = f"at {first.at_ns / SECOND:.1f} s" if first.at_ns >= 0 else "before the load began"
    lines = [f"{first.node} logged an error {when}", f"`{mask_secrets(first.error.message)}`"]
    if first.error.frame is not None:
        lines.append(f"in {first.error.frame}")
    if len(occurrences) > 1:
        nodes = ", ".join(sorted({logged.node for logged in occurrences}))
        lines.append(f"logged {len(occurrences):,} times in this run, by {nodes}")
    lines.append(f"its log: nodes/{first.node}/{first.file.name}")
    lines.append(
        f"if this error is harmless, add {suggest_ignore_pattern(first.error)!r} to `log_ignore` in the adapter"
    )
    evidence = "\n".join(lines)
    signature, earlier = compute_error_signatures(first.error.message, first.error.frame)
    if first.error.frame and REDIS_REPORT.match(first.error.message):  # Release 1.0 found no frame there.
        earlier = error_signature(first.error.message)
    return Finding(
        Outcome.VIOLATION,
        Check.LOG,
        signature,
        node=first.node,
        evidence=evidence,
        at_ns=first.at_ns,
        earlier_error=earlier,
    )


def suggest_ignore_pattern(error: LogError) -> str:
    """Returns a regular expression that the user can add to the adapter's `log_ignore` to suppress this error."""
    message = mask_secrets(error.message)
    constant_parts = re.split(r"\S*[\d/]\S*", message)
    text = error.frame or max(constant_parts, key=len).strip() or message
    # Special characters are replaced with a wildcard, because that is easier to read than escaping them.
    return re.sub(r"[\\.^$*+?{}\[\]|()]", ".", text)
