"""Explains the outcome of a run in a headline and a few sentences, for pages and for the terminal."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from splitbrain.harness.diagnosis.findings import Finding, sort_root_causes_first
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.counterexample import is_user_invariant_violation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.findings import format_finding_as_headline, format_finding_as_line
from splitbrain.harness.reports.text.sentences import capitalize_sentence, iter_split_points

OUTCOME_LABELS: dict[str, str] = {
    Outcome.PASS: "Pass",
    Outcome.VIOLATION: "Violation",
    Outcome.INCONCLUSIVE: "Inconclusive",
    Outcome.INFRASTRUCTURE: "Infrastructure error",
}
MAX_HEADLINE_LENGTH = 160
MIN_SPLIT_HEADLINE_LENGTH = MAX_HEADLINE_LENGTH // 3
# The checker explains a transaction anomaly as "Not <isolation level>...", a newline, and "<anomaly>: <example>".
TRANSACTION_EXPLANATION = re.compile(r"(?P<level>Not [^\n]+)\n[\w-]+: (?P<example>[^\n]+)(?P<rest>.*)", re.DOTALL)


def get_recorded_run_outcome(run: RunFiles) -> Outcome:
    """Returns the outcome that run.json records.

    A run that was never analyzed has proved nothing, so its outcome is "inconclusive".
    """
    return run.stored.outcome or Outcome.INCONCLUSIVE


def explain_outcome(run: RunFiles) -> list[str]:
    """Returns the sentences that explain a run's outcome.

    They describe the root cause, such as a broken invariant, and then the anomaly that the clients observed. Reports
    use the first sentence as their headline.
    """
    if not run.findings:
        return _split_into_sentences(f"the run stopped in the phase {run.stored.phase!r}, before it was evaluated")
    root_cause = _explain_root_cause(run.findings, run.nodes)
    checker_explanation = (run.invalid_verdict or {}).get("explanation")
    if not checker_explanation or not _list_history_findings(run):
        return root_cause
    if is_user_invariant_violation(run):
        anomaly = _format_whole_lines(str(checker_explanation).split("\n"))
    else:
        anomaly = _split_into_sentences(str(checker_explanation))
    if root_cause == anomaly:
        return anomaly
    return [*root_cause, *anomaly]


def format_root_cause(findings: Sequence[Finding]) -> str:
    """Returns the headline of the most important finding."""
    return format_finding_as_headline(sort_root_causes_first(findings)[0])


def format_secondary_findings(run: RunFiles) -> list[str]:
    """Returns the messages of a run's less important findings, which `explain_outcome` leaves out."""
    already_explained = _list_history_findings(run)[:1] if run.invalid_verdict else []
    secondary_findings = sort_root_causes_first(run.findings)[1:]
    return [format_finding_as_line(finding) for finding in secondary_findings if finding not in already_explained]


def _list_history_findings(run: RunFiles) -> list[Finding]:
    return [finding for finding in sort_root_causes_first(run.findings) if finding.check == Check.HISTORY]


def _explain_root_cause(findings: Sequence[Finding], nodes: Sequence[str]) -> list[str]:
    root_cause = sort_root_causes_first(findings)[0]
    if not root_cause.is_failure or len(root_cause.lines) == 1:
        return _split_into_sentences(format_finding_as_headline(root_cause), nodes)
    # A message with several lines may quote a node's log. Splitting it into sentences would distort the quote, so each
    # line is kept whole.
    first, *others = root_cause.lines
    return _format_whole_lines([f"unexplained: {first}" if root_cause.is_unexplained else first, *others], nodes)


def _format_whole_lines(lines: Sequence[str], nodes: Sequence[str] = ()) -> list[str]:
    return [_end_with_period(capitalize_sentence(line, nodes), unless_ends_with=".!?`") for line in lines]


def _split_into_sentences(text: str, nodes: Sequence[str] = ()) -> list[str]:
    """Splits a message into sentences, the first of which is short enough for a headline."""
    # For a transaction anomaly, the checker first names the broken isolation level, and then gives a concrete example.
    # The example makes the better headline, so it is moved to the front.
    text = TRANSACTION_EXPLANATION.sub(r"\g<example> \g<level>\g<rest>", text)
    first, *others = re.split(r"(?<=[.!?])\s+(?=[A-Z\"'(])", capitalize_sentence(text, nodes))
    return [_end_with_period(sentence, unless_ends_with=".!?)") for sentence in (*_split_long_headline(first), *others)]


def _split_long_headline(sentence: str) -> list[str]:
    """Splits a long sentence of the form "<what happened>: <why that is impossible>" at the colon."""
    if len(sentence) <= MAX_HEADLINE_LENGTH:
        return [sentence]
    splits = [split for split in iter_split_points(sentence, ": ") if len(split[0]) > MIN_SPLIT_HEADLINE_LENGTH]
    if not splits:
        return [sentence]
    fitting_splits = [split for split in splits if len(split[0]) <= MAX_HEADLINE_LENGTH]
    headline, remainder = fitting_splits[-1] if fitting_splits else splits[0]
    return [headline, remainder[:1].upper() + remainder[1:]]


def _end_with_period(sentence: str, *, unless_ends_with: str) -> str:
    if sentence.endswith(tuple(unless_ends_with)):
        return sentence
    return f"{sentence}."


def describe_longest_pause(pauses_seconds: Iterable[float | None], *, omits_runs: bool = False) -> list[str]:
    """Returns at most one line. `omits_runs` says that there were others than these passes."""
    if not (measured := [seconds for seconds in pauses_seconds if seconds is not None]):
        return []
    scope = " in the runs that passed" if omits_runs else ""
    return [f"while a majority was up, the longest time without updates was {max(measured):.1f} s{scope}"]
