"""Finds the crash that a failure has followed every time: one in the first start, or one at a certain crash point.

Chaos then does without that crash, and keeps all other kills. That is a guess, which corrects itself: once the failure
shows without the crash, its wider conditions are avoided again (`avoidance.py`).
"""

from __future__ import annotations

from splitbrain.harness.config.plan import SparedCrashes
from splitbrain.harness.diagnosis.evidence import LearnedFailure
from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.search.history import SearchHistory


def find_needed_crashes(learned: LearnedFailure, history: SearchHistory) -> SparedCrashes | None:
    """The trials of experiments do not count, since they only repeat the faults of a run."""
    trials = {run.run for run in history.observations if run.experiment}
    suspects = [history.suspect_crashes.get(run, ()) for run in learned.sightings if run not in trials]
    if not suspects:
        return None
    if all(any(crash.phase is NodePhase.FIRST_START for crash in crashes) for crashes in suspects):
        return SparedCrashes(first_start=True)
    shared_points = set.intersection(*({crash.point for crash in crashes} for crashes in suspects))
    return SparedCrashes(points=tuple(sorted(shared_points))) if shared_points else None


def describe_spared_crashes(spared: SparedCrashes) -> list[str]:
    points = [f"a crash at `{point}`" for point in spared.points]
    return ["a kill during the first start", *points] if spared.first_start else points
