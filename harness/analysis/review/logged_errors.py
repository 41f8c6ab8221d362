"""Turns the errors in the nodes' logs into findings: one for each distinct error that is no part of an exit."""

from __future__ import annotations

import re
from bisect import bisect
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.analysis.aliases import add_log_aliases
from splitbrain.harness.analysis.crash_signatures import add_crash_details, name_crash, name_gist
from splitbrain.harness.analysis.crashes import CrashFacts, LoggedCrash
from splitbrain.harness.analysis.review.excuses import (
    DECLARED,
    EXCUSE_GRACE_NS,
    EXCUSES_WITHOUT_FAULT,
    Judgment,
    Ruling,
    advise_on_unexplained_crash,
    judge_crash,
    replace_special_characters,
    suggest_pattern,
)
from splitbrain.harness.analysis.review.node_exits import JudgedExit, NodeExits
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.lowered import Level, Lowered
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.crashes.locator import list_captured_frames
from splitbrain.harness.nodes.crashes.log_scanner import MAX_REPORT_BYTES, LogError
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind
from splitbrain.harness.nodes.error_lines import MAX_LINE_BYTES
from splitbrain.harness.nodes.output import STDERR
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.subjects import NodeLogs
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.harness.util.units import SECOND

MAX_FINDINGS = 10
MAX_KEPT_ERRORS = 100


class LoggedError(msgspec.Struct, frozen=True):
    at_ns: int
    node: str
    file: Path
    error: LogError
    judgment: Judgment

    @property
    def is_violation(self) -> bool:
        return self.judgment.ruling is Ruling.VIOLATION


class LogReview(NamedTuple):
    findings: list[Finding]
    excused: list[ExcusedCrash]
    lowered: list[Lowered]
    error_ranges: list[tuple[Path, int, int]]  # the bytes that show these, which a shortened log must keep
    occurrences: list[Finding]  # of the violations among those findings, each in the order of time


def review_logged_errors(
    exits: NodeExits, found: Sequence[LoggedCrash], reported_exits: Collection[Finding]
) -> LogReview:
    logs = exits.log.nodes.logs or NodeLogs({}, 0)
    violations = [finding for finding in reported_exits if finding.is_violation]
    errors = list(_judge_logged_crashes(exits, logs, found))
    errors += list(_list_asserting_exits(exits, logs, errors))
    occurrences: dict[str, list[LoggedError]] = {}
    excused = []
    # Violations come first, since the first occurrence of an error decides its outcome.
    for logged in sorted(errors, key=lambda logged: (not logged.is_violation, logged.at_ns)):
        if excuse := logged.judgment.excuse:
            excused.append(_make_excused_crash(exits.log.plan, logged, excuse))
            continue
        occurrences.setdefault(name_crash(logged.error.crash), []).append(logged)
    distinct = [
        same
        for same in occurrences.values()
        if not _is_reported(exits, same[0], violations if same[0].is_violation else reported_exits)
    ]
    kept = [*(same[0] for same in distinct), *errors][:MAX_KEPT_ERRORS]
    ranges = [(each.file, each.error.offset - MAX_LINE_BYTES, each.error.offset + MAX_REPORT_BYTES) for each in kept]
    findings = [_logged_error_finding(exits.log.plan, same) for same in distinct[:MAX_FINDINGS]]
    repeats = [
        replace(finding, node=each.node, at_ns=each.at_ns)
        for finding, same in zip(findings, distinct, strict=False)
        for each in same
        if each.is_violation
    ]
    lowered = [
        Lowered.of(finding, Level.UNEXPLAINED, same[0].judgment.rule, same[0].judgment.reason)
        for finding, same in zip(findings, distinct, strict=False)
        if finding.is_unexplained
    ]
    if rest := [_logged_error_finding(exits.log.plan, same) for same in distinct[MAX_FINDINGS:MAX_KEPT_ERRORS]]:
        # It is a failure of its own, or the marks of the others would hide these.
        text = f"the nodes logged {len(distinct) - MAX_FINDINGS} more different errors; `show` lists the first ones"
        findings.append(Finding(rest[0].outcome, Check.LOG, "more errors", evidence=text))
        evidence = f"a run reports only {MAX_FINDINGS} different errors"
        lowered += (Lowered.of(each, Level.PART, "too-many", evidence, findings[-1]) for each in rest)
    return LogReview(findings, excused, lowered, ranges, repeats)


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
    crash = error.crash
    texts = crash.message, crash.location, f"{crash.message}\n{crash.location}"
    return any(re.search(pattern, text) for pattern in logs.ignore_patterns for text in texts)


def _make_excused_crash(plan: Plan, logged: LoggedError, excuse: str) -> ExcusedCrash:
    crash, finding = logged.error.crash, _logged_error_finding(plan, [logged])
    signature = compute_finding_signature(finding)
    return ExcusedCrash(
        logged.node,
        logged.at_ns,
        crash.kind,
        signature,
        crash.message,
        excuse,
        stack=finding.stack,
        rule=logged.judgment.rule,
    )


def _judge_logged_crashes(exits: NodeExits, logs: NodeLogs, found: Sequence[LoggedCrash]) -> Iterator[LoggedError]:
    """Leaves out the further lines of a crash, and what the adapter's `log_ignore` matches."""
    reports_ns: dict[tuple[str, int], list[int]] = defaultdict(list)  # by node and process
    for each in sorted((each.facts for each in found if each.error.pattern), key=lambda each: each.at_ns):
        reports_ns[each.node, each.process].append(each.at_ns)
    for span, scanned, facts in found:
        if _is_ignored(scanned, logs) or _is_ignored(error := _add_captured_site(scanned, facts, exits), logs):
            continue
        judgment = judge_crash(exits.log, replace(facts, name=name_crash(error.crash)))
        logged = LoggedError(facts.at_ns, facts.node, span.path, error, judgment)
        own_exits = [each for each in exits if _is_in_crash(facts, each.facts, each.at_ns)]
        if error.is_plain_assertion:
            own_ns = reports_ns[facts.node, facts.process]
            is_in_report = bisect(own_ns, facts.at_ns - EXCUSE_GRACE_NS) < bisect(own_ns, facts.at_ns + EXCUSE_GRACE_NS)
            is_part = is_in_report or any(not _would_hide(each, logged) for each in own_exits)
        else:
            is_part = any(_is_part_of(each, logged) for each in own_exits)
        if not is_part:
            yield logged


def _would_hide(judged: JudgedExit, logged: LoggedError) -> bool:
    """Returns whether an excused exit is about something else than an assertion that failed just before it."""
    crash = logged.error.crash
    is_excused = judged.judgment.excuse and judged.judgment.rule != DECLARED and not logged.judgment.excuse
    return bool(is_excused) and crash.kind is CrashKind.ASSERTION and crash.message not in judged.facts.message


def _is_in_crash(line: CrashFacts, crash: CrashFacts, end_ns: int) -> bool:
    """Returns whether a line was logged between the beginning of a crash and the end of its process."""
    is_known = line.process and crash.process
    if line.node != crash.node or (is_known and line.process != crash.process):
        return False
    if is_known and not crash.is_worker:
        return line.at_ns > crash.at_ns - EXCUSE_GRACE_NS or line.message in crash.message
    return crash.at_ns - EXCUSE_GRACE_NS < line.at_ns < end_ns + EXCUSE_GRACE_NS


def _add_captured_site(error: LogError, facts: CrashFacts, exits: NodeExits) -> LogError:
    """The report of an exit gets the site of that exit, whose captured stack may say more."""
    for each in exits:
        delay_ns = round(each.fields.get("stack", {}).get("delay_seconds", 0) * SECOND)
        is_same_moment = _is_in_crash(facts, replace(each.facts, at_ns=each.facts.at_ns - delay_ns), each.at_ns)
        if (
            is_same_moment
            and each.crash.gist == error.crash.gist
            and each.crash.site
            and list_captured_frames(each.fields)
        ):
            return replace(error, crash=replace(error.crash, site=each.crash.site, stack=each.crash.stack))
    return error


def _is_part_of(judged: JudgedExit, logged: LoggedError) -> bool:
    """Returns whether this is the report of an exit, which has more facts and so is judged in its place."""
    crash = logged.error.crash
    # A pattern of `log_errors` may match any line of a crash report.
    is_doubtful_match = crash.kind is CrashKind.DECLARED_ERROR and not logged.is_violation
    is_report = is_doubtful_match or crash.message in judged.facts.message or _announces_exit(logged.error)
    if not is_report:
        return False
    if judged.is_violation:
        return not logged.is_violation
    if crash.kind is CrashKind.DECLARED_ERROR and logged.is_violation:
        return judged.judgment.rule not in EXCUSES_WITHOUT_FAULT - {DECLARED}
    return not logged.is_violation or crash.kind in {CrashKind.ABORT, judged.facts.kind}


def _logged_error_finding(plan: Plan, occurrences: list[LoggedError]) -> Finding:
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
    return add_crash_details(add_log_aliases(plan, finding, first.error), *(each.error.crash for each in occurrences))


def suggest_ignore_pattern(error: LogError) -> str:
    """Returns a regular expression that the user can add to the adapter's `log_ignore` to suppress this error."""
    message = suggest_pattern(mask_secrets(error.crash.message))
    return rf"{message}.*\s{replace_special_characters(error.crash.location)}" if error.crash.is_identified else message
