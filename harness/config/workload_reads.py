"""Says which of a run's workloads Splitbrain can read without their generators, and how their updates erase."""

from __future__ import annotations

from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.overwrites import OVERWRITES_BY_MODEL, Overwrites, UnknownOverwrites


def can_read_at_any_time(name: str) -> bool:
    """Returns whether the workload's final reads can be built, and sent in mid-run, without its generator."""
    workload = WORKLOADS[name]
    if workload_source_file(name) and hasattr(workload.generator(0), "final_ops"):
        return False
    return not workload.timer_seconds


def find_overwrites(name: str) -> Overwrites | None:
    """Returns None if the workload's updates erase nothing, or if it cannot be read."""
    workload = WORKLOADS[name]
    if not can_read_at_any_time(name):
        return None
    if workload_source_file(name):
        return UnknownOverwrites(workload)
    rules = OVERWRITES_BY_MODEL.get(workload.model)
    return rules(workload) if rules else None
