"""Assembles the first screen of a night: what has changed, since which commit, and what to do next.

The page, summary.md and `triage` all present these records. A *change* is one failure group that fails the night, or
several that bisections have traced to one commit.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Suspect
from splitbrain.harness.campaigns.bisection.record import Bisection, read_bisections
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, CellComparison
from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.overview.summary import REPLAY_BUDGET, Overview, build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.outcome import OUTCOME_LABELS
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.classification import count_unjudged
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import format_count, join_with_and

MAX_NAMED_BUILDS = 3
MAX_RULE_LENGTH = 120
SLOWER = "Slower"
STATUS_LABELS = {
    GroupStatus.NEW: "New",
    GroupStatus.BACK: "Back after a fix",
    GroupStatus.RISEN: "Known, but more frequent",
    GroupStatus.KNOWN: "Known",
}


class Step(NamedTuple):
    label: str
    command: str


class Change(NamedTuple):
    groups: list[GroupSummary]
    bisection: Bisection | None

    @property
    def culprit(self) -> Suspect | None:
        return self.bisection.culprit if self.bisection else None


class ComparedChange(NamedTuple):
    entry: CellComparison
    bisection: Bisection | None


class Example(NamedTuple):
    group: GroupSummary
    overview: Overview | None  # the first screen of its report


class NightOverview(NamedTuple):
    label: str  # the outcome in a word, such as "Violation" or "Slower"
    title: str
    since: str  # a bisection's result, or else the first build that had it, or its rise; empty if nothing has changed
    counts: str
    changes: list[Change]
    comparisons: list[ComparedChange]
    example: Example | None  # if the title is about a failure
    leading_comparison: ComparedChange | None  # if it is about a comparison
    continued: list[Bisection]  # of failures that only earlier nights had
    side_findings: list[str]  # the signatures of violations that only the runs of bisections had
    builds: list[str]
    steps: list[Step]  # the first one is the next


def build_night_overview(report: CampaignReport, groups: Sequence[GroupSummary]) -> NightOverview:
    bisections = read_bisections(report.folder)
    changes = list_changes([group for group in groups if group.status != GroupStatus.KNOWN], bisections)
    comparisons = list(_pair_comparisons(report, bisections))
    shown = [find_bisection(group, bisections) for group in groups]
    shown += (each.bisection for each in comparisons)
    counts = _count_findings(report, groups, changes)
    example, compared = None, _find_leading_comparison(changes, comparisons)
    if compared:
        title, since = compared.entry.headline, compared.bisection.describe() if compared.bisection else ""
        steps = _suggest_steps_of_bisection(compared.bisection)
    elif changes:
        example = _choose_example(report.folder, changes[0].groups)
        group, bisection = example.group, find_bisection(example.group, bisections)
        title = _format_title(example)
        history = group.differences[-1:] if group.status == GroupStatus.RISEN else group.since
        since = "; ".join(describe_onset(history[:1], bisection))
        steps = suggest_steps(report.folder, group, bisection)
    else:
        title, since, steps = _describe_night_without_change(report, groups), "", []
    return NightOverview(
        label=label_night(report),
        title=title,
        since=since,
        counts=counts,
        changes=changes,
        comparisons=comparisons,
        example=example,
        leading_comparison=compared,
        continued=[bisection for bisection in bisections if bisection not in shown],
        side_findings=list_side_findings(bisections, groups),
        builds=_list_builds(report),
        steps=steps,
    )


def label_night(report: CampaignReport) -> str:
    if not report.ended and report.outcome != Outcome.VIOLATION:
        return "Not finished"
    return SLOWER if report.is_only_slower else OUTCOME_LABELS[report.outcome]


def find_bisection(group: GroupSummary, bisections: Sequence[Bisection]) -> Bisection | None:
    own = [bisection for bisection in bisections if bisection.signature in group.all_signatures]
    return min(own, key=lambda bisection: list(BisectionState).index(bisection.state), default=None)


def list_changes(groups: Sequence[GroupSummary], bisections: Sequence[Bisection]) -> list[Change]:
    """Violations come before unexplained failures, and then those whose commit is known. The rest keep their order."""
    changes: dict[str, Change] = {}
    for group in sorted(groups, key=lambda group: group.is_unexplained):
        bisection = find_bisection(group, bisections)
        key = bisection.culprit.commit if bisection and bisection.culprit else group.id
        changes.setdefault(key, Change([], bisection)).groups.append(group)
    return sorted(changes.values(), key=lambda change: (change.groups[0].is_unexplained, change.culprit is None))


def describe_onset(history: Sequence[str], bisection: Bisection | None) -> list[str]:
    """A bisection that has any result says more than the `history` of the nights."""
    return [*(history if _has_no_result(bisection) else ()), *([bisection.describe()] if bisection else ())]


def _has_no_result(bisection: Bisection | None) -> bool:
    return bisection is None or bisection.state == BisectionState.IMPOSSIBLE


def suggest_steps(night_folder: Path, group: GroupSummary, bisection: Bisection | None) -> list[Step]:
    steps = _suggest_steps_of_bisection(bisection)
    run = relative_to_cwd(night_folder.parent / group.run) if group.run else ""
    if (
        _has_no_result(bisection)
        and not steps
        and run
        and group.commit_range
        and group.is_primary
        and not group.is_unexplained
    ):
        good, bad = (commit[:SHORT_HASH_LENGTH] for commit in group.commit_range)
        command = [PROGRAM, "bisect", "--good", good, "--bad", bad, "--run", run]
        steps.append(Step("Find the commit", shlex.join(command)))
    if " replay " in group.command:
        return [*steps, Step("Replay it", group.command)]
    if run:
        is_exact = " --cluster sim" in group.command or group.is_unexplained
        budget = [] if is_exact else ["--budget", REPLAY_BUDGET]
        steps.append(Step("Replay it", shlex.join([PROGRAM, "replay", run, *budget])))
    return [*steps, Step("Run its seed", group.command)] if group.command else steps


def _suggest_steps_of_bisection(bisection: Bisection | None) -> list[Step]:
    if bisection is None or not bisection.command:
        return []
    return [
        Step("Read the change" if bisection.state == BisectionState.FOUND else "Find the commit", bisection.command)
    ]


def _pair_comparisons(report: CampaignReport, bisections: Sequence[Bisection]) -> Iterator[ComparedChange]:
    combinations = dict(zip(report.metadata.cells, name_combinations(report.metadata.cells), strict=True))
    for entry in report.comparisons:
        own = (each for each in bisections if each.limit and each.combination == combinations[entry.cell])
        yield ComparedChange(entry, next(own, None))


def list_side_findings(bisections: Sequence[Bisection], groups: Sequence[GroupSummary]) -> list[str]:
    met = {signature for bisection in bisections for signature in bisection.other_failures}
    return sorted(met.difference(*(group.all_signatures for group in groups)))


def _find_leading_comparison(changes: Sequence[Change], comparisons: Sequence[ComparedChange]) -> ComparedChange | None:
    """A violation matters most, then a comparison that failed, an unexplained failure, and an undecided comparison."""
    if any(not group.is_unexplained for change in changes for group in change.groups):
        return None
    failed = [each for each in comparisons if each.entry.comparison.outcome == Outcome.VIOLATION]
    undecided = [each for each in comparisons if each.entry.comparison.outcome != Outcome.PASS and not changes]
    return min(failed, key=lambda each: each.entry.comparison.is_slowdown) if failed else next(iter(undecided), None)


def _choose_example(night_folder: Path, groups: Sequence[GroupSummary]) -> Example:
    """Prefers a run with a picture, and then what clients saw to a broken invariant, which takes more to follow."""

    def rank(example: Example) -> tuple[bool, bool, bool]:
        if example.overview is None:
            return True, True, True
        return False, example.overview.picture is None, example.overview.rule is not None

    return min((Example(group, _read_overview(night_folder, group)) for group in groups), key=rank)


def _format_title(example: Example) -> str:
    """The name of an invariant means little to a user, so its rule is quoted, if that fits into a title."""
    group, rule = example.group, example.overview.rule if example.overview else None
    prefix = parse_signature(group.signature).store
    name = group.title.replace(prefix, "", 1)
    if rule and len(rule.statement) <= MAX_RULE_LENGTH:
        name = f'a violation of the rule "{rule.statement.removesuffix(".")}"'
    store = f" in {prefix.removesuffix(': ')}" if prefix else ""
    return f"{STATUS_LABELS[group.status]}{store}: {name}"


def _read_overview(night_folder: Path, group: GroupSummary) -> Overview | None:
    if not (group.run and group.is_primary):
        return None
    try:
        return build_overview(read_run(night_folder.parent / group.run))
    except (OSError, ValueError):
        return None


def _describe_night_without_change(report: CampaignReport, groups: Sequence[GroupSummary]) -> str:
    runs = format_count(report.results.run_count, "run")
    if not report.ended:
        return f"Not finished: nothing new after {runs}"
    if report.outcome == Outcome.PASS:
        return f"Nothing new in {runs}" if groups else f"Nothing failed in {runs}"
    if report.missing_clusters:
        return f"Not tested: no worker could run {join_with_and(report.missing_clusters)}"
    if report.has_skipped_matrix:
        return "Not tested: only regressions ran"
    unjudged = sum(count_unjudged(tally.classes) for tally in report.results.tallies)
    return f"No verdict in {unjudged:,} of {runs}" if unjudged else f"{OUTCOME_LABELS[report.outcome]} after {runs}"


def _list_builds(report: CampaignReport) -> list[str]:
    """Returns texts such as "current and bug:no-dedup at 4e515cfca945"."""
    combinations = report.combinations
    texts = []
    for identity in dict.fromkeys(runs.identity for runs in combinations):
        names = list(dict.fromkeys(runs.build for runs in combinations if runs.identity == identity))
        if len(names) > MAX_NAMED_BUILDS:
            names[MAX_NAMED_BUILDS - 1 :] = [f"{len(names) - MAX_NAMED_BUILDS + 1} more"]
        texts.append(identity.describe(join_with_and(names)))
    return texts


def _count_findings(report: CampaignReport, groups: Sequence[GroupSummary], changes: Sequence[Change]) -> str:
    """Summarizes a campaign in a few sentences.

    They say how many comparisons of builds failed, and how many failures are new, known, or back after a supposed fix.
    """
    sentences = []
    if report.failed_comparisons:
        sentences.append(f"{format_count(len(report.failed_comparisons), 'comparison')} failed.")
    if groups:
        sentences.append(_describe_group_counts(groups))
    for change in changes:
        if change.culprit and len(change.groups) > 1:
            commit = change.culprit.commit[:SHORT_HASH_LENGTH]
            sentences.append(f"{len(change.groups)} of them began with one commit, {commit}, and may be one bug.")
    unjudged = sum(count_unjudged(tally.classes) for tally in report.results.tallies)
    if unjudged > sum(report.tolerated_runs.values()):
        sentences.append(f"{format_count(unjudged, 'run')} had no verdict.")
    if unrun := report.unrun_cells:
        sentences.append(f"{format_count(len(unrun), 'combination')} had no run.")
    if missing := report.missing_repetitions:
        sentences.append(f"{format_count(len(missing), 'regression')} had only some of the planned runs.")
    if report.early_stops:
        sentences.append("A limit on violations cut the testing short.")
    return " ".join(sentences) or "Nothing failed."


def _describe_group_counts(groups: Sequence[GroupSummary]) -> str:
    counts = Counter(group.status for group in groups)
    parts = [format_count(counts[GroupStatus.NEW], "new failure") if counts[GroupStatus.NEW] else "No new failure"]
    if unexplained := sum(group.status == GroupStatus.NEW and group.is_unexplained for group in groups):
        parts[0] += f" ({unexplained} unexplained)"
    if seen_before := sum(group.status == GroupStatus.NEW and group.earlier_campaigns > 0 for group in groups):
        parts[0] += f" ({seen_before} of them seen before, but not marked as known)"
    if counts[GroupStatus.BACK]:
        parts.append(f"{counts[GroupStatus.BACK]} back that had been marked as fixed")
    if counts[GroupStatus.RISEN]:
        parts.append(f"{counts[GroupStatus.RISEN]} known but much more frequent")
    if counts[GroupStatus.KNOWN]:
        parts.append(f"{counts[GroupStatus.KNOWN]} known")
    return f"{join_with_and(parts)}."
