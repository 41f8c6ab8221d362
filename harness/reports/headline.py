"""The outcome of a run, in a word and in sentences: for pages and for the terminal."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from splitbrain.harness.analysis.findings import Finding, causes_first
from splitbrain.harness.reports.causes import by_whom
from splitbrain.harness.reports.format_findings import reason, said
from splitbrain.harness.reports.loader import RunFiles

WORDS = {
    "pass": "Pass",
    "violation": "Violation",
    "inconclusive": "Inconclusive",
    "infrastructure": "Infrastructure failure",
}
LONG_HEADLINE = 160  # characters
EXAMPLE = re.compile(r"(Not [^\n]+)\n[\w-]+: ([^\n]+)(.*)", re.DOTALL)  # of transactions, behind the broken level


def outcome_of(run: RunFiles) -> str:
    """The outcome as it was judged; a run that was never judged proved nothing."""
    outcome = str(run.run.get("outcome"))
    return outcome if outcome in WORDS else "inconclusive"


def sentences_of(run: RunFiles) -> list[str]:
    """Why a run has its outcome. The first sentence is the headline: the cause, if the nodes show it; then follows what clients saw of it."""
    if not run.findings:
        return _parted(f"the run stopped in the phase {run.run.get('phase', '?')!r}, before it was evaluated")
    seen = str((run.violated or {}).get("explanation") or "") if _histories(run) else ""
    cause, told = _sentences_of_cause(run.findings), _parted(seen) if seen else []
    who = [found] if seen and (found := by_whom(run)) else []
    return [*cause[:1], *who, *cause[1:]] if cause == told else [*cause, *who, *told]


def _sentences_of_cause(findings: Sequence[Finding]) -> list[str]:
    cause = causes_first(findings)[0]
    if cause.outcome != "violation" or len(cause.lines) == 1:
        return _parted(said(cause))
    return [_as_sentence(line) for line in cause.lines]  # quoted log lines must not be split


def _as_sentence(text: str) -> str:
    text = text if re.match(r"[a-z]+\d", text) else text[:1].upper() + text[1:]  # the name of a node stays as it is
    return text if text.endswith((".", "!", "?", "`")) else f"{text}."


def first_of(findings: Sequence[Finding]) -> str:
    """What to say first of a run."""
    return said(causes_first(findings)[0])


def further_reasons(run: RunFiles) -> list[str]:
    """Those that the sentences do not tell."""
    told = _histories(run)[:1] if run.violated else []
    return [reason(each) for each in causes_first(run.findings)[1:] if each not in told]


def _histories(run: RunFiles) -> list[Finding]:
    """What clients saw, the worst first."""
    return [each for each in causes_first(run.findings) if each.check == "history"]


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
