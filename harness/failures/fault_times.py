"""Reads the start and end of faults that are scheduled at fixed times, rather than by event triggers."""

from __future__ import annotations

from splitbrain.harness.cluster import Fault


def has_fixed_times(fault: Fault) -> bool:
    return isinstance(fault.at, int) and isinstance(fault.until, int)


def scheduled_start_time_ns(fault: Fault) -> int:
    assert isinstance(fault.at, int), f"{fault.id} starts at an event, not at a fixed time"
    return fault.at


def scheduled_end_time_ns(fault: Fault) -> int:
    assert isinstance(fault.until, int), f"{fault.id} ends at an event, not at a fixed time"
    return fault.until
