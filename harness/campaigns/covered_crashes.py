"""Shows which distinct crashes a mark has covered, if its signature cannot tell them apart."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from splitbrain.harness.campaigns.failure_groups import CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.known_failures import KnownFailure
from splitbrain.harness.campaigns.sightings import TargetSighting
from splitbrain.harness.diagnosis.earlier_formats import MarkFormat
from splitbrain.harness.diagnosis.signatures import BUILD, parse_signature

MAX_NAMED_CRASHES = 3


def add_covered_crashes(
    groups: Sequence[GroupSummary], earlier: Iterable[CampaignSummary], known: Sequence[KnownFailure]
) -> list[GroupSummary]:
    """Follows `judge_group`. Earlier nights count too, since two rare crashes seldom share a night."""
    covered: dict[KnownFailure, list[TargetSighting]] = {}
    for group in (*groups, *(group for campaign in earlier for group in campaign.groups)):
        for sighting in group.sightings:
            for entry in sighting.find_entries(known) if sighting.failure.former_signatures else ():
                covered.setdefault(entry, []).append(sighting)
    result = []
    for group in groups:
        own = {entry: seen for entry, seen in covered.items() if not entry.planted and set(seen) & set(group.sightings)}
        sightings = [*group.sightings, *(sighting for seen in own.values() for sighting in seen)]
        last_words = list(dict.fromkeys(words for sighting in sightings for words in sighting.last_words))
        warnings = filter(None, (_warn_of_several(entry, seen) for entry, seen in own.items()))
        result.append(replace(group, last_words=last_words, warnings=[*group.warnings, *warnings]))
    return result


def _warn_of_several(entry: KnownFailure, seen: Sequence[TargetSighting]) -> str | None:
    names = list(dict.fromkeys(f'"{parse_signature(each.failure.signature).error or "no message"}"' for each in seen))
    if entry.effective_format is MarkFormat.CRASH_SITES:  # Offsets tell crashes apart only within one build.
        builds = (build for each in seen for build in BUILD.findall(each.failure.signature))
        by_build = ([name for name in names if build in name] for build in dict.fromkeys(builds))
        names = max(by_build, key=len, default=[])
    if len(names) < 2:
        return None
    examples = ", ".join(names[:MAX_NAMED_CRASHES]) + (", ..." if len(names) > MAX_NAMED_CRASHES else "")
    return (
        f'the mark "{entry.signature}" has covered {len(names)} different crashes ({examples});'
        " remove its entry, and mark each of them"
    )
