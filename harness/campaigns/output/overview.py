"""Assembles the first screen of a night: what has changed, since which commit, and what to do next.

The page and summary.md both present this record.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.record import Bisection, read_bisections
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, CellComparison
from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.history.lives import Life
from splitbrain.harness.campaigns.history.records import BrokenBuild, name_combinations
from splitbrain.harness.campaigns.history.states import FailureState, State, list_failures
from splitbrain.harness.campaigns.output.examples import (
    Step,
    read_overview,
    suggest_marking_fixed,
    suggest_steps,
    suggest_steps_of_bisection,
)
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.overview.summary import Overview
from splitbrain.harness.reports.text.outcome import OUTCOME_LABELS
from splitbrain.harness.runner.classification import count_unjudged
from splitbrain.harness.util.text import format_count, join_with_and

MAX_NAMED_BUILDS = 3
MAX_RULE_LENGTH = 120
SLOWER = "Slower"


class ComparedChange(NamedTuple):
    entry: CellComparison
    bisection: Bisection | None


class Lead(NamedTuple):
    """What the headline is about: at most one of a failure, a comparison and a build."""

    title: str
    since: str = ""
    steps: Sequence[Step] = ()  # the first one is the next
    failure: FailureState | None = None
    example: Overview | None = None  # the first screen of that failure's report
    comparison: ComparedChange | None = None
    broken_build: BrokenBuild | None = None


class NightOverview(NamedTuple):
    label: str  # the outcome in a word, such as "Violation" or "Slower"
    lead: Lead
    counts: str  # of the failures
    cautions: list[str]  # what was not judged or not run
    failures: list[FailureState]  # those about which the night has news, the most urgent first
    comparisons: list[ComparedChange]
    continued: list[Bisection]  # of slowdowns that only earlier nights had
    side_findings: list[str]  # the signatures of violations that only the runs of bisections had
    builds: list[str]


def build_night_overview(report: CampaignReport, lives: Iterable[Life]) -> NightOverview:
    bisections = read_bisections(report.folder)
    failures = [each for each in list_failures(lives) if each.is_news]
    comparisons = list(_pair_comparisons(report, bisections))
    return NightOverview(
        label=label_night(report),
        lead=_choose_lead(report, failures, comparisons),
        counts=_count_failures(report, failures),
        cautions=list(_list_cautions(report)),
        failures=failures,
        comparisons=comparisons,
        continued=[each for each in bisections if each.limit and each not in (one.bisection for one in comparisons)],
        side_findings=list_side_findings(bisections, [each.group for each in failures]),
        builds=_list_builds(report),
    )


def label_night(report: CampaignReport) -> str:
    if not report.is_complete and report.outcome != Outcome.VIOLATION:
        return "Not finished"
    if report.broken_builds and report.outcome == Outcome.INFRASTRUCTURE:
        return "Not tested"
    return SLOWER if report.is_only_slower else OUTCOME_LABELS[report.outcome]


def list_side_findings(bisections: Sequence[Bisection], groups: Sequence[GroupSummary]) -> list[str]:
    met = {signature for bisection in bisections for signature in bisection.other_failures}
    return sorted(met.difference(*(group.all_signatures for group in groups)))


def _pair_comparisons(report: CampaignReport, bisections: Sequence[Bisection]) -> Iterator[ComparedChange]:
    combinations = dict(zip(report.metadata.cells, name_combinations(report.metadata.cells), strict=True))
    for entry in report.comparisons:
        own = (each for each in bisections if each.limit and each.combination == combinations[entry.cell])
        yield ComparedChange(entry, next(own, None))


def _choose_lead(
    report: CampaignReport, failures: Sequence[FailureState], comparisons: Sequence[ComparedChange]
) -> Lead:
    """A violation matters most, then a broken build, a failed comparison, an unexplained failure, and the undecided."""
    broken = {name for build in report.broken_builds for name in build.combinations}
    failing = [each for each in failures if each.state.fails_night and not broken.issuperset(each.period.combinations)]
    if failing and not failing[0].group.is_unexplained:
        return _lead_with_failure(report, failing)
    if report.broken_builds:
        build = report.broken_builds[0]
        return Lead(build.title, build.describe_start(), broken_build=build)
    failed = [each for each in comparisons if each.entry.comparison.outcome == Outcome.VIOLATION]
    undecided = [each for each in comparisons if each.entry.comparison.outcome != Outcome.PASS and not failing]
    for each in sorted(failed, key=lambda each: each.entry.comparison.is_slowdown) or undecided:
        since = each.bisection.summarize() if each.bisection else ""
        return Lead(each.entry.headline, since, suggest_steps_of_bisection(each.bisection), comparison=each)
    if failing:
        return _lead_with_failure(report, failing)
    gone = [each for each in failures if each.state is State.GONE]
    if gone and report.ended:
        title, steps = _format_title(report, gone[0], None), suggest_marking_fixed(report.folder, gone)
        return Lead(title, gone[0].describe_state(), steps, gone[0])
    return Lead(_describe_night_without_change(report, failures))


def _lead_with_failure(report: CampaignReport, failing: Sequence[FailureState]) -> Lead:
    """Of those with one commit, it prefers one with a picture, and then what clients saw to a broken invariant."""

    def rank(overview: Overview | None) -> tuple[bool, bool, bool]:
        return (False, overview.picture is None, overview.rule is not None) if overview else (True, True, True)

    commit = failing[0].culprit and failing[0].culprit.commit
    candidates = [each for each in failing if each.culprit and each.culprit.commit == commit] or failing[:1]
    examples = ((each, read_overview(report.folder.parent, each.group)) for each in candidates)
    failure, example = min(examples, key=lambda each: rank(each[1]))
    steps = suggest_steps(report.folder, failure)
    return Lead(_format_title(report, failure, example), failure.describe_state(), steps, failure, example)


def _format_title(report: CampaignReport, failure: FailureState, example: Overview | None) -> str:
    """The name of an invariant means little to a user, so its rule is quoted, if that fits into a title."""
    group, rule = failure.group, example.rule if example else None
    prefix = parse_signature(group.signature).store
    name = group.title.replace(prefix, "", 1)
    if rule and len(rule.statement) <= MAX_RULE_LENGTH:
        name = f'a violation of the rule "{rule.statement.removesuffix(".")}"'
    upgrades = {cell.plan.builds_name for cell in report.metadata.cells if cell.plan.other_build}
    is_of_upgrade = len(group.builds) == 1 and upgrades.issuperset(group.builds)
    store = next(iter(group.builds)) if is_of_upgrade else prefix.removesuffix(": ")
    return f"{failure.label} in {store}: {name}" if store else f"{failure.label}: {name}"


def _describe_night_without_change(report: CampaignReport, failures: Sequence[FailureState]) -> str:
    runs = format_count(report.results.run_count, "run")
    if not report.is_complete:
        return f"Not finished: nothing new after {runs}"
    if report.outcome == Outcome.PASS:
        has_failed = any(each.state is State.KNOWN for each in failures)
        return f"Nothing new in {runs}" if has_failed else f"Nothing failed in {runs}"
    if report.missing_clusters:
        return f"Not tested: no worker could run {join_with_and(report.missing_clusters)}"
    if report.has_skipped_matrix:
        return "Not tested: only regressions ran"
    unjudged = sum(count_unjudged(tally.classes) for tally in report.results.tallies)
    return (
        f"Not tested enough: {unjudged:,} of {runs}" if unjudged else f"{OUTCOME_LABELS[report.outcome]} after {runs}"
    )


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


def _count_failures(report: CampaignReport, failures: Sequence[FailureState]) -> str:
    sentences = []
    if report.failed_comparisons:
        sentences.append(f"{format_count(len(report.failed_comparisons), 'comparison')} failed.")
    if counts := _describe_counts([each for each in failures if each.state is not State.UNSEEN]):
        sentences.append(counts)
    commits = Counter(each.culprit.commit for each in failures if each.state.fails_night and each.culprit)
    for commit, count in commits.items():
        if count > 1:
            sentences.append(
                f"{count} of them began with one commit, {commit[:SHORT_HASH_LENGTH]}, and may be one bug."
            )
    return " ".join(sentences)


def _describe_counts(failures: Sequence[FailureState]) -> str:
    if not failures:
        return ""
    counts = Counter(each.state for each in failures)
    new = [each for each in failures if each.state in {State.NEW, State.BACK, State.OPEN}]
    parts = [format_count(len(new), "new failure") if new else "No new failure"]
    if unexplained := sum(each.group.is_unexplained for each in new):
        parts[0] += f" ({unexplained} unexplained)"
    if seen_before := len(new) - counts[State.NEW]:
        parts[0] += f" ({seen_before} of them seen before, but not marked as known)"
    for count, text in (
        (counts[State.BACK_AFTER_FIX] + counts[State.NOT_FIXED], "back that had been marked as fixed"),
        (counts[State.RISEN], "known but much more frequent"),
        (counts[State.KNOWN], "known"),
        (counts[State.GONE], "gone"),
    ):
        parts += [f"{count} {text}"] if count else []
    return f"{join_with_and(parts)}."


def _list_cautions(report: CampaignReport) -> Iterator[str]:
    results = report.results
    tallies = (tally for index, tally in enumerate(results.tallies) if not results.is_build_broken(index))
    unjudged = sum(count_unjudged(tally.classes) for tally in tallies)
    if unjudged > sum(report.tolerated_runs.values()):
        yield f"Not tested enough: {format_count(unjudged, 'run')}."
    if unrun := report.unrun_cells:
        yield f"{format_count(len(unrun), 'combination')} had no run."
    if missing := report.missing_repetitions:
        yield f"{format_count(len(missing), 'regression')} had only some of the planned runs."
    if report.early_stops:
        yield "A limit on violations cut the testing short."
    if report.metadata.lacks_regressions_file:
        yield f"No regression test ran, since {report.metadata.regressions_file} does not exist."
