"""Looks up seeds that are known to show a planted bug, so that tests need not search for one."""

from __future__ import annotations

from splitbrain.harness.campaigns.bug_detection_stats import read_bug_detection_stats


def get_recorded_seed(bug: str) -> int:
    """Returns the seed of a short chaos run that shows the bug. test_bug_detection_stats.py checks these seeds."""
    (seed,) = (row.seed for row in read_bug_detection_stats() if row.bug == bug)
    assert seed is not None, f"no seed is recorded for {bug}"
    return seed
