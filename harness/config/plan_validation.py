"""Rejects a plan whose settings are out of range or conflict with each other."""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from splitbrain.harness.adapters.builtin.builds import validate_build_for_simulator
from splitbrain.harness.adapters.builtin.operation_http_requests import OPERATIONS
from splitbrain.harness.adapters.builtin.ordered_requests import UNSUPPORTED_KINDS
from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.adapters.declarations.consistency_levels import explain_why_workload_is_unsupported
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.custom_fault_names import is_shipped_adapter, may_be_custom_fault, reject_bare_move
from splitbrain.harness.config.load_variation import validate_load_variation
from splitbrain.harness.config.node_counts import MAX_NODES, validate_node_counts_against_roles
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.skipped_requests import remove_skipped_workloads, validate_request_kinds
from splitbrain.harness.config.spec import (
    CHAOS,
    EXTERNAL_CLUSTER,
    FAULT_NAMES_BY_KIND,
    FOLDER_NAME_PATTERN,
    MAX_CONCURRENCY,
    MAX_SEEDS,
    parse_cluster_type,
)
from splitbrain.harness.defaults import BUILTIN, MIN_RUN_SECONDS, SCHEDULE_VERSION
from splitbrain.harness.faults.admin.version import VERSION
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    OPT_IN_VARIANTS,
    SCHEDULABLE_TYPES,
    SIM_CHAOS_TYPES,
    TIMED_SIM_CHAOS_TYPES,
    get_named_kind,
    list_all_fault_variants,
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.fault_type import NEEDS_REAL_NODES, NOT_SIMULATED
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.scheduling.aims import (
    SIDE_SEPARATOR,
    does_fault_name_specify_target,
    expand_fault_name_per_target,
)
from splitbrain.harness.faults.scheduling.cluster_size import fault_fits_cluster, min_nodes_for_fault
from splitbrain.harness.faults.storage.rot import BIT_ROT, REAL_ONLY_KINDS
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload


def validate_plan(plan: Plan) -> Plan:
    """Checks all settings, and returns the plan with the name of its cluster type normalized.

    Imports and registers nothing. A plan that may name users' workloads must go through `resolve_plan` first.

    Raises:
        UsageError: A name is unknown, a value is out of range, or two settings contradict each other.
    """
    plan = msgspec.structs.replace(plan, cluster=parse_cluster_type(plan.cluster))
    for name in plan.workloads:
        _validate_workload(plan, WORKLOADS[require_known_name("workload", name, WORKLOADS)])
    if CHAOS in plan.faults:
        _validate_chaos_faults(plan)
    else:
        _validate_named_faults(plan)
    find_adapter(plan.system)
    _validate_adapter_options(plan)
    _validate_external_cluster(plan)
    validate_load_variation(plan)
    if plan.system == BUILTIN:  # Other adapters may declare kinds of request, and are not loaded yet.
        validate_request_kinds(plan.skip_requests, (), "--skip-requests")
        remove_skipped_workloads(plan.workloads, plan.skip_requests, are_named=True)
    if plan.cluster == "sim":
        _validate_simulated_builds(plan)
        for name in plan.faults:
            if get_named_kind(name).needs_real_nodes:
                raise UsageError(f"{name} {NEEDS_REAL_NODES}")
    if not plan.workloads:
        raise UsageError("no workload was given; `splitbrain list workloads` shows them")
    if not FOLDER_NAME_PATTERN.fullmatch(plan.name):
        raise UsageError(
            "--name must be the name of a folder below --out, without slashes and without a dot in front,"
            f" not {plan.name!r}"
        )
    _require_unique_names("workload", plan.workloads)
    _require_unique_names("fault", plan.faults)
    validate_node_count(plan.nodes)
    _require_value_in_range("--time", plan.seconds, MIN_RUN_SECONDS, 86400)
    _require_value_in_range("--rate", plan.rate, 0, 100_000)
    _require_value_in_range("--concurrency", plan.concurrency, 1, MAX_CONCURRENCY)
    _require_value_in_range("--seed", plan.seed, 0, MAX_SEEDS)
    _require_value_in_range("--schedule-version", plan.schedule_version, 1, SCHEDULE_VERSION)
    # Simulated chaos also draws faults for clusters that are too small to serve under them.
    if CHAOS not in plan.faults and not (plan.schedule and plan.cluster == "sim"):
        _validate_cluster_size(plan)
    return plan


def validate_node_count(count: int, option: str = "--nodes") -> None:
    """Raises `UsageError` unless a cluster can have this many nodes."""
    _require_value_in_range(option, count, 1, MAX_NODES)


def _validate_workload(plan: Plan, workload: Workload) -> None:
    if plan.system == BUILTIN:
        if workload.invariants is not None:
            raise UsageError(f"workload {workload.name!r} calls the methods of an adapter: name that with --system")
        _validate_builtin_store_requests(workload)
        if reason := explain_why_workload_is_unsupported(workload, plan.promises):
            raise UsageError(f"workload {workload.name!r} {reason}")


def _validate_builtin_store_requests(workload: Workload) -> None:
    """Checks that the built-in store's API supports every operation of the workload."""
    for kind in workload.kinds:
        request_name = workload.asked(kind)
        if request_name == "watch-changes":
            raise UsageError("the built-in Raft store has no watches; choose a store with them, such as --system etcd")
        if workload.model == "lease":
            raise UsageError("the keys of the built-in Raft store never expire; choose another store with --system")
        if request_name not in OPERATIONS and not (workload.model == "ordered" and kind in UNSUPPORTED_KINDS):
            raise UsageError(
                f"workload {workload.name!r} has the operation {kind!r}, but the built-in Raft store has no request for"
                f" {request_name!r}: let `adapter_methods` of the workload name one of"
                f" {', '.join(sorted(OPERATIONS))},"
                " or define it in REQUESTS of harness/adapters/builtin/operation_http_requests.py"
            )


def _validate_named_faults(plan: Plan) -> None:
    """Checks an explicit list of faults, in which each name is a type (`kill`) or a variant of one (`kill:leader`)."""
    suggestions = (*SCHEDULABLE_TYPES, CHAOS)
    for name in plan.faults:
        fault_type, colon, kind = name.partition(":")
        if plan.cluster == "sim" and fault_type in FAULT_TYPES and FAULT_TYPES[fault_type].simulated is NOT_SIMULATED:
            raise UsageError(f"{fault_type} {NEEDS_REAL_NODES}")
        if may_be_custom_fault(fault_type, plan.system):
            continue
        if colon:
            require_known_name("fault", fault_type, SCHEDULABLE_TYPES)
            if kind not in list_all_fault_variants(fault_type):
                _validate_aimed_fault(plan, name)
            continue
        reject_bare_move(name)
        require_known_name("fault", name, (*suggestions, *FAULT_NAMES_BY_KIND), suggestions)
        # Reject an ambiguous short name. Users may shorten `partition:isolate-leader` to `isolate-leader`. All
        # unambiguous short names were expanded before this function was called, so one that is still short matches
        # several fault types.
        if name not in SCHEDULABLE_TYPES:
            choices = " or ".join(FAULT_NAMES_BY_KIND[name])
            raise UsageError(f"several fault types have the kind {name!r}; choose {choices}")
    if plan.tests_other_build and not plan.other_build:
        raise UsageError("--tests-other-build needs --other-build")
    if VERSION.name in map(parse_fault_type_from_name, plan.faults) and not plan.other_build:
        raise UsageError(
            f"{VERSION.name} faults change nodes to another build: name it with --other-build, or with"
            " `other_build` in a campaign's [[matrix]]"
        )
    if plan.block != 1:
        raise UsageError('`block` makes one run of several seeds, which only chaos can: add faults = ["chaos"]')
    if plan.strategy:
        raise UsageError("--strategy chooses how chaos is drawn: add --faults chaos")


def _validate_aimed_fault(plan: Plan, name: str) -> None:
    """Checks a fault name that targets specific nodes, such as `pause:n2`.

    The check is skipped for a user's own adapter, because its nodes and roles are not known yet.
    """
    if is_shipped_adapter(plan.system):
        expand_fault_name_per_target(name, plan.topology)
    if plan.cluster == "sim" and name.startswith(f"{REQUEST.name}:") and SIDE_SEPARATOR in name:
        raise UsageError(f"{name} faults need real nodes: simulated nodes send each other no requests")


def _validate_chaos_faults(plan: Plan) -> None:
    """Checks the fault names that follow `chaos`, as in `--faults chaos,-kill`.

    Each name must exclude a fault type or kind, enable a fault that is off by default, or target specific nodes.
    """
    if plan.cluster == EXTERNAL_CLUSTER:
        raise UsageError(f"--faults {CHAOS} needs nodes that Splitbrain starts; name faults that your adapter can do")
    if plan.cluster == "sim":
        drawn_types, timed_types = SIM_CHAOS_TYPES, TIMED_SIM_CHAOS_TYPES
    else:
        drawn_types = timed_types = SCHEDULABLE_TYPES
        if plan.strategy or plan.block != 1:
            option = "--strategy" if plan.strategy else "`block`"
            raise UsageError(f"{option} works in simulated time only: add --cluster sim, or leave it out")
    for name in plan.faults:
        if name in OPT_IN_VARIANTS and f"-{parse_fault_type_from_name(name)}" in plan.faults:
            raise UsageError(
                f"{name} faults were asked for, but {parse_fault_type_from_name(name)} faults are left out"
            )
        is_aimed_or_excluded = name.startswith("-") or ":" in name
        if is_aimed_or_excluded and may_be_custom_fault(
            parse_fault_type_from_name(name.removeprefix("-")), plan.system
        ):
            continue
        is_exclusion = name.startswith("-") and name[1:] in drawn_types
        fault_type, _, rest = name.partition(":")
        if rest and name.startswith("-") and fault_type[1:] in drawn_types:
            _validate_excluded_kind(plan, fault_type[1:], rest)
            continue
        may_be_aimed = (
            plan.cluster != "sim"
            and fault_type in drawn_types
            and rest not in {"", *list_all_fault_variants(fault_type)}
        )
        if may_be_aimed:
            _validate_aimed_fault(plan, name)
        elif name not in {CHAOS, *OPT_IN_VARIANTS} and not is_exclusion:
            raise UsageError(
                f"with {CHAOS}, name only fault types that it leaves out, as in chaos,-kill, and not {name!r}; "
                f"it draws {', '.join(drawn_types)}"
            )
    excluded_types = {name[1:] for name in plan.faults if name != CHAOS}
    if excluded_types >= set(timed_types) - {CRASH.name}:
        raise UsageError("this leaves chaos no faults to draw; use --faults none to run without faults")
    if plan.strategy:
        require_known_name("strategy", plan.strategy, STRATEGIES)
    _require_value_in_range("block", plan.block, 1, 1_000_000)


def _validate_excluded_kind(plan: Plan, fault_type: str, kind: str) -> None:
    if plan.cluster == "sim":
        raise UsageError(f"in simulated time, {CHAOS} leaves out only whole fault types, as in {CHAOS},-{fault_type}")
    require_known_name(f"kind of {fault_type} fault", kind, list_all_fault_variants(fault_type))
    if f"{fault_type}:{kind}" in plan.faults:
        raise UsageError(f"{fault_type}:{kind} faults were both asked for and left out")


def _validate_cluster_size(plan: Plan) -> None:
    for name in plan.faults:
        if (
            not does_fault_name_specify_target(name, plan.topology)
            and not plan.roles
            and not fault_fits_cluster(name, plan.nodes)
        ):
            possible = [fault_type for fault_type in SCHEDULABLE_TYPES if fault_fits_cluster(fault_type, plan.nodes)]
            raise UsageError(
                f"{name} faults need at least {min_nodes_for_fault(name)} nodes, --nodes is {plan.nodes};"
                f" use --faults with {CHAOS}, none, or any of {', '.join(possible)}"
            )


def _validate_adapter_options(plan: Plan) -> None:
    """Checks that each `--set` has the form NAME=VALUE. The names are checked later, once the adapter is loaded."""
    if plan.system == BUILTIN:
        validate_node_counts_against_roles(plan.node_counts, roles=())
    if plan.options and plan.system == BUILTIN:
        raise UsageError("--set changes settings that an adapter declares, and the built-in Raft store has none")
    for option in plan.options:
        if not re.match(r"[^=]+=", option):
            raise UsageError(f"--set must be NAME=VALUE, not {option!r}")
    _require_unique_names("setting", [option.partition("=")[0] for option in plan.options])


def _validate_external_cluster(plan: Plan) -> None:
    """Checks the options for testing a cluster that is already running.

    Each host in `--at` must be repeated in `--i-own`, so that a typo cannot disrupt the wrong machine.
    """
    if plan.cluster != EXTERNAL_CLUSTER:
        if plan.at or plan.i_own:
            raise UsageError("--at and --i-own name nodes that run already: add --cluster external")
        return
    if plan.system == BUILTIN:
        raise UsageError("--cluster external needs --system, the adapter of the store that runs there")
    for address in plan.at:
        if address.lower().startswith(("https://", "rediss://")):
            raise UsageError("--at takes HOST:PORT, not a URL, and the clients for S3, etcd and Redis have no TLS")
        if address.startswith("[") or "::" in address:
            raise UsageError(f"clients do not use IPv6: give --at an IPv4 address or a host name, not {address!r}")
        if not re.fullmatch(r"[^:\s]+:\d{1,5}", address):
            raise UsageError(f"--at must list HOST:PORT of each node, not {address!r}")
    if not plan.at:
        raise UsageError("--cluster external needs --at HOST:PORT,..., the nodes that run there")
    require_consent(plan)


def require_consent(plan: Plan) -> None:
    """Raises `UsageError` unless the user has confirmed each host of an external cluster."""
    if unconfirmed_hosts := sorted({address.partition(":")[0] for address in plan.at} - set(plan.i_own)):
        raise UsageError(
            f"load and faults go to {', '.join(unconfirmed_hosts)}:"
            f" if the machines are yours, say so with --i-own {','.join(unconfirmed_hosts)}"
        )


def _validate_simulated_builds(plan: Plan) -> None:
    if plan.system != BUILTIN:
        raise UsageError(
            f"only the built-in Raft store runs in simulated time: test {plan.system} with --cluster local or docker"
        )
    for name in plan.faults:
        if parse_fault_type_from_name(name) == BIT_ROT.name and name.rpartition(":")[2] in REAL_ONLY_KINDS:
            raise UsageError(f"{name} damages the files of real nodes: use --cluster local or docker")
    validate_build_for_simulator(plan.build)
    validate_build_for_simulator(plan.other_build or plan.build)
    if plan.other_build and "git" in {build.partition(":")[0] for build in (plan.build, plan.other_build)}:
        raise UsageError("a simulated run has only one revision: use --cluster local to change between revisions")


def _require_unique_names(noun: str, names: Sequence[str]) -> None:
    for name in names:
        if names.count(name) > 1:
            raise UsageError(f"{noun} {name!r} was given twice")


def _require_value_in_range(option: str, value: float, minimum: float, maximum: float) -> None:
    if not minimum <= value <= maximum:
        raise UsageError(f"{option} must be between {minimum:g} and {maximum:g}, not {value:g}")
