"""Chooses the length of a chaos run for which the user has named none.

The *overhead* of a run is the time that it takes beyond its planned length. A store that is slow to start or to check
gets longer runs to make up for that.
"""

from __future__ import annotations

import math

from splitbrain.harness.config.spec import EXTERNAL_CLUSTER, RunSpec

LOAD_PER_OVERHEAD = 5
MAX_RUN_SECONDS = 120.0
MIN_RUNS_PER_BUDGET = 4  # Only new runs vary the settings.
MIN_RUNS_AFTER_VIOLATION = 15  # It takes many to show what a failure needs.


def choose_run_seconds(
    spec: RunSpec, overhead_seconds: float, budget_seconds: float, remaining_seconds: float, *, has_violation: bool
) -> float:
    """An external store would get more data than its first run has announced."""
    is_fixed = "seconds" in spec.explicit_fields or not spec.varies_settings or spec.cluster == EXTERNAL_CLUSTER
    if is_fixed or math.isinf(budget_seconds):
        return spec.seconds
    min_runs = MIN_RUNS_AFTER_VIOLATION if has_violation else MIN_RUNS_PER_BUDGET
    limit_seconds = min(MAX_RUN_SECONDS, budget_seconds / min_runs, remaining_seconds)
    return max(spec.seconds, round(min(LOAD_PER_OVERHEAD * overhead_seconds, limit_seconds), 0))
