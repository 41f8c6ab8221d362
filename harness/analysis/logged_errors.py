"""Searches the nodes' output for panics, failed assertions and sanitizer reports, and turns them into findings.

An error is ignored in these cases:

- The process was exposed to a fault under which a correct node may exit, such as a failed fsync.
- The node had a wrong clock, had been removed from the cluster, or had a corrupted file.
- The adapter's `log_ignore` matches the error.
- The node wrote the error while the cluster was being shut down.

A program may also abort on purpose, for example because it cannot start. Errors that look like this are ignored if the
process never accepted a connection, or if the store is designed to fail fast. The exit of the process is checked
separately, in `node_exits.py`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping

import msgspec

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.analysis.error_signature import compute_error_signatures, error_signature
from splitbrain.harness.analysis.failure_signature import find_rust_error_kind
from splitbrain.harness.analysis.fault_history import (
    is_exit_justified_by_fault,
)
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import NodeLogs, RunLog
from splitbrain.harness.nodes.log_scanner import LogError, scan_log
from splitbrain.harness.nodes.log_times import LogTimeIndex
from splitbrain.harness.nodes.output import NodeOutput, OutputSpan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.units import SECOND

MAX_FINDINGS = 10
# The maximum number of errors to read from one section of a node's log, in case the node floods its log.
MAX_REPORTS_PER_SPAN = 1000


class LoggedError(msgspec.Struct, frozen=True):
    """An error in a node's log that no injected fault explains."""

    at_ns: int
    node: str
    file: str
    error: LogError


def record_node_log_positions(
    log: RunLog, outputs: Mapping[str, NodeOutput], capabilities: AdapterCapabilities, now_ns: int
) -> None:
    """Records how much output each node has written so far.

    Call this before shutting down the cluster, so that errors logged during the shutdown are ignored.
    """
    try:
        spans = {node: output.unexcused_spans() for node, output in outputs.items()}
        last_errors = {node: output.logged_errors() for node, output in outputs.items() if log.unresponsive_nodes}
    except OSError as error:
        log.add_infrastructure_error(f"the logs of the nodes could not be read: {error}")
    else:
        log.node_logs = NodeLogs(
            spans, now_ns, capabilities.log_errors, capabilities.log_ignore, capabilities.fails_fast, last_errors
        )


def find_error_of_unresponsive_node(log: RunLog) -> tuple[str, str] | None:
    """Searches the logs of unresponsive nodes for an error that may explain why they do not respond.

    Returns the first (node, error), or None. An error is skipped as harmless if a healthy node has logged it too.
    """
    if log.node_logs is None:
        return None
    unresponsive, errors = {node for _, node in log.unresponsive_nodes}, log.node_logs.last_errors
    harmless = {error_signature(error) for node in errors.keys() - unresponsive for error in errors[node]}
    for node in sorted(unresponsive & errors.keys()):
        for error in errors[node]:
            if error_signature(error) not in harmless:
                return node, error
    return None


def find_logged_errors(log: RunLog, reported_exits: Collection[Finding]) -> list[Finding]:
    """Returns one finding for each distinct error in the nodes' logs.

    An error is skipped if it is already reported as the reason for a node's exit.
    """
    if log.node_logs is None:
        return []
    errors: list[LoggedError] = []
    for node, spans in log.node_logs.spans.items():
        if any(finding.node == node and finding.check == Check.ASSERTION for finding in reported_exits):
            continue
        try:
            errors += _scan_node_log(log, log.node_logs, node, spans)
        except OSError as error:
            log.add_infrastructure_error(f"the log of {node} could not be read: {error}")
    occurrences: dict[tuple[str, str], list[LoggedError]] = {}
    for logged in sorted(errors, key=lambda logged: logged.at_ns):
        signature = error_signature(logged.error.message, logged.error.frame)
        occurrences.setdefault((signature, find_rust_error_kind(signature, logged.error.message)), []).append(logged)
    for finding in reported_exits:
        occurrences.pop((finding.part, find_rust_error_kind(finding.part, finding.evidence)), None)
    return [_logged_error_finding(same_errors) for same_errors in list(occurrences.values())[:MAX_FINDINGS]]


def _scan_node_log(log: RunLog, logs: NodeLogs, node: str, spans: list[OutputSpan]) -> Iterator[LoggedError]:
    ignored = [re.compile(pattern) for pattern in logs.ignore_patterns]
    time_index: LogTimeIndex | None = None
    for span in spans:
        count = 0
        for error in scan_log(span.path, span.start, span.end, logs.error_patterns):
            if error.may_be_deliberate and (logs.fails_fast or not span.served):
                continue
            if any(pattern.search(error.message) or pattern.search(error.frame or "") for pattern in ignored):
                continue
            time_index = time_index or LogTimeIndex(span.path.parent)
            written_ns = time_index.time_of_byte(span.path.name, error.offset) or logs.end_ns
            at_ns = min(written_ns, logs.end_ns) - log.start_ns
            if is_exit_justified_by_fault(log, node, at_ns):
                continue
            yield LoggedError(at_ns, node, span.path.name, error)
            count += 1
            if count == MAX_REPORTS_PER_SPAN:
                break


def _logged_error_finding(occurrences: list[LoggedError]) -> Finding:
    first = occurrences[0]
    when = f"at {first.at_ns / SECOND:.1f} s" if first.at_ns >= 0 else "before the load began"
    lines = [f"{first.node} logged an error {when}", f"`{first.error.message}`"]
    if first.error.frame is not None:
        lines.append(f"in {first.error.frame}")
    if len(occurrences) > 1:
        nodes = ", ".join(sorted({logged.node for logged in occurrences}))
        lines.append(f"logged {len(occurrences):,} times in this run, by {nodes}")
    lines.append(f"its log: nodes/{first.node}/{first.file}")
    lines.append(
        f"if this error is harmless, add {suggest_ignore_pattern(first.error)!r} to `log_ignore` in the adapter"
    )
    evidence = "\n".join(lines)
    signature, earlier = compute_error_signatures(first.error.message, first.error.frame)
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
    constant_parts = re.split(r"\S*[\d/]\S*", error.message)
    text = error.frame or max(constant_parts, key=len).strip() or error.message
    # Special characters are replaced with a wildcard, because that is easier to read than escaping them.
    return re.sub(r"[\\.^$*+?{}\[\]|()]", ".", text)
