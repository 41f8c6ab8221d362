"""Describes in a few lines what a search has covered."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.ground.crash_coverage import PointSummary
from splitbrain.harness.phrases import counted
from splitbrain.harness.reports.crash_points import describe_coverage
from splitbrain.harness.search.coverage import SearchCoverage


def coverage_lines(coverage: SearchCoverage, crash_points: Sequence[PointSummary]) -> list[str]:
    totals = coverage.so_far
    tried = sum(kind.total_tries > 0 for kind in coverage.kinds)
    lines = [
        f"{totals.seconds:.0f} s in {counted(totals.runs, 'run')} so far",
        f"{counted(totals.elections, 'election')}, {counted(totals.restarts, 'restart')}",
        f"{tried} of {len(coverage.kinds)} kinds of faults tried",
    ]
    if crash_points:
        lines.append(describe_coverage(crash_points))
    return lines
