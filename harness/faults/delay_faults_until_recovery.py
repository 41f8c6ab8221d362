"""Decides when the nemesis waits so that a cluster can recover.

A schedule is generated before the run, for a store that replaces its leader within a second or two. A slower store, or
one with few nodes under many fault types, would get the next fault before it has recovered, and would stay down for
the whole run. Nothing can go wrong in a store that serves no client, so such a run tests nothing. Therefore no new
fault starts while the cluster has been available for too small a share of the time, or has served too few updates.
Faults that are active still end as planned.

This module is pure. Times are nanoseconds from the start of the run.
"""

from __future__ import annotations

from splitbrain.harness.util.units import SECOND

MIN_AVAILABLE_TIME_SHARE = 1 / 3
# New faults wait while throughput is below this share of the fault-free rate. It is twice what a run needs to pass.
MIN_THROUGHPUT_SHARE = 0.2
# For this long after faults begin, they start on time even if the cluster is unavailable, so that they can overlap.
INITIAL_GRACE_NS = 4 * SECOND
# Fault schedules assume that the cluster is unavailable for about this long after a fault.
EXPECTED_OUTAGE_NS = 2 * SECOND
# If a store recovers slowly, faults wait until it has served enough updates to make up for this many future outages.
# One spare outage would not be enough, because overlapping faults can cause several elections in a row.
RESERVE_OUTAGE_COUNT = 3
# A pause between updates is an outage if it is this many times longer than usual, and exceeds `MIN_OUTAGE_NS`.
# A fixed limit alone would not do, because long pauses between updates are normal at low request rates.
OUTAGE_GAP_FACTOR = 5
MIN_OUTAGE_NS = SECOND // 4


class FaultPacer:
    """Measures how well a cluster serves under faults, from the updates that it acknowledges."""

    def __init__(self) -> None:
        self._baseline_updates = 0
        self._updates_under_faults = 0
        self._last_update_ns = 0
        self._available_ns = 0
        self._longest_outage_ns = 0

    def record_update(self, now_ns: int, faults_start_ns: int) -> None:
        """Records an acknowledged update. The updates before the first fault establish the baseline rate."""
        if now_ns <= faults_start_ns:
            self._baseline_updates += 1
        else:
            gap_ns = now_ns - self._last_update_ns
            usual_gap_ns = faults_start_ns // max(1, self._baseline_updates)
            available_ns = min(gap_ns, max(MIN_OUTAGE_NS, OUTAGE_GAP_FACTOR * usual_gap_ns))
            self._updates_under_faults += 1
            self._available_ns += available_ns
            self._longest_outage_ns = max(self._longest_outage_ns, gap_ns - available_ns)
        self._last_update_ns = now_ns

    def needs_recovery(self, now_ns: int, faults_start_ns: int, faults_end_ns: int, time_scale: float) -> bool:
        """Returns whether the cluster must serve for a while before the next fault starts."""
        if not self._baseline_updates:
            # Without updates in the workload, availability cannot be measured, so faults are never delayed.
            return False
        grace_ns = INITIAL_GRACE_NS * time_scale
        elapsed_ns = now_ns - faults_start_ns - grace_ns
        if self._available_ns < MIN_AVAILABLE_TIME_SHARE * elapsed_ns:
            return True
        # The run may end before a slow store makes up for its next outage, so it must serve those updates in advance.
        reserve_ns = RESERVE_OUTAGE_COUNT * max(0.0, self._longest_outage_ns - EXPECTED_OUTAGE_NS * time_scale)
        horizon_ns = min(elapsed_ns + reserve_ns, faults_end_ns - faults_start_ns - grace_ns)
        fault_free_updates = self._baseline_updates * horizon_ns / faults_start_ns
        return self._updates_under_faults < MIN_THROUGHPUT_SHARE * fault_free_updates
