"""A campaign as far as it has come, beside the ones before it: what is new, what is known, what is gone."""

from __future__ import annotations

import functools
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.findings import worst
from splitbrain.harness.analysis.signature import covers
from splitbrain.harness.campaigns.aggregate import CampaignResults, Group
from splitbrain.harness.campaigns.compare.result import Comparison
from splitbrain.harness.campaigns.failure_groups import KNOWN, Earlier, Found, earlier, note_on, status_in, when
from splitbrain.harness.campaigns.journal import Facts
from splitbrain.harness.campaigns.known_failures import KnownFailure, status_of
from splitbrain.harness.campaigns.matrix import Cell, label
from splitbrain.harness.faults.catalog import WITHOUT_LEADER
from splitbrain.harness.reports.counterexample import under_way
from splitbrain.harness.reports.loader import read_run


class Compared(msgspec.Struct, frozen=True):
    """A cell's comparison with another build."""

    cell: Cell
    found: Comparison
    page: str  # as seen from the campaign's folder

    @property
    def line(self) -> str:
        return f"{label(self.cell.plan)}, against {self.found.a}: {self.found.outcome}, {self.found.sentence}"


class CampaignReport(msgspec.Struct, frozen=True):
    """A campaign, finished or not."""

    folder: Path
    facts: Facts
    findings: CampaignResults
    ended: bool
    untried: int  # seeds that were asked for
    known: tuple[KnownFailure, ...]
    groups: list[Group]
    missing: tuple[str, ...] = ()  # clusters that nobody could run, though there were runs left for them
    compared: tuple[Comparison, ...] = ()  # of the cells that ask for it, in their order

    @property
    def comparisons(self) -> list[Compared]:
        made = zip((cell for cell in self.facts.cells if cell.against), self.compared, strict=False)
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
            for place, (tally, cell) in enumerate(zip(self.findings.tallies, self.facts.cells, strict=True))
            if tally.runs
        ]
        found = worst(outcomes + [each.outcome for each in self.compared])
        return found if self.ended and not self.missing else worst([found, "inconclusive"])

    def expected(self, place: int) -> set[str]:
        """The signatures of known failures in one cell. All that a known planted bug does is one of them."""
        build, seen = self.facts.cells[place].plan.tested, self.findings.tallies[place].violations
        return {signature for signature in seen if status_of(self.known, signature, build) == "known"}

    def status(self, group: Group) -> str:
        """Whether a group is new, known or back."""
        return status_in(self.known, group.shown)


def found_in(night: CampaignReport) -> list[Found]:
    """All groups, new ones first, the most frequent first."""
    before = list(earlier(night.folder, night.facts.campaign))
    found = [_found(night, group, before) for group in night.groups]
    return sorted(found, key=lambda each: (each.status == KNOWN, -each.runs, each.signature))


def _found(night: CampaignReport, group: Group, before: list[Earlier]) -> Found:
    example, results = group.best.example, night.folder.parent
    signature, *also = group.signatures
    nights, without, first = 0, "", when(night.facts.began, night.facts.revision)
    for each in before:
        if not any(covers(name, signature) for other in each.groups for name in (other.signature, *other.also)):
            without = when(each.began, each.revision)
            break
        nights, first = nights + 1, when(each.began, each.revision)
    return Found(
        id=group.id,
        signature=signature,
        also=also,
        status=night.status(group),
        runs=group.runs,
        rate=night.findings.rate(group),
        builds=group.builds,
        shown=group.shown,
        note=note_on(night.known, group.shown),
        cells=[label(night.facts.cells[place].plan) for place in group.cells],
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
        called = {} if found is None or found.run.get("plan", {}).get("led", True) else WITHOUT_LEADER
        return sorted({called.get(each.kind, each.kind) or each.family for each in under_way(found)}) if found else []
    except (OSError, ValueError):
        return []


def _below(path: str, results: Path) -> str:
    return str(Path(path).relative_to(results)) if path else ""


def gone_since(night: CampaignReport, found: list[Found]) -> list[tuple[Found, Earlier]]:
    """What the last night had and this one has not."""
    last = next(earlier(night.folder, night.facts.campaign), None)
    here = {signature for each in found for signature in (each.signature, *each.also)}
    if last is None:
        return []
    return [(each, last) for each in last.groups if not any(covers(each.signature, signature) for signature in here)]
