"""Finds and checks the kinds of request that the user or the adapter turns off."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.adapters.declarations.consistency_levels import list_unpromised_requests
from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.adapters.protocol_clients.base import NOT_IN_CLIENT
from splitbrain.harness.config.spec import RunSpec
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.text import join_with_and
from splitbrain.workloads.catalog import BUILT_IN_WORKLOADS, WORKLOADS


def validate_request_kinds(names: Iterable[str], adapter_kinds: Iterable[str], source: str) -> None:
    """Raises `UsageError` for a name that no workload and no adapter declares. `source` says where it was given."""
    workloads = (*BUILT_IN_WORKLOADS, *WORKLOADS.values())  # A user's workload may have replaced a built-in one.
    kinds = {*adapter_kinds, *(kind for workload in workloads for kind in workload.list_request_kinds())}
    for name in names:
        try:
            require_known_name("kind of request", name, kinds | {kind.partition(":")[0] for kind in kinds})
        except UsageError as error:
            raise UsageError(f"{source}: {error}") from error


def remove_skipped_workloads(workloads: Iterable[str], skipped: Iterable[str], *, are_named: bool) -> tuple[str, ...]:
    """Returns the workloads that can do without the skipped kinds.

    Raises `UsageError` if none can, or if one cannot although the user has named it.
    """
    remaining, conflict = [], None
    for name in workloads:
        workload = WORKLOADS[name]
        if needed := [kind for kind in skipped if kind in workload.kinds and not workload.can_skip(kind)]:
            conflict = f"workload {name!r} cannot do without the skipped {join_with_and(needed)} requests"
        else:
            remaining.append(name)
    if conflict and (are_named or not remaining):
        raise UsageError(f"{conflict}; choose another --workload")
    return tuple(remaining)


def validate_skipped_requests(spec: RunSpec, capabilities: AdapterCapabilities) -> None:
    validate_request_kinds(spec.skip_requests, capabilities.request_kinds, "--skip-requests")
    validate_request_kinds(capabilities.skip_requests, capabilities.request_kinds, f"{capabilities.name}.skip_requests")
    omitted = [word[1:] for word in spec.vary_load if word.startswith("-")]
    validate_request_kinds(omitted, capabilities.request_kinds, "--vary-load")


def list_unsupported_requests(
    workloads: Iterable[str], consistency_model: str, capabilities: AdapterCapabilities
) -> tuple[tuple[str, str], ...]:
    """Returns the kinds of request that the adapter does not send, each with the reason."""
    reasons = {}
    for name in workloads:
        workload = WORKLOADS[name]
        for kind in sorted(workload.select_skipped_kinds(list_unpromised_requests(consistency_model))):
            reasons[kind] = f"not covered by {consistency_model}"
        for f in sorted(workload.optional_operations):
            method = workload.asked(f).replace("-", "_")
            if method not in capabilities.methods:
                reasons[f] = _explain_missing_method(method, capabilities)
    reasons |= capabilities.skip_requests
    return tuple(reasons.items())


def _explain_missing_method(method: str, capabilities: AdapterCapabilities) -> str:
    if capabilities.protocol is None:
        return "the adapter lacks the method"
    if method in capabilities.protocol.client_methods:
        return "left out by the probe or the adapter"
    return NOT_IN_CLIENT
