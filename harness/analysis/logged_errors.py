"""Searches the nodes' output for panics, failed assertions and sanitizer reports, and turns them into findings.

An error is ignored if the adapter's `log_ignore` matches it. `excuses.py` judges all others.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.analysis.crash_signatures import add_crash_details, name_crash, name_gist
from splitbrain.harness.analysis.excuses import (
    DECLARED,
    EXCUSE_GRACE_NS,
    EXCUSES_WITHOUT_FAULT,
    CrashFacts,
    Judgment,
    Ruling,
    advise_on_unexplained_crash,
    judge_crash,
    replace_special_characters,
    suggest_pattern,
)
from splitbrain.harness.analysis.node_exits import JudgedExit, NodeExits
from splitbrain.harness.analysis.released_signatures import add_released_log_names
from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.crashes.locator import list_captured_frames
from splitbrain.harness.nodes.crashes.log_scanner import MAX_REPORT_BYTES, LogError, scan_log
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind
from splitbrain.harness.nodes.crashes.released import find_logged_frame
from splitbrain.harness.nodes.error_lines import MAX_LINE_BYTES
from splitbrain.harness.nodes.log_times import LogTimeIndex
from splitbrain.harness.nodes.output import STDERR, OutputSpan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import NodeLogs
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
    judgment: Judgment

    @property
    def is_violation(self) -> bool:
        return self.judgment.ruling is Ruling.VIOLATION


class LogCheck(NamedTuple):
    findings: list[Finding]
    excused: list[ExcusedCrash]
    error_ranges: list[tuple[Path, int, int]]  # the bytes that show these, which a shortened log must keep
    occurrences: list[Finding]  # of the violations among those findings, each in the order of time


def list_errors_of_unresponsive_nodes(log: RunLog) -> list[tuple[str, str]]:
    """Returns each (node, error) that may explain why a node does not respond: no healthy node has logged it too."""
    if log.nodes.logs is None:
        return []
    unresponsive, errors = {node for _, node in log.final.unresponsive_nodes}, log.nodes.logs.last_errors
    harmless = {error_signature(error) for node in errors.keys() - unresponsive for error in errors[node]}
    nodes = sorted(unresponsive & errors.keys())
    return [(node, error) for node in nodes for error in errors[node] if error_signature(error) not in harmless]


def find_logged_errors(exits: NodeExits, reported_exits: Collection[Finding]) -> LogCheck:
    """Returns one finding for each distinct error in the nodes' logs, and the errors that are explained.

    An error is skipped if it is already reported as the reason for a node's exit.
    """
    log = exits.log
    logs = log.nodes.logs or NodeLogs({}, 0)
    violations = [finding for finding in reported_exits if finding.is_violation]
    errors: list[LoggedError] = []
    for node, spans in logs.spans.items():
        if any(finding.node == node and finding.check == Check.ASSERTION for finding in violations):
            continue
        try:
            errors += _scan_node_log(exits, logs, node, spans)
        except OSError as error:
            log.add_infrastructure_error(f"the log of {node} could not be read: {error}")
    errors += list(_list_asserting_exits(exits, logs, errors))
    occurrences: dict[str, list[LoggedError]] = {}
    excused = []
    # Violations come first, since the first occurrence of an error decides its outcome.
    for logged in sorted(errors, key=lambda logged: (not logged.is_violation, logged.at_ns)):
        if excuse := logged.judgment.excuse:
            excused.append(_make_excused_crash(logged, excuse))
            continue
        occurrences.setdefault(name_crash(logged.error.crash), []).append(logged)
    distinct = [
        same
        for same in occurrences.values()
        if not _is_reported(exits, same[0], violations if same[0].is_violation else reported_exits)
    ]
    kept = [*(same[0] for same in distinct), *errors][:MAX_KEPT_ERRORS]
    ranges = [(each.file, each.error.offset - MAX_LINE_BYTES, each.error.offset + MAX_REPORT_BYTES) for each in kept]
    findings = [_logged_error_finding(same) for same in distinct[:MAX_FINDINGS]]
    repeats = [
        replace(finding, node=each.node, at_ns=each.at_ns)
        for finding, same in zip(findings, distinct, strict=False)
        for each in same
        if each.is_violation
    ]
    return LogCheck(findings, excused, ranges, repeats)


def _is_reported(exits: NodeExits, logged: LoggedError, findings: Collection[Finding]) -> bool:
    reported = {(finding.node, finding.at_ns) for finding in findings}
    return any(
        (each.node, each.at_ns) in reported
        and not each.facts.is_worker
        and _is_same_crash(logged, each.node, each.crash)
        for each in exits
    )


def _list_asserting_exits(exits: NodeExits, logs: NodeLogs, found: Collection[LoggedError]) -> Iterator[LoggedError]:
    """In some layouts, only the exit shows that an error was more than logged."""
    for each in exits:
        error = LogError(0, each.crash)
        if not each.is_reported_as_logged or _is_ignored(error, logs):
            continue
        if not any(
            logged.node == each.node and logged.is_violation and _is_same_crash(logged, each.node, each.crash)
            for logged in found
        ):
            yield LoggedError(each.at_ns, each.node, Path(STDERR), error, each.judgment)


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
    texts = (
        error.crash.message,
        error.crash.location,
        error.crash.as_in_1_2().location,
        find_logged_frame(error) or "",
    )
    return any(re.search(pattern, text) for pattern in logs.ignore_patterns for text in texts)


def _make_excused_crash(logged: LoggedError, excuse: str) -> ExcusedCrash:
    crash, finding = logged.error.crash, _logged_error_finding([logged])
    signature = compute_finding_signature(finding)
    return ExcusedCrash(logged.node, logged.at_ns, crash.kind, signature, crash.message, excuse, stack=finding.stack)


def _scan_node_log(exits: NodeExits, logs: NodeLogs, node: str, spans: list[OutputSpan]) -> Iterator[LoggedError]:
    time_index: LogTimeIndex | None = None
    for span in spans:
        counts: Counter[Judgment] = Counter()  # so that a flood of explained errors hides no other
        # The adapter's patterns, such as "FATAL", also match what a correct store says when it is stopped.
        for found in scan_log(span.path, span.start, span.end, () if span.is_shutdown else logs.error_patterns):
            if _is_ignored(found, logs):
                continue
            time_index = time_index or LogTimeIndex(span.path.parent)
            written_ns = time_index.time_of_byte(span.path.name, found.offset) or logs.end_ns
            at_ns = min(written_ns, logs.end_ns) - exits.log.times.start_ns
            error = _add_captured_site(found, node, at_ns, exits)
            if error is not found and _is_ignored(error, logs):
                continue
            crash = CrashFacts(
                node=node,
                at_ns=at_ns,
                kind=error.crash.kind,
                message=error.crash.message,
                name=name_crash(error.crash),
                name_in_1_2=name_crash(error.crash.as_in_1_2()),
                is_only_logged=True,
                has_served=span.served,
                is_starting=not span.served,
                is_at_shutdown=span.is_shutdown,
                fails_fast=logs.fails_fast,
                exposed_to=span.exposed_to,
            )
            logged = LoggedError(at_ns, node, span.path, error, judge_crash(exits.log, crash))
            counts[logged.judgment] += 1
            if counts[logged.judgment] <= MAX_REPORTS_PER_SPAN and not any(_is_part_of(each, logged) for each in exits):
                yield logged
            if counts[Judgment(Ruling.VIOLATION)] == MAX_REPORTS_PER_SPAN:
                break


def _add_captured_site(error: LogError, node: str, at_ns: int, exits: NodeExits) -> LogError:
    """The report of an exit gets the site of that exit, whose captured stack may say more."""
    for each in exits:
        delay_ns = each.fields.get("stack", {}).get("delay_seconds", 0) * SECOND
        is_same_moment = each.node == node and abs(each.at_ns - at_ns) < EXCUSE_GRACE_NS + delay_ns
        if (
            is_same_moment
            and each.crash.gist == error.crash.gist
            and each.crash.site
            and list_captured_frames(each.fields)
        ):
            former = error.crash.as_in_1_2().site
            return replace(
                error, crash=replace(error.crash, site=each.crash.site, stack=each.crash.stack, site_in_1_2=former)
            )
    return error


def _is_part_of(judged: JudgedExit, logged: LoggedError) -> bool:
    """Returns whether this is the report of an exit, which has more facts and so is judged in its place."""
    crash = logged.error.crash
    is_same_moment = judged.node == logged.node and abs(judged.at_ns - logged.at_ns) < EXCUSE_GRACE_NS
    # A pattern of `log_errors` may match any line of a crash report.
    is_doubtful_match = crash.kind is CrashKind.DECLARED_ERROR and not logged.is_violation
    is_report = is_doubtful_match or crash.message in judged.facts.message or _announces_exit(logged.error)
    if not (is_same_moment and is_report):
        return False
    if judged.is_violation:
        return not logged.is_violation
    if crash.kind is CrashKind.DECLARED_ERROR and logged.is_violation:
        return judged.judgment.excuse not in EXCUSES_WITHOUT_FAULT - {DECLARED}
    return not logged.is_violation or crash.kind in {CrashKind.ABORT, judged.facts.kind}


def _logged_error_finding(occurrences: list[LoggedError]) -> Finding:
    first = occurrences[0]
    when = f"at {first.at_ns / SECOND:.1f} s" if first.at_ns >= 0 else "before the load began"
    lines = [f"{first.node} logged an error {when}", f"`{mask_secrets(first.error.crash.message)}`"]
    lines += map(mask_secrets, first.error.crash.compared)
    if first.error.crash.site:
        lines.append(first.error.crash.site)
    if len(occurrences) > 1:
        nodes = ", ".join(sorted({logged.node for logged in occurrences}))
        lines.append(f"logged {len(occurrences):,} times in this run, by {nodes}")
    lines.append(f"its log: nodes/{first.node}/{first.file.name}")
    pattern = suggest_ignore_pattern(first.error)
    if first.is_violation:
        lines.append(f"if this error is harmless, add {pattern!r} to `log_ignore` in the adapter")
    else:
        lines += advise_on_unexplained_crash(first.judgment, pattern)
    crash, outcome = first.error.crash, Outcome.VIOLATION if first.is_violation else Outcome.INCONCLUSIVE
    finding = Finding(
        outcome, Check.LOG, name_crash(crash), node=first.node, evidence="\n".join(lines), at_ns=first.at_ns
    )
    return add_crash_details(add_released_log_names(finding, first.error), *(each.error.crash for each in occurrences))


def suggest_ignore_pattern(error: LogError) -> str:
    """Returns a regular expression that the user can add to the adapter's `log_ignore` to suppress this error."""
    if error.crash.is_identified:
        return replace_special_characters(error.crash.location)
    return suggest_pattern(mask_secrets(error.crash.message))
