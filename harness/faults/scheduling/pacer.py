"""Delays new faults while the cluster is not serving enough requests.

The fault schedule assumes that a store replaces its leader within a second or two. A slower store could get each fault
before it has recovered from the last, and stay down for the whole run. The same can happen to a small cluster with many
fault types. Such a run tests nothing, because clients get no responses to check.

So no new fault starts while the cluster's uptime or its number of updates is too low. Active faults still end as
planned.

This module has no side effects. Times are nanoseconds from the start of the run.
"""

from __future__ import annotations

from splitbrain.harness.util.units import SECOND

MIN_AVAILABLE_TIME_SHARE = 1 / 3
# No new fault starts while the store's throughput is below 20 % of what it was before the faults. A run needs 10 % to
# pass, so this leaves a safety margin.
MIN_THROUGHPUT_SHARE = 0.2
# For this long after faults begin, no fault is delayed, however low the cluster's availability or throughput is. That
# lets the first faults overlap as planned.
INITIAL_GRACE_NS = 4 * SECOND
# Fault schedules assume that the cluster is unavailable for about this long after a fault.
EXPECTED_OUTAGE_NS = 2 * SECOND
# A run needs a minimum average throughput to pass, and every outage lowers the average. So a store that recovers slowly
# must build up a reserve: the next fault waits until the store has served enough extra updates to make up for this many
# future outages. A reserve for one outage would be too small, because overlapping faults can cause several elections in
# a row.
RESERVE_OUTAGE_COUNT = 3
# A pause between updates counts as an outage if it exceeds both `MIN_OUTAGE_NS` and the usual pause multiplied by this
# factor. A fixed limit alone would not work, because long pauses are normal at low request rates.
OUTAGE_GAP_FACTOR = 5
MIN_OUTAGE_NS = SECOND // 4
MIN_CHAOS_UPTIME_SHARE = 1 / 4
# Chaos lowers the rate at times, and most requests may be reads or conflicts.
MAX_REQUESTS_PER_CHAOS_UPDATE = 30


class ChaosPacer:
    """Paces chaos, which has no baseline, by uptime alone. A single node would otherwise hardly ever serve."""

    def __init__(self, rate: float, time_scale: float) -> None:
        usual_gap_ns = MAX_REQUESTS_PER_CHAOS_UPDATE * SECOND / rate if rate else 0
        self._min_outage_ns = max(MIN_OUTAGE_NS * time_scale, usual_gap_ns)
        self._grace_ns = INITIAL_GRACE_NS * time_scale
        self._last_update_ns = 0
        self._available_ns = 0.0

    def record_update(self, now_ns: int) -> None:
        self._available_ns += min(now_ns - self._last_update_ns, self._min_outage_ns)
        self._last_update_ns = now_ns

    def needs_recovery(self, now_ns: int) -> bool:
        """Returns False until the first update, since a workload may have none."""
        return 0 < self._available_ns < MIN_CHAOS_UPTIME_SHARE * (now_ns - self._grace_ns)


class FaultPacer:
    """Tracks the cluster's uptime and throughput under faults, to decide when the next fault must wait."""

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
        """Returns whether the next fault must wait, because the cluster's uptime or throughput has been too low."""
        if not self._baseline_updates:
            # Without updates in the workload, availability cannot be measured, so faults are never delayed.
            return False
        grace_ns = INITIAL_GRACE_NS * time_scale
        elapsed_ns = now_ns - faults_start_ns - grace_ns
        if self._available_ns < MIN_AVAILABLE_TIME_SHARE * elapsed_ns:
            return True
        # A run passes only if its average throughput is high enough. A long outage just before the end could pull the
        # average below that limit, with no time left to recover. So if this store has had long outages, require extra
        # updates before the next fault starts.
        reserve_ns = RESERVE_OUTAGE_COUNT * max(0.0, self._longest_outage_ns - EXPECTED_OUTAGE_NS * time_scale)
        horizon_ns = min(elapsed_ns + reserve_ns, faults_end_ns - faults_start_ns - grace_ns)
        fault_free_updates = self._baseline_updates * horizon_ns / faults_start_ns
        return self._updates_under_faults < MIN_THROUGHPUT_SHARE * fault_free_updates
