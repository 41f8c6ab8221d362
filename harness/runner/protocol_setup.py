"""Prepares a run with a protocol client: says what it assumes, and probes the plan's server."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from splitbrain.harness.adapter_check.conformance import ClusterOpener
from splitbrain.harness.adapter_check.server_probe import fit_adapter_to_server
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import StartupError
from splitbrain.harness.clusters.external_cluster import open_external_cluster
from splitbrain.harness.config.plan import EXTERNAL_CLUSTER, Plan
from splitbrain.harness.config.store_defaults import fit_plan_to_adapter
from splitbrain.harness.runner.footprint import announce_probe
from splitbrain.harness.runner.real_cluster_session import choose_cluster_start_function
from splitbrain.harness.util.progress import ProgressReporter


def probe_server(plan: Plan, adapter: PreparedAdapter, progress: ProgressReporter) -> PreparedAdapter:
    """Returns the adapter without what its server lacks. An adapter with its own client is returned as it is."""
    protocol = adapter.capabilities.protocol
    if protocol is None:
        return adapter
    plan = fit_plan_to_adapter(plan, adapter.capabilities)  # Wrong options are refused before any node starts.
    assumptions = dict(protocol.assumptions)
    if plan.promises != adapter.capabilities.consistency_model:
        assumptions["consistency_model"] = f"the consistency model is {plan.promises}"
    for attribute, text in assumptions.items():
        progress.print_message(f"assuming that {text} (attribute {attribute})")
    announce = partial(announce_probe, plan, progress)
    open_cluster: ClusterOpener = partial(open_external_cluster, plan.at, announce=announce)
    if plan.cluster != EXTERNAL_CLUSTER:
        open_cluster = choose_cluster_start_function(plan.cluster, adapter)
    try:
        return fit_adapter_to_server(
            adapter, open_cluster, progress.print_message, plan.nodes, plan.skip_requests, plan.at
        )
    except StartupError as error:
        if plan.cluster == EXTERNAL_CLUSTER:
            raise
        return replace(adapter, failed_probe=error)
