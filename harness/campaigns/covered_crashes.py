"""Shows which distinct crashes a mark has covered, if its signature cannot tell them apart.

Two bugs can share a signature, as when both abort in a helper that is taken for the site
(`harness/nodes/crashes/site.py`). The mark of one then hides the other. Two signs of that give a warning:

- One mark has covered several signatures. A mark of an earlier release does so if its crash has several names today.
  A mark with an offset covers all offsets of its module in other builds.
- The call paths of one signature part, at a *fork*. If `get` crashes once below `load` and once below `apply`, the
  warning says "get has the callers apply, load".

Neither sign fails the night, since one bug may have several callers.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import zip_longest

from msgspec.structs import replace

from splitbrain.harness.campaigns.failure_groups import CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.sightings import TargetSighting
from splitbrain.harness.diagnosis.marks import MARK_FORMAT, KnownFailure
from splitbrain.harness.diagnosis.signatures import BUILD, parse_signature
from splitbrain.harness.outcome import Check

MAX_NAMED_CRASHES = 3


def add_covered_crashes(
    groups: Sequence[GroupSummary], earlier: Iterable[CampaignSummary], known: Sequence[KnownFailure]
) -> list[GroupSummary]:
    """Follows `judge_group`. Earlier nights count too, since two rare crashes seldom share a night."""
    covered: dict[KnownFailure, list[TargetSighting]] = {}
    for group in (*groups, *(group for campaign in earlier for group in campaign.groups)):
        for sighting in group.sightings:
            for entry in sighting.find_entries(known) if _can_be_told_apart(sighting) else ():
                covered.setdefault(entry, []).append(sighting)
    result = []
    for group in groups:
        own = {entry: seen for entry, seen in covered.items() if not entry.planted and set(seen) & set(group.sightings)}
        sightings = [*group.sightings, *(sighting for seen in own.values() for sighting in seen)]
        last_words = list(dict.fromkeys(words for sighting in sightings for words in sighting.last_words))
        warnings = [text for entry, seen in own.items() if (text := _warn_of_several(entry, seen))]
        if not warnings and (fork := _find_fork(group.sightings, sightings)):
            subject = "its mark covers crashes with" if own else "its crashes have"
            warnings.append(f"{subject} different stacks, which may be several bugs: {fork}")
        result.append(replace(group, last_words=last_words, warnings=[*group.warnings, *warnings]))
    return result


def _can_be_told_apart(sighting: TargetSighting) -> bool:
    """The signature of a crash in an earlier night may be one by other rules, and so differ for no other reason."""
    is_crash = parse_signature(sighting.failure.signature).rule in {Check.EXIT, Check.LOG, Check.ASSERTION}
    return len(sighting.failure.all_signatures) > 1 or (is_crash and sighting.mark_format == MARK_FORMAT)


def _warn_of_several(entry: KnownFailure, seen: Sequence[TargetSighting]) -> str | None:
    errors = [parse_signature(each.failure.signature).error for each in seen]
    builds = (build for each in seen for build in BUILD.findall(each.failure.signature))
    # Offsets tell crashes apart only within one build.
    by_build = ([error for error in errors if build in error] for build in dict.fromkeys(builds))
    candidates = entry.list_merged_errors([each.failure for each in seen]), *by_build
    names = [f'"{error or "no message"}"' for error in max(map(dict.fromkeys, candidates), key=len)]
    if len(names) < 2:
        return None
    kind = "outages" if parse_signature(entry.signature).rule == Check.LIVENESS else "crashes"
    return (
        f'the mark "{entry.signature}" has covered {len(names)} different {kind} ({_join_first(names)});'
        " remove its entry, and mark each of them"
    )


def _find_fork(tonight: Sequence[TargetSighting], all_nights: Sequence[TargetSighting]) -> str | None:
    """Says where the call paths of one signature part. Lines move with a rebuild, so they count only within a build."""
    comparable: dict[object, list[tuple[str, ...]]] = {}
    for sighting in all_nights:
        paths = (
            tuple(_drop_line(frame, is_site=not index) for index, frame in enumerate(path))
            for path in sighting.call_paths
        )
        comparable.setdefault(parse_signature(sighting.failure.signature).error, []).extend(paths)
    for sighting in tonight:
        comparable.setdefault((sighting.target, sighting.failure.signature), []).extend(sighting.call_paths)
    for same in comparable.values():
        callee = ""
        for frames in zip_longest(*same):  # A stack may have been cut short.
            names = sorted(set(filter(None, frames)))
            if len(names) > 1:
                listed = _join_first(names)
                return f"{callee} has the callers {listed}" if callee else f"they are in {listed}"
            callee = names[0].partition(" (")[0]
    return None


def _drop_line(frame: str, *, is_site: bool) -> str:
    """A column, which Rust prints, outlasts most rebuilds. It tells apart two methods of one name in one file."""
    column = re.search(r":\d+:(\d+)\)$", frame) if is_site else None
    return frame.partition(" (")[0] + (f" (column {column[1]})" if column else "")


def _join_first(names: Sequence[str]) -> str:
    return ", ".join(names[:MAX_NAMED_CRASHES]) + (", ..." if len(names) > MAX_NAMED_CRASHES else "")
