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
from splitbrain.harness.analysis.crash_signatures import add_crash_details, name_crash, name_gist
from splitbrain.harness.analysis.excuses import EXCUSE_GRACE_NS, EXCUSES_WITHOUT_FAULT, CrashFacts, find_excuse
from splitbrain.harness.analysis.released_signatures import add_released_log_names
from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.crash_kinds import FAILED_ASSERTION
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.nodes.crashes.log_scanner import MAX_REPORT_BYTES, LogError, scan_log
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind, Source
from splitbrain.harness.nodes.crashes.released import find_logged_frame
from splitbrain.harness.nodes.error_lines import MAX_LINE_BYTES, NETWORK_ERROR, is_mild
from splitbrain.harness.nodes.log_times import LogTimeIndex
from splitbrain.harness.nodes.output import NodeOutput, OutputSpan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import NodeLogs
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.harness.util.units import SECOND

MAX_FINDINGS = 10
MAX_KEPT_ERRORS = 100
# The maximum number of errors to read from one section of a node's log, in case the node floods its log.
MAX_REPORTS_PER_SPAN = 1000
# In the condition of an assertion, `timeout` is a variable.
SOURCE_CODE = re.compile(
    r"(?<=Assertion )`[^`']*'|\w+ ?([=!<>]=|[<>]|&&) ?\w+"
    r"|(?!socket\.|[\w.]*(Exception|Error)\b)(!|->|\b[a-z]+[._(])[a-z][\w.]*"
)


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
        last_errors = {node: output.logged_errors() for node, output in outputs.items() if log.final.unresponsive_nodes}
    except OSError as error:
        log.add_infrastructure_error(f"the logs of the nodes could not be read: {error}")
    else:
        log.nodes.logs = NodeLogs(
            spans, now_ns, capabilities.log_errors, capabilities.log_ignore, capabilities.fails_fast, last_errors
        )


def list_errors_of_unresponsive_nodes(log: RunLog) -> list[tuple[str, str]]:
    """Returns each (node, error) that may explain why a node does not respond: no healthy node has logged it too."""
    if log.nodes.logs is None:
        return []
    unresponsive, errors = {node for _, node in log.final.unresponsive_nodes}, log.nodes.logs.last_errors
    harmless = {error_signature(error) for node in errors.keys() - unresponsive for error in errors[node]}
    nodes = sorted(unresponsive & errors.keys())
    return [(node, error) for node in nodes for error in errors[node] if error_signature(error) not in harmless]


def find_logged_errors(log: RunLog, reported_exits: Collection[Finding]) -> LogCheck:
    """Returns one finding for each distinct error in the nodes' logs, and the errors that have an excuse.

    An error is skipped if it is already reported as the reason for a node's exit.
    """
    if log.nodes.logs is None:
        return LogCheck([], [], [])
    errors: list[LoggedError] = []
    for node, spans in log.nodes.logs.spans.items():
        if any(finding.node == node and finding.check == Check.ASSERTION for finding in reported_exits):
            continue
        try:
            errors += _scan_node_log(log, log.nodes.logs, node, spans)
        except OSError as error:
            log.add_infrastructure_error(f"the log of {node} could not be read: {error}")
    errors += list(_list_asserting_exits(log, log.nodes.logs, errors))
    occurrences: dict[str, list[LoggedError]] = {}
    excused = []
    for logged in sorted(errors, key=lambda logged: logged.at_ns):
        if logged.excuse:
            excused.append(_make_excused_crash(logged, logged.excuse))
            continue
        occurrences.setdefault(name_crash(logged.error.crash), []).append(logged)
    exits = [
        (each.event.node, read_crash(each.event.fields))
        for each in log.nodes.recorded_exits
        if any((finding.node, finding.at_ns) == (each.event.node, each.at_ns) for finding in reported_exits)
    ]
    distinct = [same for same in occurrences.values() if not any(_is_same_crash(same[0], *each) for each in exits)]
    kept = [*(same[0] for same in distinct), *errors][:MAX_KEPT_ERRORS]
    ranges = [(each.file, each.error.offset - MAX_LINE_BYTES, each.error.offset + MAX_REPORT_BYTES) for each in kept]
    return LogCheck([_logged_error_finding(same) for same in distinct[:MAX_FINDINGS]], excused, ranges)


def _list_asserting_exits(log: RunLog, logs: NodeLogs, found: Collection[LoggedError]) -> Iterator[LoggedError]:
    """A start may fail, but not by an assertion. In some layouts, only the exit shows that it was more than logged."""
    for each in log.nodes.recorded_exits:
        node, crash = each.event.node, read_crash(each.event.fields)
        has_asserted = crash.source <= Source.FATAL_LINE and FAILED_ASSERTION.search(crash.message)
        is_harmless = NETWORK_ERROR.search(SOURCE_CODE.sub("", crash.message)) or is_mild(crash.message)
        if not has_asserted or is_harmless or each.excuse not in EXCUSES_WITHOUT_FAULT:
            continue
        if _is_ignored(LogError(0, crash), logs):
            continue
        if not any(
            logged.node == node and not logged.excuse and _is_same_crash(logged, node, crash) for logged in found
        ):
            yield LoggedError(each.at_ns, node, Path(), LogError(0, crash), None)


def _is_same_crash(logged: LoggedError, node: str, exit_crash: Crash) -> bool:
    """An exit may have a captured stack, which its message in the log lacks."""
    crash = logged.error.crash
    if name_crash(crash) == name_crash(exit_crash) or (logged.node == node and _announces_exit(logged.error)):
        return True
    is_quoted = logged.node == node and crash.message in exit_crash.message
    has_less = not crash.is_identified or exit_crash.site.startswith(f"{crash.site} from ")
    return (is_quoted and has_less) or (not crash.site and name_gist(crash) == name_gist(exit_crash))


def _announces_exit(error: LogError) -> bool:
    return error.pattern is not None and error.pattern.announces_exit


def _is_ignored(error: LogError, logs: NodeLogs) -> bool:
    texts = (error.crash.message, error.crash.location, find_logged_frame(error) or "")
    return any(re.search(pattern, text) for pattern in logs.ignore_patterns for text in texts)


def _make_excused_crash(logged: LoggedError, excuse: str) -> ExcusedCrash:
    crash, finding = logged.error.crash, _logged_error_finding([logged])
    signature = compute_finding_signature(finding)
    return ExcusedCrash(logged.node, logged.at_ns, crash.kind, signature, crash.message, excuse, stack=finding.stack)


def _scan_node_log(log: RunLog, logs: NodeLogs, node: str, spans: list[OutputSpan]) -> Iterator[LoggedError]:
    time_index: LogTimeIndex | None = None
    for span in spans:
        counts: Counter[str | None] = Counter()  # by excuse, so that a flood of excused errors hides no other
        for error in scan_log(span.path, span.start, span.end, logs.error_patterns):
            if _is_ignored(error, logs):
                continue
            time_index = time_index or LogTimeIndex(span.path.parent)
            written_ns = time_index.time_of_byte(span.path.name, error.offset) or logs.end_ns
            at_ns = min(written_ns, logs.end_ns) - log.times.start_ns
            crash = CrashFacts(
                node=node,
                at_ns=at_ns,
                kind=error.crash.kind,
                message=error.crash.message,
                is_reported_bug=error.crash.kind is not CrashKind.ABORT,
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
        and (logged.error.crash.message in crash.message or _announces_exit(logged.error))
        and (logged.excuse or (logged.error.pattern is None and crash.excuse not in EXCUSES_WITHOUT_FAULT))
        for crash in log.nodes.excused_crashes
    )


def _logged_error_finding(occurrences: list[LoggedError]) -> Finding:
    first = occurrences[0]
    when = f"at {first.at_ns / SECOND:.1f} s" if first.at_ns >= 0 else "before the load began"
    lines = [f"{first.node} logged an error {when}", f"`{mask_secrets(first.error.crash.message)}`"]
    if first.error.crash.site:
        lines.append(first.error.crash.site)
    if len(occurrences) > 1:
        nodes = ", ".join(sorted({logged.node for logged in occurrences}))
        lines.append(f"logged {len(occurrences):,} times in this run, by {nodes}")
    lines.append(f"its log: nodes/{first.node}/{first.file.name}")
    lines.append(
        f"if this error is harmless, add {suggest_ignore_pattern(first.error)!r} to `log_ignore` in the adapter"
    )
    evidence = "\n".join(lines)
    crash = first.error.crash
    finding = Finding(
        Outcome.VIOLATION, Check.LOG, name_crash(crash), node=first.node, evidence=evidence, at_ns=first.at_ns
    )
    return add_crash_details(add_released_log_names(finding, first.error), crash)


def suggest_ignore_pattern(error: LogError) -> str:
    """Returns a regular expression that the user can add to the adapter's `log_ignore` to suppress this error."""
    message = mask_secrets(error.crash.message)
    constant_parts = re.split(r"\S*[\d/]\S*", message)
    text = (
        (error.crash.location if error.crash.is_identified else "") or max(constant_parts, key=len).strip() or message
    )
    # Special characters are replaced with a wildcard, because that is easier to read than escaping them.
    return re.sub(r"[\\.^$*+?{}\[\]|()]", ".", text)
