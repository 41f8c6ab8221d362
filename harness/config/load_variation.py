"""Says what chaos may vary about the load of a run on real nodes, and describes what it drew.

`--vary-load` takes aspects, such as `rate`. It also takes the choices that otherwise depend on earlier runs: `opening`,
and `-KIND` for a kind of request that the run omits. So its words and the seed determine the load.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.workloads.catalog import BUILT_IN_WORKLOADS, WORKLOADS
from splitbrain.workloads.request_kinds import select_request_kinds

ALL, NONE, OPENING = "all", "none", "opening"


class LoadAspect(StrEnum):
    RATE = "rate"
    CLIENTS = "clients"
    KEYS = "keys"
    WORKLOADS = "workloads"
    REQUESTS = "requests"


def validate_load_variation(plan: Plan) -> None:
    """Checks `--vary-load`, except for its kinds of request, which depend on the adapter."""
    for word in plan.vary_load:
        if not word.startswith("-"):
            require_known_name("--vary-load value", word, (*LoadAspect, ALL, NONE, OPENING))
    if NONE in plan.vary_load and len(plan.vary_load) > 1:
        raise UsageError("--vary-load has both none and a name: give one of the two")
    if set(plan.vary_load) - {NONE} and not plan.varies_settings:
        raise UsageError("--vary-load needs --faults chaos on real nodes")


def can_pause_load(plan: Plan) -> bool:
    return len(list_flexible_workloads(plan)) == len(plan.workloads)


def list_flexible_workloads(plan: Plan) -> list[str]:
    return [name for name in plan.workloads if name in WORKLOADS and WORKLOADS[name].is_flexible]


def _list_optional_requests_of_workload(name: str) -> list[str]:
    """Returns the kinds of request that chaos and `shrink` may omit. Those that a user's copy inherits do not count."""
    workload = WORKLOADS[name]
    if workload_source_file(name) and any(
        workload.request_kinds is other.request_kinds for other in BUILT_IN_WORKLOADS
    ):
        return []
    return list(filter(workload.can_skip, workload.request_kinds))


def list_optional_requests(plan: Plan) -> list[str]:
    """Returns the kinds of request that are on, and that chaos and `shrink` may omit."""
    kinds = {kind for name in plan.workloads for kind in _list_optional_requests_of_workload(name)}
    kinds.update(plan.adapter_requests)
    return sorted(kinds.difference(select_request_kinds(kinds, plan.disabled_requests)))


def list_disabled_requests_of_workload(plan: Plan, name: str) -> list[str]:
    omitted = select_request_kinds(_list_optional_requests_of_workload(name), plan.omitted_requests)
    return [*plan.skip_requests, *plan.list_unsupported_requests(), *omitted]


def list_enabled_requests(plan: Plan) -> list[str]:
    kinds = set(plan.adapter_requests).intersection(list_optional_requests(plan))
    for name in plan.workloads:
        skipped = WORKLOADS[name].select_skipped_kinds(list_disabled_requests_of_workload(plan, name))
        kinds |= set(WORKLOADS[name].list_request_kinds()) - skipped
    return sorted(kinds)


def describe_varied_load(plan: Plan) -> str | None:
    """Returns one line about the periods of the load, or None if it is steady."""
    periods, parts = plan.load_periods, []
    if plan.opening_seconds:
        parts.append(f"an opening of {plan.opening_seconds:.2g} s")
    if plan.rate and any(period.rate_scale != 1 for period in periods):
        parts.append(f"{_format_range(plan.rate * period.rate_scale for period in periods)} operations/s")
    if any(period.clients for period in periods):
        counts = (min(period.clients or plan.concurrency, plan.concurrency) for period in periods)
        parts.append(f"{_format_range(counts)} clients")
    if any(period.key_scale != 1 for period in periods):
        parts.append(f"{_format_range(period.key_scale for period in periods)} times the keys")
    if idle_seconds := [period.idle_seconds for period in periods if period.idle_seconds]:
        parts.append(f"idle periods of {_format_range(idle_seconds)} s")
    if any(period.resting_workloads for period in periods):
        parts.append("changing workloads")
    if any(period.omitted_requests for period in periods):
        parts.append("changing kinds of request")
    return ", ".join(parts) or None


def _format_range(values: Iterable[float]) -> str:
    lowest, *others = sorted(set(values))
    return f"{lowest:g} to {others[-1]:g}" if others else f"{lowest:g}"
