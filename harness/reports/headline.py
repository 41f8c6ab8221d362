"""The outcome of a run, in a word and in sentences: for pages and for the terminal."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from splitbrain.harness.analysis.findings import Finding, sort_root_causes_first
from splitbrain.harness.reports.format_findings import format_headline, format_reason
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.violation_causes import describe_responding_node

OUTCOME_LABELS = {
    "pass": "Pass",
    "violation": "Violation",
    "inconclusive": "Inconclusive",
    "infrastructure": "Infrastructure failure",
}
LONG_HEADLINE = 160  # characters
EXAMPLE = re.compile(r"(Not [^\n]+)\n[\w-]+: ([^\n]+)(.*)", re.DOTALL)  # of transactions, behind the broken level


def recorded_outcome(run: RunFiles) -> str:
    """The outcome as it was judged; a run that was never judged proved nothing."""
    outcome = str(run.metadata.get("outcome"))
    return outcome if outcome in OUTCOME_LABELS else "inconclusive"


def explain_outcome(run: RunFiles) -> list[str]:
    """Why a run has its outcome. The first sentence is the headline: the cause, if the nodes show it; then follows what clients saw of it."""
    if not run.findings:
        return _parted(f"the run stopped in the phase {run.metadata.get('phase', '?')!r}, before it was evaluated")
    seen = str((run.invalid_verdict or {}).get("explanation") or "") if _histories(run) else ""
    cause, told = _sentences_of_cause(run.findings), _parted(seen) if seen else []
    who = [found] if seen and (found := describe_responding_node(run)) else []
    return [*cause[:1], *who, *cause[1:]] if cause == told else [*cause, *who, *told]


def _sentences_of_cause(findings: Sequence[Finding]) -> list[str]:
    cause = sort_root_causes_first(findings)[0]
    if cause.outcome != "violation" or len(cause.lines) == 1:
        return _parted(format_headline(cause))
    return [_as_sentence(line) for line in cause.lines]  # quoted log lines must not be split


def _as_sentence(text: str) -> str:
    text = text if re.match(r"[a-z]+\d", text) else text[:1].upper() + text[1:]  # the name of a node stays as it is
    return text if text.endswith((".", "!", "?", "`")) else f"{text}."


def first_of(findings: Sequence[Finding]) -> str:
    """What to say first of a run."""
    return format_headline(sort_root_causes_first(findings)[0])


def further_reasons(run: RunFiles) -> list[str]:
    """Those that the sentences do not tell."""
    told = _histories(run)[:1] if run.invalid_verdict else []
    return [format_reason(each) for each in sort_root_causes_first(run.findings)[1:] if each not in told]


def _histories(run: RunFiles) -> list[Finding]:
    """What clients saw, the worst first."""
    return [each for each in sort_root_causes_first(run.findings) if each.check == "history"]


def _parted(text: str) -> list[str]:
    """A reason in sentences that are not too long; an example comes before what follows from it."""
    text = EXAMPLE.sub(r"\2 \1\3", text)
    text = text if re.match(r"[a-z]+\d", text) else text[:1].upper() + text[1:]  # the name of a node stays as it is
    parts = re.split(r"(?<=[.!?])\s+(?=[A-Z\"'(])", text)
    # A headline says what happened; why that cannot be follows after its colon.
    if len(parts[0]) > LONG_HEADLINE:
        claims = [(claim, why) for claim, why in _claims(parts[0]) if len(claim) > LONG_HEADLINE // 3]
        for claim, why in [each for each in claims if len(each[0]) <= LONG_HEADLINE][-1:] or claims[:1]:
            parts[:1] = [claim, why[:1].upper() + why[1:]]
    return [part if part.endswith((".", "!", "?", ")")) else part + "." for part in parts]


def _claims(sentence: str) -> Iterator[tuple[str, str]]:
    """A sentence, parted at each colon that is none of the values in it."""
    for colon in re.finditer(": ", sentence):
        claim = sentence[: colon.start()]
        if claim.count('"') % 2 == 0 and all(claim.count(a) == claim.count(b) for a, b in ("{}", "[]", "()")):
            yield claim, sentence[colon.end() :]
