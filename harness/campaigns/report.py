"""A campaign as far as it has come, beside the ones before it: what is new, what is known, what is gone."""

from __future__ import annotations

import functools
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.failure_signature import signature_matches
from splitbrain.harness.analysis.findings import worst_outcome
from splitbrain.harness.campaigns.aggregate import CampaignResults, FailureGroup
from splitbrain.harness.campaigns.compare.result import Comparison
from splitbrain.harness.campaigns.failure_groups import (
    KNOWN,
    CampaignSummary,
    GroupSummary,
    earlier,
    note_on,
    status_in,
    when,
)
from splitbrain.harness.campaigns.journal import CampaignMetadata
from splitbrain.harness.campaigns.known_failures import KnownFailure, lookup_known_status
from splitbrain.harness.campaigns.matrix import Cell, format_cell_label
from splitbrain.harness.faults.catalog import LEADERLESS_KIND_NAMES
from splitbrain.harness.reports.counterexample import faults_active_at_violation
from splitbrain.harness.reports.run_loader import read_run


class Compared(msgspec.Struct, frozen=True):
    """A cell's comparison with another build."""

    cell: Cell
    found: Comparison
    page: str  # as seen from the campaign's folder

    @property
    def line(self) -> str:
        return (
            f"{format_cell_label(self.cell.plan)}, against {self.found.a}: {self.found.outcome}, {self.found.message}"
        )


class CampaignReport(msgspec.Struct, frozen=True):
    """A campaign, finished or not."""

    folder: Path
    metadata: CampaignMetadata
    results: CampaignResults
    ended: bool
    untried: int  # seeds that were asked for
    known: tuple[KnownFailure, ...]
    groups: list[FailureGroup]
    missing: tuple[str, ...] = ()  # clusters that nobody could run, though there were runs left for them
    compared: tuple[Comparison, ...] = ()  # of the cells that ask for it, in their order

    @property
    def comparisons(self) -> list[Compared]:
        made = zip((cell for cell in self.metadata.cells if cell.against), self.compared, strict=False)
        return [
            Compared(cell, each, f"{Path(each.folder).relative_to(self.folder)}/compare.html") for cell, each in made
        ]

    @property
    def failed_comparisons(self) -> list[str]:
        return [each.line for each in self.comparisons if each.found.outcome == "violation"]

    @property
    def outcome(self) -> str:
        """The worst outcome but for known failures; a campaign that has not ended is at best inconclusive."""
        outcomes = [
            tally.outcome(cell, self.expected(place))
            for place, (tally, cell) in enumerate(zip(self.results.tallies, self.metadata.cells, strict=True))
            if tally.runs
        ]
        found = worst_outcome(outcomes + [each.outcome for each in self.compared])
        return found if self.ended and not self.missing else worst_outcome([found, "inconclusive"])

    def expected(self, place: int) -> set[str]:
        """The signatures of known failures in one cell. All that a known planted bug does is one of them."""
        build, seen = self.metadata.cells[place].plan.target_name, self.results.tallies[place].violations
        return {signature for signature in seen if lookup_known_status(self.known, signature, build) == "known"}

    def status(self, group: FailureGroup) -> str:
        """Whether a group is new, known or back."""
        return status_in(self.known, group.build_signatures)


def summarize_groups(night: CampaignReport) -> list[GroupSummary]:
    """All groups, new ones first, the most frequent first."""
    before = list(earlier(night.folder, night.metadata.campaign))
    found = [_found(night, group, before) for group in night.groups]
    return sorted(found, key=lambda each: (each.status == KNOWN, -each.runs, each.signature))


def _found(night: CampaignReport, group: FailureGroup, before: list[CampaignSummary]) -> GroupSummary:
    example, results = group.best_bucket.example, night.folder.parent
    signature, *also = group.signatures
    nights, without, first = 0, "", when(night.metadata.began, night.metadata.revision)
    for each in before:
        if not any(
            signature_matches(name, signature) for other in each.groups for name in (other.signature, *other.also)
        ):
            without = when(each.began, each.revision)
            break
        nights, first = nights + 1, when(each.began, each.revision)
    return GroupSummary(
        id=group.id,
        signature=signature,
        also=also,
        status=night.status(group),
        runs=group.runs,
        rate=night.results.estimate_failure_rate(group),
        builds=group.builds,
        shown=group.build_signatures,
        note=note_on(night.known, group.build_signatures),
        cells=[format_cell_label(night.metadata.cells[place].plan) for place in group.cells],
        reason=example.reason,
        during=_during(example.run),
        command=example.command,
        run=_below(example.run, results),
        scenario=_below(example.scenario, results),
        story=example.story,
        first_seen=first,
        last_without=without,
        nights=nights,
    )


@functools.cache
def _during(run: str) -> list[str]:
    """What was wrong with the cluster when an example broke, by the names of the faults; [] if nothing was, or nobody knows."""
    try:
        found = read_run(Path(run)) if run else None
        called = {} if found is None or found.metadata.get("plan", {}).get("led", True) else LEADERLESS_KIND_NAMES
        return (
            sorted({called.get(each.kind, each.kind) or each.family for each in faults_active_at_violation(found)})
            if found
            else []
        )
    except (OSError, ValueError):
        return []


def _below(path: str, results: Path) -> str:
    return str(Path(path).relative_to(results)) if path else ""


def find_disappeared_failures(
    night: CampaignReport, found: list[GroupSummary]
) -> list[tuple[GroupSummary, CampaignSummary]]:
    """What the last night had and this one has not."""
    last = next(earlier(night.folder, night.metadata.campaign), None)
    here = {signature for each in found for signature in (each.signature, *each.also)}
    if last is None:
        return []
    return [
        (each, last)
        for each in last.groups
        if not any(signature_matches(each.signature, signature) for signature in here)
    ]
