"""Adds a night that is under way to its campaign's history."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.campaigns.failure_groups import CampaignSummary, GroupSummary, judge_group
from splitbrain.harness.campaigns.history.commits import CommitRange
from splitbrain.harness.campaigns.history.lives import Life, derive_lives
from splitbrain.harness.campaigns.history.night_counts import count_combinations
from splitbrain.harness.campaigns.history.nights import read_earlier_nights
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.matrix import format_campaign_configuration_label
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.campaigns.sightings import TargetSighting
from splitbrain.harness.campaigns.tallies import CampaignResults, FailureGroup
from splitbrain.harness.diagnosis.marks import KnownFailure


def sketch_night(
    metadata: CampaignMetadata,
    results: CampaignResults,
    known: Sequence[KnownFailure],
    commit_ranges: Sequence[CommitRange] = (),
) -> CampaignSummary:
    """Returns what the lives need of it. Its groups lack all that depends on their past, or on their runs' files."""
    groups = results.group_failures()
    samples = collect_samples(results) if groups and known else []
    return CampaignSummary(
        metadata.began,
        metadata.revision,
        results.run_count,
        [judge_group(_sketch_group(results, group), known, samples) for group in groups],
        results.folder.name,
        symptoms=results.symptom_signatures,
        combinations=count_combinations(metadata, results),
        commit_ranges=list(commit_ranges),
    )


def derive_lives_until(
    folder: Path, campaign: str, night: CampaignSummary, known: Sequence[KnownFailure]
) -> dict[str, Life]:
    """`night` is the one in `folder`."""
    earlier = list(read_earlier_nights(folder, campaign, limit=None))
    return derive_lives(folder.parent, [*reversed(earlier), replace(night, folder=folder.name)], known)


def _sketch_group(results: CampaignResults, group: FailureGroup) -> GroupSummary:
    example, names = group.best_bucket.example, name_combinations(results.cells)
    signature, *other_signatures = group.signatures
    counts = _count_sightings(group, names)
    scenarios = (cell.scenario for bucket in group.buckets if not (cell := results.cells[bucket.cell]).recheck)
    return GroupSummary(
        id=group.id,
        signature=signature,
        other_signatures=other_signatures,
        status=group.status,
        runs=group.run_count,
        rate=results.estimate_failure_rate(group),
        builds=group.runs_by_build,
        build_signatures=group.build_signatures,
        sightings=group.sightings,
        sighting_counts=[counts[sighting] for sighting in group.sightings],
        cells=[format_campaign_configuration_label(results.cells[index].plan) for index in group.cell_indexes],
        reason=example.reason,
        active_faults=[],
        command=example.command,
        is_replay=example.is_replay,
        is_simulated=results.cells[example.cell].plan.cluster == "sim",
        run=_make_path_relative(example.run, results.folder.parent),
        scenario=_make_path_relative(example.scenario, results.folder.parent),
        kept_scenario=next(filter(None, scenarios), ""),
        story=example.story,
        is_primary=example.is_primary,
        combinations=list(dict.fromkeys(names[index] for index in group.cell_indexes)),
        follows_first_start_kill=group.follows_first_start_kill,
        example_combination=names[example.cell],
        renamed_signatures=sorted(pair for pair in results.renamed_signatures if pair[1] in group.signatures),
    )


def _count_sightings(group: FailureGroup, names: Sequence[str]) -> dict[TargetSighting, dict[str, int]]:
    counts: dict[TargetSighting, dict[str, int]] = {}
    for bucket in group.buckets:
        in_cell = bucket.tally.count_sightings()
        for sighting in bucket.examples:
            own = counts.setdefault(sighting, {})
            own[names[bucket.cell]] = own.get(names[bucket.cell], 0) + in_cell[sighting]
    return counts


def _make_path_relative(path: str, base: Path) -> str:
    return str(Path(path).relative_to(base)) if path else ""
