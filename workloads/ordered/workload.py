"""Declares the workload `ordered`. docs/ordered.md is the guide."""

from __future__ import annotations

from splitbrain.checker.ordered.records import FUNCTIONS
from splitbrain.workloads.adapter_checks import AdapterCheck
from splitbrain.workloads.ordered.adapter_checks import check_requests, list_sample_updates
from splitbrain.workloads.ordered.generator import NAME, OrderedGenerator, classify_request, list_final_requests
from splitbrain.workloads.ordered.kinds import OPTIONAL_OPERATIONS, REQUEST_KINDS
from splitbrain.workloads.ordered.versions import SeenVersions
from splitbrain.workloads.workload import Workload

ORDERED = Workload(
    name=NAME,
    model="ordered",
    description="conditional updates, scans, range deletes, old revisions and transactions on keys of many shapes",
    kinds=FUNCTIONS,
    generator=OrderedGenerator,
    update="put",
    key="ord-healed-",
    value=lambda number: {"key": "a", "value": number},
    adapter_methods={f: f"ordered-{f}" for f in FUNCTIONS},
    final="get",
    final_arguments=list_final_requests,
    returns_value=frozenset(FUNCTIONS),
    reads=frozenset({"scan"}),
    adapter_checks=(AdapterCheck("trying requests on ordered keys", check_requests, ("ordered-get", "ordered-put")),),
    sample_updates=list_sample_updates,
    request_kinds=REQUEST_KINDS,
    classify=classify_request,
    optional_operations=frozenset(OPTIONAL_OPERATIONS),
    binder=SeenVersions,
    is_flexible=True,
)
