"""Decides when the nemesis waits so that a cluster can recover.

A schedule is drawn before the run, for a store that replaces its leader within a second or two. A slower store, or
one with few nodes under many fault families, would be hit again before it has recovered and stay down for the whole
run. Nothing can go wrong in a store that serves nobody, so such a run tests nothing. Therefore no new fault starts
while the cluster has been available for too small a share of the time, or has served too few updates. Faults that are
active still end as planned.

This module is pure. Times are nanoseconds from the start of the run.
"""

from __future__ import annotations

from splitbrain.harness.cluster import NANOSECONDS

MIN_AVAILABLE_SHARE = 1 / 3  # of the time
MIN_THROUGHPUT_SHARE = 0.2  # of the throughput before the faults; twice what a pass requires
GRACE_NS = 4 * NANOSECONDS  # the first outage may last this long, so that the opening faults can overlap
USUAL_OUTAGE_NS = 2 * NANOSECONDS  # what schedules are drawn for
RESERVE_OUTAGES = 3  # overlapping faults can cause several elections in a row
MIN_GAP_NS = NANOSECONDS // 4
GAP_INTERVALS = 5  # at low rates, a gap is an outage only if it is this many times the usual one


class FaultPacer:
    """Measures how well a cluster serves under faults, from the updates that it acknowledges."""

    def __init__(self) -> None:
        self._baseline_updates = 0
        self._updates_under_faults = 0
        self._last_update_ns = 0
        self._available_ns = 0
        self._longest_outage_ns = 0

    def record_update(self, now_ns: int, faults_start_ns: int) -> None:
        """Records an acknowledged update. Those before the faults show how often updates usually come."""
        if now_ns <= faults_start_ns:
            self._baseline_updates += 1
        else:
            gap_ns = now_ns - self._last_update_ns
            usual_gap_ns = faults_start_ns // max(1, self._baseline_updates)
            available_ns = min(gap_ns, max(MIN_GAP_NS, GAP_INTERVALS * usual_gap_ns))
            self._updates_under_faults += 1
            self._available_ns += available_ns
            self._longest_outage_ns = max(self._longest_outage_ns, gap_ns - available_ns)
        self._last_update_ns = now_ns

    def needs_recovery(self, now_ns: int, faults_start_ns: int, faults_end_ns: int, time_scale: float) -> bool:
        """Returns whether the cluster must serve for a while before the next fault starts."""
        if not self._baseline_updates:
            return False  # the workload has no updates, so there is nothing to measure by
        elapsed_ns = now_ns - faults_start_ns - GRACE_NS * time_scale
        if self._available_ns < MIN_AVAILABLE_SHARE * elapsed_ns:
            return True
        # A store with long outages needs a reserve, because the run may end before it can make up for the next one.
        reserve_ns = RESERVE_OUTAGES * max(0.0, self._longest_outage_ns - USUAL_OUTAGE_NS * time_scale)
        horizon_ns = min(elapsed_ns + reserve_ns, faults_end_ns - faults_start_ns - GRACE_NS * time_scale)
        fault_free_updates = self._baseline_updates * horizon_ns / faults_start_ns
        return self._updates_under_faults < MIN_THROUGHPUT_SHARE * fault_free_updates
