"""Loads the adapter of a run, builds its store, and finds out what the store allows."""

from __future__ import annotations

from functools import partial

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapter_check.conformance import ClusterOpener
from splitbrain.harness.adapter_check.server_probe import fit_adapter_to_server
from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError, StartupError
from splitbrain.harness.clusters.external_cluster import open_external_cluster
from splitbrain.harness.config.node_counts import parse_node_count_per_role
from splitbrain.harness.config.plan import Plan, StoreFit, make_plan
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER, RunSpec
from splitbrain.harness.config.store_defaults import fit_to_store
from splitbrain.harness.driver.scenario import default_simulator_parameters
from splitbrain.harness.runner.footprint import announce_probe
from splitbrain.harness.runner.real_cluster_session import choose_cluster_start_function
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.build_blame import blame_build, get_build_blame
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress


def set_up_store(
    spec: RunSpec, progress: ProgressReporter, settings: tuple[str, ...] | None = None, *, is_repeated: bool = False
) -> tuple[PreparedAdapter, StoreFit]:
    """Loads the adapter of a new run, and returns it with what its store allows.

    Under chaos, the seed draws the store's varied settings, unless they are given as `settings`. With `is_repeated`, an
    earlier run of the series has already printed what the store allows.
    """
    plan = make_plan(spec)
    if settings is None and not spec.varies_settings:
        settings = spec.varied_options
    adapter = _prepare_builds(plan, default_simulator_parameters(plan), progress, settings)
    if is_repeated and not adapter.capabilities.varied_options:
        progress = SilentProgress()
    adapter = _probe_server(spec, adapter, progress)
    return adapter, fit_to_store(spec, adapter.capabilities, progress.print_message)


def prepare_plan_adapter(plan: Plan, conditions: Conditions, progress: ProgressReporter) -> PreparedAdapter:
    """Loads the adapter of a stored plan, with the settings of that plan."""
    return _prepare_builds(plan, conditions, progress, plan.varied_options)


def _prepare_builds(
    plan: Plan, conditions: Conditions, progress: ProgressReporter, varied_options: tuple[str, ...] | None
) -> PreparedAdapter:
    settings = {
        "cluster": plan.cluster,
        "seed": plan.seed,
        "node_count": plan.nodes,
        "limits": msgspec.to_builtins(conditions.limits),
    }
    role_counts = parse_node_count_per_role(plan.role_counts)

    def prepare_build(build: str) -> PreparedAdapter:
        try:
            return find_and_set_up_adapter(
                plan.system, build, settings, progress.print_message, plan.options, varied_options, role_counts
            )
        except (UsageError, ClusterError) as error:
            if plan.other_build and (blame := get_build_blame(error)):
                error.args = (f"in the build {build}: {error}",)
                blame_build(error, blame.stage, is_other_build=build == plan.other_build)
            raise

    adapter = prepare_build(plan.build)
    if plan.other_build:
        return replace(adapter, other_build=prepare_build(plan.other_build))
    return adapter


def _probe_server(spec: RunSpec, adapter: PreparedAdapter, progress: ProgressReporter) -> PreparedAdapter:
    """Returns the adapter without what its server lacks. An adapter with its own client is returned as it is."""
    protocol = adapter.capabilities.protocol
    if protocol is None:
        return adapter
    plan = make_plan(spec, fit_to_store(spec, adapter.capabilities))  # This refuses wrong options before a node starts.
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
