"""The records of what a run's verdict leaves out: findings that the review has lowered, and checks that did not run.

Excused crashes and symptoms are lowered findings too, but have their own records.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

import msgspec

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.outcome import Check


class Level(StrEnum):
    UNEXPLAINED = "unexplained"
    SHORTFALL = "shortfall"  # It says nothing about the store, but the run cannot pass.
    EXCUSED = "excused"
    PART = "part"  # of another finding


class Lowered(msgspec.Struct, frozen=True, omit_defaults=True):
    signature: str
    lines: list[str]  # what its check has found
    to: Level
    rule: str
    evidence: str  # that the rule applies
    node: str = ""
    part_of: str = ""  # a signature

    @classmethod
    def of(cls, finding: Finding, to: Level, rule: str, evidence: str, part_of: Finding | None = None) -> Lowered:
        whole = compute_finding_signature(part_of) if part_of else ""
        return cls(compute_finding_signature(finding), finding.lines, to, rule, evidence, finding.node, whole)


class SkippedCheck(msgspec.Struct, frozen=True):
    check: Check
    reason: str


def describe_lowered(lowered: Iterable[Lowered]) -> list[str]:
    """The parts of one finding share a line, since a dead cluster has a dozen."""
    lines, parts = [], dict[tuple[str, str], list[str]]()
    for each in lowered:
        if each.to is Level.PART:
            name = f"{each.signature} at {each.node}" if each.node else each.signature
            parts.setdefault((each.part_of, each.rule), []).append(each.lines[0] if name == each.part_of else name)
        else:
            lines.append(f"{each.signature} to {each.to} ({each.rule}): {each.lines[0]}, but {each.evidence}")
    return lines + [
        f"part of {whole} ({rule}): {', '.join(dict.fromkeys(own))}" for (whole, rule), own in parts.items()
    ]


def describe_skipped_checks(skipped: Iterable[SkippedCheck]) -> list[str]:
    return [f"{each.check}: {each.reason}" for each in skipped]
