"""Adjusts a run's workloads, faults and timeouts to what the store and its adapter support."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import SEQUENTIAL, SESSIONS
from splitbrain.harness.adapters.declarations.consistency_levels import (
    choose_consistency_model_to_check,
    explain_why_workload_is_unsupported,
)
from splitbrain.harness.adapters.loader import FALLBACK_METHODS, AdapterCapabilities
from splitbrain.harness.config.adapter_workloads import set_plan_workloads_from_adapter
from splitbrain.harness.config.custom_fault_names import validate_custom_fault_names
from splitbrain.harness.config.hidden_retries import describe_risk_of_hidden_retries, may_hide_retries
from splitbrain.harness.config.node_counts import validate_node_counts_against_roles
from splitbrain.harness.config.plan import Plan, StoreFit, make_plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.skipped_requests import (
    list_unsupported_requests,
    remove_skipped_workloads,
    validate_skipped_requests,
)
from splitbrain.harness.config.spec import CHAOS, EXTERNAL_CLUSTER, RunSpec
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.faults.admin.maintenance import MAINTENANCE, NO_MAINTENANCE_ACTIONS
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    POWER_CUTTING_TYPES,
    SCHEDULABLE_TYPES,
    expand_short_fault_name,
    get_named_kind,
    list_all_fault_variants,
    parse_fault_type_from_name,
    yield_names_to_custom_faults,
)
from splitbrain.harness.faults.compound.catalog import (
    COMPOUND,
    COMPOUND_FAULTS,
    OPERATOR_TYPES,
    expand_compound_fault_name,
    list_compound_faults_needing_leader,
)
from splitbrain.harness.faults.scheduling.aims import (
    does_fault_name_specify_target,
    expand_fault_name_per_target,
)
from splitbrain.harness.faults.storage.disk import DISK, DISK_ERROR_KINDS
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.topology import Topology
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.secrets.references import hide_secrets_in_options
from splitbrain.harness.util.text import join_with_and
from splitbrain.workloads.catalog import DEFAULT_WORKLOAD_GROUPS, WORKLOADS
from splitbrain.workloads.workload import Workload

DEFAULT_FAULTS_FOR_VOLATILE_STORES = ("partition", "pause")
# The default requests per second for a system with several kinds of node, such as an application and its database. Each
# request then passes through several programs on one machine. At the usual, higher rate, almost every request could
# time out, and the run would test nothing.
DEFAULT_RATE_WITH_ROLES = 60.0
DEFAULT_RATE_WITH_PROTOCOL = 150.0  # Its requests, such as transactions and listings, cost many times a plain read.
MIN_CLIENTS_OF_LIGHT_LOAD = 12
CLIENTS_PER_NODE_OF_LIGHT_LOAD = 3


def fit_to_store(
    spec: RunSpec, capabilities: AdapterCapabilities, log_message: Callable[[str], None] = lambda _: None
) -> StoreFit:
    """Decides the workloads, faults and timeouts of a run from the spec and from what the adapter supports.

    Raises:
        UsageError: The adapter supports no workload, or does not support a workload or fault that the user requested.
    """
    plan = apply_adapter_node_roles_to_plan(make_plan(spec), capabilities)
    validate_custom_fault_names(plan.system, capabilities.custom_faults, plan.faults)
    consistency_model = plan.promises if "promises" in plan.explicit_fields else capabilities.consistency_model
    workloads, workload_files, uses_defaults = _fit_workloads(plan, capabilities, consistency_model)
    faults, requested_faults = _fit_faults(plan, capabilities, log_message)
    if uses_defaults or workloads != plan.workloads:
        subject = "the workload is" if len(workloads) == 1 else "the workloads are"
        log_message(f"{subject} {join_with_and(workloads)}, to suit {plan.system}; choose others with --workload")
    validate_skipped_requests(spec, capabilities)
    fit = StoreFit(
        cluster=plan.cluster,
        nodes=plan.nodes,
        rate=plan.rate,
        concurrency=plan.concurrency,
        workloads=workloads,
        workload_files=workload_files,
        faults=faults,
        promises=consistency_model,
        options=hide_secrets_in_options(plan.options),
        varied_options=capabilities.varied_options,
        requested_workloads=plan.workloads if workloads != plan.workloads else (),
        requested_faults=requested_faults,
        fields_set_by_roles=plan.fields_set_by_roles,
        roles=plan.roles,
        has_leader=capabilities.has_leader,
        has_local_state=capabilities.has_local_state,
        survives_first_start_crash=capabilities.survives_first_start_crash,
        time_scale=plan.time_scale * capabilities.time_scale,
        operation_timeout_ms=round(plan.operation_timeout_ms * capabilities.client_timeout_seconds),
        attempt_timeout_ms=round(plan.attempt_timeout_ms * capabilities.client_timeout_seconds),
        may_hide_retries=may_hide_retries(plan, workloads, capabilities),
        custom_faults=plan.custom_faults,
        adapter_requests=tuple(capabilities.request_kinds),
        unsupported_requests=list_unsupported_requests(workloads, consistency_model, capabilities),
    )
    if warning := describe_risk_of_hidden_retries(make_plan(spec, fit)):
        log_message(warning)
    return fit


def _fit_workloads(
    plan: Plan, capabilities: AdapterCapabilities, consistency_model: str
) -> tuple[tuple[str, ...], tuple[str, ...], bool]:
    """Returns the workloads, the files that define them, and whether neither the user nor the adapter named them."""
    has_default_workloads = plan.workloads == Plan().workloads and "workloads" not in plan.explicit_fields
    chosen = plan
    if has_default_workloads and capabilities.workloads:
        chosen = set_plan_workloads_from_adapter(plan, capabilities.workloads)
    use_defaults = has_default_workloads and not capabilities.workloads
    workloads = _choose_workloads(chosen, capabilities, consistency_model, use_defaults=use_defaults)
    skipped = (*plan.skip_requests, *capabilities.skip_requests)
    workloads = remove_skipped_workloads(workloads, skipped, are_named=not has_default_workloads)
    return workloads, chosen.workload_files, use_defaults


def _fit_faults(
    plan: Plan, capabilities: AdapterCapabilities, log_message: Callable[[str], None]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the faults, and the requested ones if they were replaced. Exclusions from chaos replace nothing."""
    faults = plan.faults
    if faults == Plan().faults and "faults" not in plan.explicit_fields and not plan.schedule:
        faults = _choose_default_faults(plan, capabilities, log_message)
    has_other_faults = faults != plan.faults
    if CHAOS in faults:
        exclusions = [f"-{fault_type}" for fault_type in _list_unsuitable_fault_types(plan.cluster, capabilities)]
        faults = (*faults, *(exclusion for exclusion in exclusions if exclusion not in faults))
        faults = _exclude_power_cuts_from_chaos(faults, plan.topology, capabilities, log_message)
    expanded_faults = _expand_compound_faults(plan, faults, capabilities)
    if CHAOS not in expanded_faults:
        for name in expanded_faults:
            _require_adapter_supports_fault(plan, name, capabilities)
    _require_faults_fit_nodes(plan, expanded_faults, capabilities)
    return expanded_faults, plan.faults if has_other_faults or expanded_faults != faults else ()


def apply_adapter_node_roles_to_plan(plan: Plan, capabilities: AdapterCapabilities) -> Plan:
    """Returns the plan with the node roles and custom faults that the adapter declares.

    With roles or a protocol client, the default rate and number of clients are lower. Raises `UsageError` if
    `--nodes` contradicts the roles.
    """
    if capabilities.roles and plan.cluster == EXTERNAL_CLUSTER:
        raise UsageError(
            "--cluster external cannot test a store with roles yet: --at does not say which node has which"
        )
    if capabilities.compose:
        plan = msgspec.structs.replace(plan, cluster="docker")
    validate_node_counts_against_roles(plan.node_counts, capabilities.roles)
    plan = msgspec.structs.replace(plan, custom_faults=tuple(capabilities.custom_faults))
    yield_names_to_custom_faults(plan.custom_faults)
    defaults: dict[str, Any]
    if capabilities.roles:
        topology = Topology(capabilities.roles)
        defaults = {"nodes": len(topology.node_ids), "rate": DEFAULT_RATE_WITH_ROLES}
        server_count = len(topology.client_nodes)
    elif capabilities.protocol:
        defaults = {"rate": DEFAULT_RATE_WITH_PROTOCOL}
        server_count = plan.nodes
    else:
        return plan
    defaults["concurrency"] = max(MIN_CLIENTS_OF_LIGHT_LOAD, CLIENTS_PER_NODE_OF_LIGHT_LOAD * server_count)
    fields = {name: value for name, value in defaults.items() if plan.has_default(name)}
    return msgspec.structs.replace(plan, roles=capabilities.roles, fields_set_by_roles=tuple(fields), **fields)


def _choose_default_faults(
    plan: Plan, capabilities: AdapterCapabilities, log_message: Callable[[str], None]
) -> tuple[str, ...]:
    """Returns the fault types to inject if the user has not passed --faults."""
    if capabilities.default_faults is not None:
        names = [name.strip() for name in capabilities.default_faults.split(",")]
        faults = tuple(expand_short_fault_name(name) for name in names if name not in {"", "none"})
        try:
            validate_plan(msgspec.structs.replace(plan, faults=faults))
            validate_custom_fault_names(plan.system, capabilities.custom_faults, faults)
            _require_faults_fit_nodes(plan, faults, capabilities)
        except UsageError as error:
            raise UsageError(f"{capabilities.name}.faults is {capabilities.default_faults!r}: {error}") from error
        log_message(f"the faults are {join_with_and(faults) or 'none'}, set by the adapter; --faults overrides that")
        return faults
    if not capabilities.durable:
        faults = DEFAULT_FAULTS_FOR_VOLATILE_STORES
        log_message(f"the faults are {' and '.join(faults)}, since killed nodes of this store lose their data")
        return faults
    return plan.faults


def _require_faults_fit_nodes(plan: Plan, faults: Sequence[str], capabilities: AdapterCapabilities) -> None:
    """Raises `UsageError` if a fault targets nodes that this store does not have, or that the fault cannot affect."""
    if plan.schedule:
        _require_schedule_fits_nodes(plan)
        return
    topology = capabilities.describe_topology(plan.node_ids)
    for name in faults:
        fault_type, colon, rest = name.partition(":")
        if fault_type not in (*SCHEDULABLE_TYPES, *plan.custom_faults):
            continue
        if plan.roles or (colon and rest not in list_all_fault_variants(fault_type)):
            expand_fault_name_per_target(name, topology)
            _require_adapter_supports_fault(plan, name, capabilities)


def _require_schedule_fits_nodes(plan: Plan) -> None:
    """Raises `UsageError` if the fault schedule names nodes that this store does not have."""
    nodes = {node for fault in plan.scheduled_faults for node in fault.parameters["order"]}
    if not nodes.issubset(plan.node_ids):
        raise UsageError(
            f"{plan.schedule} is for the nodes {join_with_and(sorted(nodes))},"
            f" but this store has {join_with_and(plan.node_ids)}"
        )


def _choose_workloads(
    plan: Plan, capabilities: AdapterCapabilities, consistency_model: str, *, use_defaults: bool
) -> tuple[str, ...]:
    """Returns the workloads that the user requested, or else the adapter's default workloads.

    Raises `UsageError` if the adapter cannot run one of them.
    """
    unsupported_reasons = {
        name: _describe_missing_methods(workload, capabilities)
        or explain_why_workload_is_unsupported(workload, consistency_model)
        for name, workload in WORKLOADS.items()
    }
    workloads = plan.workloads
    if use_defaults:
        supported = [name for name, reason in unsupported_reasons.items() if not reason]
        workloads = _choose_default_workloads(supported, consistency_model, capabilities)
    if not workloads:
        methods = ", ".join(sorted(capabilities.methods)) or "no methods for operations"
        raise UsageError(
            f"no workload fits {plan.system}: its adapter has {methods};"
            " it needs at least read and write, or append and elements"
        )
    for name in workloads:
        if reason := unsupported_reasons[require_known_name("workload", name, WORKLOADS)]:
            raise UsageError(f"workload {name!r} {reason}")
    return workloads


def _choose_default_workloads(
    supported: Sequence[str], consistency_model: str, capabilities: AdapterCapabilities
) -> tuple[str, ...]:
    """Returns one workload for each data type that the adapter supports, and one workload that deletes keys."""

    def is_candidate(name: str) -> bool:
        if name not in supported or workload_source_file(name):
            return False
        checked_model = choose_consistency_model_to_check(consistency_model, WORKLOADS[name])
        return not (WORKLOADS[name].has_ambiguous_reads and checked_model in {SEQUENTIAL, SESSIONS})

    groups = capabilities.workload_groups or [tuple(each.name for each in group) for group in DEFAULT_WORKLOAD_GROUPS]
    candidates = [list(filter(is_candidate, group)) for group in groups]
    return tuple(names[0] for names in candidates if names) or tuple(supported[:1])


def _describe_missing_methods(workload: Workload, capabilities: AdapterCapabilities) -> str | None:
    """Returns a message that lists the methods that the workload needs and the adapter lacks, or None."""
    needed = [
        workload.asked(kind).replace("-", "_") for kind in workload.kinds if kind not in workload.optional_operations
    ]
    missing = [method for method in needed if not {method, FALLBACK_METHODS.get(method)} & set(capabilities.methods)]
    if missing:
        return f"needs methods that the adapter lacks: {', '.join(sorted(missing))}"
    return None


def _exclude_power_cuts_from_chaos(
    faults: tuple[str, ...], topology: Topology, capabilities: AdapterCapabilities, log_message: Callable[[str], None]
) -> tuple[str, ...]:
    """Keeps `--faults chaos` from injecting faults that lose unsynced data, such as power cuts.

    Such faults stay enabled if the store promises to survive them, or if the user has named them.
    """
    if capabilities.survives_power_cuts:
        return faults
    # This store does not promise to survive the loss of unsynced writes. Two fault types cause such a loss: power cuts,
    # and I/O errors (`disk`), which end by discarding the node's unsynced writes.
    descriptions = {POWER.name: "power cuts", DISK.name: "failing disks"}
    # The user can turn on random power cuts by adding `power` to --faults. Names with a target do not count: `power:n2`
    # cuts the power of n2 only, and must not turn on power cuts for the other nodes.
    unaimed_names = [name for name in faults if not does_fault_name_specify_target(name, topology)]
    named_types = {name[1:] if name.startswith("-") else parse_fault_type_from_name(name) for name in unaimed_names}
    excluded_types = [fault_type for fault_type in POWER_CUTTING_TYPES if fault_type not in named_types]
    if excluded_types:
        left_out = " and ".join(descriptions.get(name, f"{name} faults") for name in excluded_types)
        log_message(f"chaos leaves out {left_out}: with these settings, the store does not promise to survive them")
    # Naming a write fault must not turn on the kinds that cut the power.
    if any(get_named_kind(name).fails_writes for name in unaimed_names):
        sync_faults = [f"{DISK.name}:{kind}" for kind in DISK_ERROR_KINDS]
        excluded_types += [name for name in sync_faults if f"-{name}" not in faults]
    return (*faults, *(f"-{fault_type}" for fault_type in excluded_types))


def _expand_compound_faults(plan: Plan, faults: tuple[str, ...], capabilities: AdapterCapabilities) -> tuple[str, ...]:
    """Replaces the name `compound` in the fault list with the multi-step faults that this store can be tested with.

    Raises `UsageError` if a requested fault needs a leader and the store has none.
    """
    if not capabilities.has_leader and (names := list_compound_faults_needing_leader(faults)):
        raise UsageError(
            f"the adapter of {plan.system} has no method `is_leader`, which {join_with_and(names)} faults need"
        )
    for move in COMPOUND_FAULTS.values():
        if f"{COMPOUND.name}:{move.name}" in faults:
            for fault_type in sorted(move.fault_types & OPERATOR_TYPES):
                _require_adapter_supports_fault(plan, fault_type, capabilities)
    if plan.roles:
        return faults  # The store has several kinds of node. The faults for each kind are chosen later.
    unsuitable_types = _list_unsuitable_fault_types(plan.cluster, capabilities)
    return expand_compound_fault_name(
        faults, unsuitable_types, node_count=plan.nodes, has_leader=capabilities.has_leader
    )


def _list_unsuitable_fault_types(cluster: str, capabilities: AdapterCapabilities) -> list[str]:
    return [fault_type for fault_type in SCHEDULABLE_TYPES if not _is_suitable_fault(fault_type, cluster, capabilities)]


def _is_suitable_fault(fault_type: str, cluster: str, capabilities: AdapterCapabilities) -> bool:
    """Returns whether this store can be tested with a fault type.

    The store's adapter must have all the methods that the fault calls. Kills and disk errors also require a store that
    promises durability, because otherwise losing data would not be a bug.
    """
    if fault_type == MAINTENANCE.name:
        return bool(capabilities.maintenance)
    if FAULT_TYPES[fault_type].needs_durable_store and not capabilities.durable:
        return False
    required_methods = _required_adapter_methods(fault_type, cluster, capabilities)
    return required_methods is not None and required_methods <= set(capabilities.methods)


def _require_adapter_supports_fault(plan: Plan, name: str, capabilities: AdapterCapabilities) -> None:
    required_methods = _required_adapter_methods(parse_fault_type_from_name(name), plan.cluster, capabilities)
    if required_methods is None:
        raise UsageError(f"{name} faults are not available on an external cluster")
    if missing := sorted(required_methods - set(capabilities.methods)):
        raise UsageError(f"the adapter of {plan.system} has no methods for {name} faults ({', '.join(missing)})")
    if parse_fault_type_from_name(name) == MAINTENANCE.name and not capabilities.maintenance:
        raise UsageError(
            f"{plan.system} cannot have {name} faults: {NO_MAINTENANCE_ACTIONS} (docs/reference/adapters.md)"
        )


def _required_adapter_methods(
    fault_type: str, cluster: str, capabilities: AdapterCapabilities
) -> frozenset[str] | None:
    """Returns the adapter methods that a fault type needs, or None if this type of cluster never supports the fault."""
    implementation = FAULT_TYPES[fault_type].real
    if implementation is None:
        return frozenset()
    if FAULT_TYPES[fault_type].changes_membership and capabilities.removal_is_final:
        return None if cluster == EXTERNAL_CLUSTER else implementation.adapter_methods | {"join"}
    return implementation.external_methods if cluster == EXTERNAL_CLUSTER else implementation.adapter_methods
