"""Tests that a verdict on the terminal starts with one short line, and continues with one fact per line."""

from __future__ import annotations

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.findings import (
    describe_failure_signature,
    format_finding_as_line,
    format_finding_for_terminal,
)

STALE_READ_EXPLANATION = (
    "Read by process 9 of key r2 returned 59 at 2.231 s, a stale read: only 72 was possible, because write 72 had"
    " overwritten 59 before the read began. (6 keys are not linearizable; this is the one that broke first.) Reads were"
    " up to 2,095 ms stale (at most 2,100), 13 updates behind (at most 15); each client still read its own writes."
)


def make_history_finding(evidence: str) -> Finding:
    return Finding(Outcome.VIOLATION, Check.HISTORY, subject="register", promise="linearizable", evidence=evidence)


def test_invalid_history_has_a_short_first_line_and_one_fact_per_line() -> None:
    assert format_finding_for_terminal(make_history_finding(STALE_READ_EXPLANATION)) == [
        "safety: register is not linearizable",
        "Read by process 9 of key r2 returned 59 at 2.231 s, a stale read.",
        "Only 72 was possible, because write 72 had overwritten 59 before the read began.",
        "(6 keys are not linearizable; this is the one that broke first.)",
        "Reads were up to 2,095 ms stale (at most 2,100), 13 updates behind (at most 15).",
        "Each client still read its own writes.",
    ]


def test_stored_reason_of_an_invalid_history_stays_on_one_line() -> None:
    reason = format_finding_as_line(make_history_finding(STALE_READ_EXPLANATION))
    assert reason == f"safety: register is not linearizable: {STALE_READ_EXPLANATION}"


def test_verdict_is_not_split_inside_a_quoted_value() -> None:
    explanation = f'Read returned {{"a": "One. Two; three: {"x" * 100}"}} at 1.000 s.'
    assert format_finding_for_terminal(make_history_finding(explanation))[1:] == [explanation]


def test_broken_invariant_is_split_into_clauses_only_if_it_is_long() -> None:
    clauses = ["n2 answers a read from its state at index 213", "215 was committed", "n5 leads already, since term 4"]
    long_finding = Finding(Outcome.VIOLATION, Check.INVARIANT, "read-safety", evidence="; ".join(clauses))
    assert format_finding_for_terminal(long_finding) == [f"safety: read-safety: {clauses[0]}", *clauses[1:]]
    short_finding = Finding(Outcome.VIOLATION, Check.INVARIANT, "read-safety", evidence="; ".join(clauses[:2]))
    assert format_finding_for_terminal(short_finding) == [format_finding_as_line(short_finding)]


def test_anomalies_of_counters_and_queues_are_named_in_words() -> None:
    for rule in ("wrong-sum", "wrong-order", "found-nothing"):
        assert rule not in describe_failure_signature(rule)
