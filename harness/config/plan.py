"""Defines the plan, which holds all settings of one run and is saved with it, and the defaults of those settings."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Collection, Sequence

import msgspec

from splitbrain.checker import ModelError
from splitbrain.harness.adapters.api import LINEARIZABLE, STALE_READS
from splitbrain.harness.adapters.builtin.builds import require_simulator_build
from splitbrain.harness.adapters.builtin.requests import OPERATIONS
from splitbrain.harness.adapters.catalog import BUILTIN, DEFAULT_BUILD, find_adapter
from splitbrain.harness.adapters.consistency_levels import consistency_for_workload, workload_unsupported_reason
from splitbrain.harness.adapters.loader import FALLBACK_METHODS, AdapterCapabilities
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.user_workloads import UserWorkloadError, register_workload_file, workload_source_file
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    NODE_KILLING_TYPES,
    OPT_IN_VARIANTS,
    SCHEDULABLE_TYPES,
    SIM_CHAOS_TYPES,
    TIMED_SIM_CHAOS_TYPES,
    all_variants_of,
    fault_type_of,
)
from splitbrain.harness.faults.cluster_size import fault_fits_cluster, min_nodes_for_fault
from splitbrain.harness.faults.compound.catalog import (
    compound_faults_needing_leader,
    expand_to_possible_compound_faults,
)
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.disk_errors import DISK
from splitbrain.harness.faults.maintenance import MAINTENANCE, NO_MAINTENANCE_ACTIONS
from splitbrain.harness.faults.power_cut import POWER
from splitbrain.harness.faults.version_change import VERSION
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload

# Users write `--cluster external`. Plans and stored files keep the older name "elsewhere", which users may also write.
EXTERNAL_CLUSTER = "elsewhere"
EXTERNAL_CLUSTER_OPTION = "external"
CLUSTER_TYPES = ("local", "docker", "sim", EXTERNAL_CLUSTER)
CLUSTER_OPTION_VALUES = ("local", "docker", "sim", EXTERNAL_CLUSTER_OPTION)

# With `--faults chaos`, the seed chooses among all fault types that the cluster supports.
CHAOS = "chaos"
FIELDS_DRAWN_BY_CHAOS = ("nodes", "seconds", "rate", "concurrency")
# Maps each fault kind, such as "isolate", to its full names, such as "partition:isolate".
FAULT_NAMES_BY_KIND = {
    kind: [f"{fault_type}:{kind}" for fault_type in SCHEDULABLE_TYPES if kind in all_variants_of(fault_type)]
    for owning_type in SCHEDULABLE_TYPES
    for kind in all_variants_of(owning_type)
}

MIN_RUN_SECONDS = 10.0
MAX_NODES = 25
MAX_CONCURRENCY = 500
MAX_SEEDS = 2**63 - 1  # A Python range cannot report a greater length.
FOLDER_NAME_PATTERN = re.compile(r"[^/.\x00-\x1f\ud800-\udfff][^/\x00-\x1f\ud800-\udfff]{0,199}")

COMPARISON_SIDES = ("a", "b")
# Two compared builds alternate in short turns, because the speed of a busy machine changes within 100 ms.
COMPARISON_TURNS_MS = (20, 50, 100)
COMPARISON_BASELINE_SHARE = 0.6
MAX_COMPARISON_BASELINE_SECONDS = 9.0

ADAPTER_CHECK_SKIPPED_WARNING = (
    "the adapter check was skipped on request: a mistake in the adapter can make this verdict wrong"
)
FIELDS_SET_BY_ADAPTER = (
    "promises",
    "time_scale",
    "has_leader",
    "requested_workloads",
    "requested_faults",
    "operation_timeout_ms",
    "attempt_timeout_ms",
    "varied_options",
)


class Plan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Holds all settings of one run.

    Creating a plan never fails, so that the plan of any older run can be loaded. `validate_plan` checks the values.

    Attributes:
        seconds: The length of the run on the cluster's clock, from the first operation until all faults are healed.
        rate: The operations per second of an open-loop load. With 0, each worker sends as fast as it gets responses.
        options: NAME=VALUE for each adapter setting that the user has changed.
        other_build: The build to which version faults switch nodes.
        system: The store under test, as a name from `harness/adapters/catalog.py` or as the path of an adapter.
        name: The folder below `out` that receives the run. A campaign uses its own name.
        operation_timeout_ms: The mean timeout of an operation. Each operation draws its own timeout.
        attempt_timeout_ms: The mean timeout of a single attempt of an operation.
        recovery_seconds: How long the healed cluster may take to elect a leader and to respond.
        check_seconds: The checker's time budget. A longer run may be checked for as long as it lasted.
        block: How many consecutive seeds of simulated chaos count as one run.
        explicit_fields: The fields that the user has set, even to their defaults. They are never drawn or adapted.
        strategy: The strategy of simulated chaos (`sim_chaos.py`). If it is empty, the seed chooses one.
        stop_at_violation: Whether the history is checked during the run, so that the first violation ends it.
        side: The run's side in a comparison of two builds. Both sides run at the same time with the same seed.
        turn_ms: How long each side of a comparison has the load to itself.
        at: HOST:PORT of each node of an external cluster.
        i_own: The hosts of `at` once more, as the user's confirmation that they may be disrupted.
        promises: The consistency model against which the history is checked.
        time_scale: How many times slower than the built-in store the tested store reacts to faults.
        requested_workloads: The workloads before they were adapted to the store, if that has changed them.
        requested_faults: The faults before they were adapted to the store, if that has changed them.
        workload_files: The files that define user workloads.
        schedule: The file from which `scheduled_faults` were loaded.
        scheduled_faults: A fixed fault schedule, which replaces the drawn one.
        varied_options: NAME=VALUE for each adapter setting that chaos has chosen. These are not part of `target_name`.
    """

    cluster: str = "local"
    nodes: int = 5
    workloads: tuple[str, ...] = ("register", "append")
    faults: tuple[str, ...] = ("partition", "kill")
    seconds: float = 30.0
    rate: float = 600.0
    concurrency: int = 40
    seed: int = 1
    build: str = DEFAULT_BUILD
    options: tuple[str, ...] = ()
    other_build: str = ""
    system: str = "splitbrain"
    out: str = "results"
    name: str = "runs"
    operation_timeout_ms: int = 1000
    attempt_timeout_ms: int = 500
    recovery_seconds: float = 20.0
    check_seconds: float = 120.0
    block: int = 1
    explicit_fields: tuple[str, ...] = msgspec.field(default=(), name="given")
    strategy: str = ""
    stop_at_violation: bool = False
    skip_adapter_check: bool = False
    side: str = ""
    turn_ms: int = COMPARISON_TURNS_MS[0]
    at: tuple[str, ...] = ()
    i_own: tuple[str, ...] = ()
    promises: str = "linearizable"
    time_scale: float = msgspec.field(default=1.0, name="tempo")
    has_leader: bool = msgspec.field(default=True, name="led")
    requested_workloads: tuple[str, ...] = msgspec.field(default=(), name="asked")
    requested_faults: tuple[str, ...] = msgspec.field(default=(), name="asked_faults")
    workload_files: tuple[str, ...] = msgspec.field(default=(), name="own_workloads")
    schedule: str = ""
    scheduled_faults: tuple[Fault, ...] = msgspec.field(default=(), name="planned")
    varied_options: tuple[str, ...] = ()

    @property
    def node_ids(self) -> tuple[str, ...]:
        return tuple(f"n{number + 1}" for number in range(self.nodes))

    @property
    def target_name(self) -> str:
        """Returns a short name for what is tested: the built-in store's build, or a store with build and settings."""
        if self.system == BUILTIN:
            return self.build
        parts = [self.system.partition(".py")[0].rpartition("/")[2]]
        if self.build != DEFAULT_BUILD:
            parts.append(self.build)
        return " ".join([*parts, *self.options])

    def as_requested(self) -> Plan:
        """Returns the plan as it was before `fit_plan_to_adapter`, and without the location of its results."""
        defaults = Plan()
        reset_fields = {
            name: getattr(defaults, name) for name in FIELDS_SET_BY_ADAPTER if name not in self.explicit_fields
        }
        return msgspec.structs.replace(
            self,
            out="",
            name="",
            workloads=self.requested_workloads or self.workloads,
            faults=self.requested_faults or self.faults,
            **reset_fields,
        )

    @property
    def varies_settings(self) -> bool:
        """Returns whether a new run of this plan lets its seed choose the values of the adapter's varied settings."""
        return CHAOS in self.faults and self.cluster != "sim" and not self.schedule

    @property
    def baseline_ns(self) -> int:
        """Returns the length of the fault-free start, against which the pass criteria are measured. Chaos has none."""
        if CHAOS in self.faults:
            return 0
        if not self.side:
            return round(min(3.0, max(1.5, 0.1 * self.seconds)) * SECOND)
        if not self.faults:
            return self.end_ns
        return round(min(COMPARISON_BASELINE_SHARE * self.seconds, MAX_COMPARISON_BASELINE_SECONDS) * SECOND)

    @property
    def faults_end_ns(self) -> int:
        """Returns the time by which the last fault must have ended. The load continues until `end_ns`."""
        return round((self.seconds - min(2.0, 0.1 * self.seconds)) * SECOND)

    @property
    def check_budget_seconds(self) -> float:
        """Returns how long all checks of the run may take together."""
        return max(self.check_seconds, self.seconds)

    @property
    def end_ns(self) -> int:
        return round(self.seconds * SECOND)


def parse_cluster_type(name: str) -> str:
    """Returns the value of `Plan.cluster` for a value of `--cluster`. Raises `UsageError` for an unknown name."""
    if name in {EXTERNAL_CLUSTER, EXTERNAL_CLUSTER_OPTION}:
        return EXTERNAL_CLUSTER
    return require_known_name("cluster", name, CLUSTER_OPTION_VALUES)


def parse_seed_range(text: str, option: str = "--seeds") -> range:
    """Parses one seed or the inclusive range `A..B`. Raises a `UsageError` that names `option` for any other text."""
    first, dots, last = text.partition("..")
    if not dots:
        last = first
    if not (first.isdecimal() and last.isdecimal() and int(first) <= int(last) < MAX_SEEDS):
        raise UsageError(
            f"{option} must be A..B with A <= B < {MAX_SEEDS}, for example 1..20, or one seed, not {text!r}"
        )
    return range(int(first), int(last) + 1)


def mark_explicit_fields(plan: Plan, named: Collection[str]) -> Plan:
    """Records which fields the user has named, so that they stay as they are even if they equal their defaults.

    Otherwise chaos draws the number of nodes and the load, and workloads and faults are adapted to the store.
    """
    changeable = list(FIELDS_DRAWN_BY_CHAOS) if CHAOS in plan.faults else []
    if plan.system != BUILTIN and CHAOS not in plan.faults:
        changeable.append("faults")
    changeable.append("promises")
    if plan.system != BUILTIN or CHAOS in plan.faults:
        changeable.append("workloads")
    return msgspec.structs.replace(plan, explicit_fields=tuple(name for name in changeable if name in named))


def with_workloads(plan: Plan, names: Sequence[str]) -> Plan:
    """Returns the plan with these workloads, each given by its name or by its Python file. Raises `UsageError`."""
    workloads: list[str] = []
    for name in names:
        if name.endswith(".py"):
            workloads += _load_workload_file(name)
        else:
            workloads.append(name)
    files = dict.fromkeys(filter(None, map(workload_source_file, workloads)))
    return msgspec.structs.replace(plan, workloads=tuple(workloads), workload_files=tuple(files))


def register_user_workloads(plan: Plan) -> Plan:
    """Adds the workloads of the plan's files to the catalog, and returns the plan unchanged. Raises `UsageError`."""
    for file in plan.workload_files:
        _load_workload_file(file)
    return plan


def _load_workload_file(file: str) -> tuple[str, ...]:
    try:
        return register_workload_file(file)
    except UserWorkloadError as error:
        raise UsageError(str(error)) from error


# --- Validating a plan ---


def validate_plan(plan: Plan) -> Plan:
    """Checks all settings, and returns the plan with its cluster type in the form that is stored.

    Raises:
        UsageError: A name is unknown, a value is out of range, or two settings contradict each other.
    """
    plan = msgspec.structs.replace(plan, cluster=parse_cluster_type(plan.cluster))
    register_user_workloads(plan)
    for name in plan.workloads:
        _validate_workload(plan, WORKLOADS[require_known_name("workload", name, WORKLOADS)])
    if CHAOS in plan.faults:
        _validate_chaos_faults(plan)
    else:
        _validate_named_faults(plan)
    find_adapter(plan.system)
    _validate_adapter_options(plan)
    _validate_external_cluster(plan)
    if plan.cluster == "sim":
        _validate_simulated_builds(plan)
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
    if CHAOS not in plan.faults:
        _validate_cluster_size(plan)
    return plan


def validate_node_count(count: int, option: str = "--nodes") -> None:
    """Raises `UsageError` unless a cluster can have this many nodes."""
    _require_value_in_range(option, count, 1, MAX_NODES)


def _validate_workload(plan: Plan, workload: Workload) -> None:
    _validate_workload_model(workload)
    if plan.system == BUILTIN:
        _validate_builtin_store_requests(workload)
        if reason := workload_unsupported_reason(workload, plan.promises):
            raise UsageError(f"workload {workload.name!r} {reason}")


def _validate_workload_model(workload: Workload) -> None:
    """Checks that the workload has a model, and that this model knows each of its operations."""
    try:
        model = workload.judge()
    except ModelError as error:
        raise UsageError(f"workload {workload.name!r} has no model: {error}") from error
    for kind in workload.kinds:
        if kind not in model.functions and kind not in model.aliases:
            raise UsageError(
                f"workload {workload.name!r} has the operation {kind!r}, but its model {model.name!r} knows only"
                f" {', '.join(sorted(model.functions))}; choose another model (`{PROGRAM} list models`), or write one"
            )


def _validate_builtin_store_requests(workload: Workload) -> None:
    """Checks that the built-in store has a request for each operation of the workload."""
    for kind in workload.kinds:
        request_name = workload.asked(kind)
        if request_name not in OPERATIONS:
            raise UsageError(
                f"workload {workload.name!r} has the operation {kind!r}, but the built-in Raft store has no request for"
                f" {request_name!r}: let `asked_as` of the workload name one of {', '.join(sorted(OPERATIONS))},"
                " or define it in REQUESTS of harness/adapters/builtin/requests.py"
            )


def _validate_named_faults(plan: Plan) -> None:
    """Checks the faults of a plan without chaos, each of which is TYPE or TYPE:KIND."""
    suggestions = (*SCHEDULABLE_TYPES, CHAOS)
    for name in plan.faults:
        fault_type, colon, kind = name.partition(":")
        if colon:
            require_known_name("fault", fault_type, SCHEDULABLE_TYPES)
            require_known_name(f"kind of {fault_type} fault", kind, all_variants_of(fault_type))
            continue
        require_known_name("fault", name, (*suggestions, *FAULT_NAMES_BY_KIND), suggestions)
        # The command line has already expanded every kind that belongs to only one type, so this kind is ambiguous.
        if name not in SCHEDULABLE_TYPES:
            choices = " or ".join(FAULT_NAMES_BY_KIND[name])
            raise UsageError(f"several fault types have the kind {name!r}; choose {choices}")
    if VERSION.name in map(fault_type_of, plan.faults) and not plan.other_build:
        raise UsageError(
            f"{VERSION.name} faults change nodes to another build: name it, as in --other-build git:HEAD~1"
        )
    if plan.block != 1:
        raise UsageError('`block` makes one run of several seeds, which only chaos can: add faults = ["chaos"]')
    if plan.strategy:
        raise UsageError("--strategy chooses how chaos is drawn: add --faults chaos")


def _validate_chaos_faults(plan: Plan) -> None:
    """Checks the faults of a plan with chaos. Besides chaos, they can name exclusions (`-kill`) and opt-in variants."""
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
        if name in OPT_IN_VARIANTS and f"-{fault_type_of(name)}" in plan.faults:
            raise UsageError(f"{name} faults were asked for, but {fault_type_of(name)} faults are left out")
        is_exclusion = name.startswith("-") and name[1:] in drawn_types
        if name not in {CHAOS, *OPT_IN_VARIANTS} and not is_exclusion:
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


def _validate_cluster_size(plan: Plan) -> None:
    for name in plan.faults:
        if not fault_fits_cluster(name, plan.nodes):
            possible = [fault_type for fault_type in SCHEDULABLE_TYPES if fault_fits_cluster(fault_type, plan.nodes)]
            raise UsageError(
                f"{name} faults need at least {min_nodes_for_fault(name)} nodes, --nodes is {plan.nodes};"
                f" use --faults with {CHAOS}, none, or any of {', '.join(possible)}"
            )


def _validate_adapter_options(plan: Plan) -> None:
    """Checks the syntax of `--set`. Whether the adapter has these settings is checked when it is loaded."""
    if plan.options and plan.system == BUILTIN:
        raise UsageError("--set changes settings that an adapter declares, and the built-in Raft store has none")
    for option in plan.options:
        if not re.match(r"[^=]+=", option):
            raise UsageError(f"--set must be NAME=VALUE, not {option!r}")
    _require_unique_names("setting", [option.partition("=")[0] for option in plan.options])


def _validate_external_cluster(plan: Plan) -> None:
    """Checks `--at` and `--i-own`. Each host must be named twice, so that a typo cannot disrupt the wrong machine."""
    if plan.cluster != EXTERNAL_CLUSTER:
        if plan.at or plan.i_own:
            raise UsageError("--at and --i-own name nodes that run already: add --cluster external")
        return
    if plan.system == BUILTIN:
        raise UsageError("--cluster external needs --system, the adapter of the store that runs there")
    for address in plan.at:
        if not re.fullmatch(r"[^:\s]+:\d{1,5}", address):
            raise UsageError(f"--at must list HOST:PORT of each node, not {address!r}")
    hosts = {address.partition(":")[0] for address in plan.at}
    if not hosts:
        raise UsageError("--cluster external needs --at HOST:PORT,..., the nodes that run there")
    if unconfirmed_hosts := sorted(hosts - set(plan.i_own)):
        raise UsageError(
            f"load and faults go to {', '.join(unconfirmed_hosts)}:"
            f" if the machines are yours, say so with --i-own {','.join(unconfirmed_hosts)}"
        )


def _validate_simulated_builds(plan: Plan) -> None:
    if plan.system != BUILTIN:
        raise UsageError(
            f"only the built-in Raft store runs in simulated time: test {plan.system} with --cluster local or docker"
        )
    require_simulator_build(plan.build)
    require_simulator_build(plan.other_build or plan.build)
    if plan.other_build and "git" in {build.partition(":")[0] for build in (plan.build, plan.other_build)}:
        raise UsageError("a simulated run has only one revision: use --cluster local to change between revisions")


def _require_unique_names(noun: str, names: Sequence[str]) -> None:
    for name in names:
        if names.count(name) > 1:
            raise UsageError(f"{noun} {name!r} was given twice")


def _require_value_in_range(option: str, value: float, minimum: float, maximum: float) -> None:
    if not minimum <= value <= maximum:
        raise UsageError(f"{option} must be between {minimum:g} and {maximum:g}, not {value:g}")


# --- Fitting a plan to an adapter ---

# Each group lists the workloads for one kind of object, best first. A store gets the first one that it supports.
DEFAULT_WORKLOAD_GROUPS = (
    ("register", "read-write"),
    ("append", "set"),
    ("txn-list-append",),
    ("bank",),
    ("work-queue", "queue"),
    ("stack",),
    ("fenced-lock", "reentrant-lock", "owned-lock", "lock"),
    ("counter",),
    ("elements",),
    ("unique-ids",),
)
WORKLOADS_WITH_DELETES = ("kv", "strings")
DEFAULT_FAULTS_FOR_VOLATILE_STORES = ("partition", "pause")


def fit_plan_to_adapter(
    plan: Plan, capabilities: AdapterCapabilities, log_message: Callable[[str], None] = lambda _: None
) -> Plan:
    """Returns the plan with the workloads, faults and timeouts that suit an adapter with these capabilities.

    Raises:
        UsageError: No workload suits the adapter, or the user has requested a workload or fault that it cannot run.
    """
    consistency_model = plan.promises if "promises" in plan.explicit_fields else capabilities.consistency_model
    has_default_workloads = plan.workloads == Plan().workloads and "workloads" not in plan.explicit_fields
    workloads = _choose_workloads(plan, capabilities, consistency_model, use_defaults=has_default_workloads)

    has_default_faults = plan.faults == Plan().faults and "faults" not in plan.explicit_fields
    avoids_kills = has_default_faults and not capabilities.durable
    faults = DEFAULT_FAULTS_FOR_VOLATILE_STORES if avoids_kills else plan.faults
    if CHAOS in faults:
        exclusions = [f"-{fault_type}" for fault_type in _list_unsuitable_fault_types(plan.cluster, capabilities)]
        faults = (*faults, *(exclusion for exclusion in exclusions if exclusion not in faults))
        faults = _exclude_power_cuts_from_chaos(faults, capabilities, log_message)
    expanded_faults = _expand_compound_faults(plan, faults, capabilities)
    if CHAOS not in expanded_faults:
        for name in expanded_faults:
            _require_adapter_supports_fault(plan, name, capabilities)

    if has_default_workloads:
        subject = "the workload is" if len(workloads) == 1 else "the workloads are"
        log_message(f"{subject} {join_with_and(workloads)}, by the methods of {plan.system}; --workload names others")
    if avoids_kills:
        log_message(f"the faults are {' and '.join(expanded_faults)}, since killed nodes of this store lose their data")
    return msgspec.structs.replace(
        plan,
        workloads=workloads,
        requested_workloads=plan.workloads if workloads != plan.workloads else (),
        faults=expanded_faults,
        requested_faults=plan.faults if avoids_kills or expanded_faults != faults else (),
        promises=consistency_model,
        operation_timeout_ms=round(plan.operation_timeout_ms * capabilities.client_timeout_seconds),
        attempt_timeout_ms=round(plan.attempt_timeout_ms * capabilities.client_timeout_seconds),
        time_scale=capabilities.time_scale,
        has_leader=capabilities.has_leader,
        varied_options=capabilities.varied_options,
    )


def _choose_workloads(
    plan: Plan, capabilities: AdapterCapabilities, consistency_model: str, *, use_defaults: bool
) -> tuple[str, ...]:
    """Returns the requested workloads or the adapter's default ones. Raises `UsageError` if one cannot run."""
    unsupported_reasons = {
        name: _describe_missing_methods(workload, capabilities)
        or workload_unsupported_reason(workload, consistency_model)
        for name, workload in WORKLOADS.items()
    }
    workloads = plan.workloads
    if use_defaults:
        supported = [name for name, reason in unsupported_reasons.items() if not reason]
        workloads = tuple(capabilities.workloads) or _choose_default_workloads(supported, consistency_model)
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


def _choose_default_workloads(supported: Sequence[str], consistency_model: str) -> tuple[str, ...]:
    """Returns one workload for each kind of object that the adapter supports, and one that deletes keys."""
    groups = list(DEFAULT_WORKLOAD_GROUPS)
    # Session guarantees can be checked only if each read identifies the update that it saw. All deletes look the same,
    # so workloads with deletes are used only for the other consistency models.
    delete_workload = WORKLOADS[WORKLOADS_WITH_DELETES[0]]
    if consistency_for_workload(consistency_model, delete_workload) in {LINEARIZABLE, STALE_READS}:
        groups.append(WORKLOADS_WITH_DELETES)
    candidates = [[name for name in group if name in supported] for group in groups]
    return tuple(names[0] for names in candidates if names) or tuple(supported[:1])


def _describe_missing_methods(workload: Workload, capabilities: AdapterCapabilities) -> str | None:
    """Returns a message that lists the methods that the workload needs and the adapter lacks, or None."""
    needed = [workload.asked(kind).replace("-", "_") for kind in workload.kinds]
    missing = [method for method in needed if not {method, FALLBACK_METHODS.get(method)} & set(capabilities.methods)]
    if not missing:
        return None
    return f"needs methods that the adapter lacks: {', '.join(sorted(missing))}"


def _exclude_power_cuts_from_chaos(
    faults: tuple[str, ...], capabilities: AdapterCapabilities, log_message: Callable[[str], None]
) -> tuple[str, ...]:
    """Excludes the faults that lose unsynced data, unless the store promises to survive them or the user names them."""
    if capabilities.survives_power_cuts:
        return faults
    # Disk failures are included because a node whose disk has failed restarts as it would after a power cut.
    descriptions = {POWER.name: "power cuts", DISK.name: "failing disks"}
    named_types = {fault_type_of(name.removeprefix("-")) for name in faults}
    excluded_types = [fault_type for fault_type in descriptions if fault_type not in named_types]
    if excluded_types:
        left_out = " and ".join(descriptions[fault_type] for fault_type in excluded_types)
        log_message(f"chaos leaves out {left_out}: with these settings, the store does not promise to survive them")
    return (*faults, *(f"-{fault_type}" for fault_type in excluded_types))


def _expand_compound_faults(plan: Plan, faults: tuple[str, ...], capabilities: AdapterCapabilities) -> tuple[str, ...]:
    """Narrows `compound` to the compound faults that suit the store. Raises `UsageError` if one needs a leader."""
    if not capabilities.has_leader and (names := compound_faults_needing_leader(faults)):
        raise UsageError(
            f"the adapter of {plan.system} has no method `is_leader`, which {join_with_and(names)} faults need"
        )
    unsuitable_types = _list_unsuitable_fault_types(plan.cluster, capabilities)
    return expand_to_possible_compound_faults(
        faults, unsuitable_types, node_count=plan.nodes, has_leader=capabilities.has_leader
    )


def _list_unsuitable_fault_types(cluster: str, capabilities: AdapterCapabilities) -> list[str]:
    return [fault_type for fault_type in SCHEDULABLE_TYPES if not _is_suitable_fault(fault_type, cluster, capabilities)]


def _is_suitable_fault(fault_type: str, cluster: str, capabilities: AdapterCapabilities) -> bool:
    """Returns False if the adapter lacks methods for a fault type, or if the store may rightly lose data under it."""
    if fault_type == MAINTENANCE.name:
        return bool(capabilities.maintenance)
    if fault_type in {*NODE_KILLING_TYPES, DISK.name} and not capabilities.durable:
        return False
    required_methods = _required_adapter_methods(fault_type, cluster)
    return required_methods is not None and required_methods <= set(capabilities.methods)


def _require_adapter_supports_fault(plan: Plan, name: str, capabilities: AdapterCapabilities) -> None:
    required_methods = _required_adapter_methods(fault_type_of(name), plan.cluster)
    if required_methods is None:
        raise UsageError(f"{name} faults are not available on an external cluster")
    if missing := sorted(required_methods - set(capabilities.methods)):
        raise UsageError(f"the adapter of {plan.system} has no methods for {name} faults ({', '.join(missing)})")
    if fault_type_of(name) == MAINTENANCE.name and not capabilities.maintenance:
        raise UsageError(f"{plan.system} cannot have {name} faults: {NO_MAINTENANCE_ACTIONS} (docs/systems.md)")


def _required_adapter_methods(fault_type: str, cluster: str) -> frozenset[str] | None:
    """Returns the adapter methods that a fault type needs, or None if this kind of cluster cannot have it at all."""
    implementation = FAULT_TYPES[fault_type].real
    if implementation is None:
        return frozenset()
    return implementation.external_methods if cluster == EXTERNAL_CLUSTER else implementation.adapter_methods


# --- Formatting a plan as a command ---

# The rerun command has an option for each of these fields, in this order.
COMMAND_FIELDS = (
    "system",
    "cluster",
    "nodes",
    "promises",
    "workloads",
    "schedule",
    "faults",
    "seconds",
    "rate",
    "concurrency",
    "strategy",
    "build",
    "other_build",
    "at",
    "i_own",
    "out",
    "name",
)
RENAMED_OPTIONS = {"promises": "consistency", "workloads": "workload", "seconds": "time"}
# `describe_non_default_fields` skips these fields, because the name of a run shows them or the user did not set them.
FIELDS_OMITTED_FROM_DESCRIPTION = frozenset(
    {
        *FIELDS_SET_BY_ADAPTER,
        *("system", "build", "options", "cluster", "workloads", "faults", "seed", "out", "name"),
        *("workload_files", "scheduled_faults", "explicit_fields", "side", "turn_ms"),
    }
)


def format_run_command(plan: Plan) -> str:
    """Returns the shell command that repeats this run exactly."""
    argv = [PROGRAM, "run"]
    for field in COMMAND_FIELDS:
        value = _find_option_value(plan, field)
        if value is not None:
            argv += [f"--{RENAMED_OPTIONS.get(field, field).replace('_', '-')}", value]
    settings = plan.options
    # If the seed chooses the varied settings, it will choose the same values again, so they need not be pinned.
    if not plan.varies_settings:
        settings += plan.varied_options
    for setting in settings:
        argv += ["--set", setting]
    if plan.stop_at_violation:
        argv.append("--stop-at-violation")
    if plan.skip_adapter_check:
        argv.append("--skip-adapter-check")
    if plan.block > 1:
        argv += ["--seeds", f"{plan.seed}..{plan.seed + plan.block - 1}"]
    else:
        argv += ["--seed", str(plan.seed)]
    return shlex.join(argv)


def format_standalone_command(plan: Plan) -> str:
    """Returns the command that repeats a run of a campaign or comparison without writing into that one's folder."""
    return format_run_command(msgspec.structs.replace(plan, out=Plan().out, name=Plan().name))


def describe_non_default_fields(plan: Plan) -> str:
    """Returns a suffix for the name of a run, such as ", nodes 3, seconds 60". It is empty if all are defaults."""
    defaults = Plan()
    description = ""
    for field in Plan.__struct_fields__:
        value = getattr(plan, field)
        if field in FIELDS_OMITTED_FROM_DESCRIPTION or value == getattr(defaults, field):
            continue
        description += f", {field.replace('_', ' ')}"
        if value is not True:
            description += f" {_format_option_value(value)}"
    return description


def _find_option_value(plan: Plan, field: str) -> str | None:
    """Returns the command-line value for a field of the plan, or None if the command needs no option for it."""
    is_explicit = field in plan.explicit_fields
    if (field == "faults" and plan.schedule) or (field == "promises" and not is_explicit):
        return None
    value = getattr(plan, field)
    if field == "workloads" and plan.workload_files:
        other_workloads = [name for name in value if workload_source_file(name) not in plan.workload_files]
        value = (*other_workloads, *plan.workload_files)
    if field == "cluster" and value == EXTERNAL_CLUSTER:
        value = EXTERNAL_CLUSTER_OPTION
    if value == getattr(Plan(), field) and not is_explicit:
        return None
    return _format_option_value(value)


def _format_option_value(value: object) -> str:
    if isinstance(value, tuple):
        return ",".join(value) or "none"
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)  # A float keeps all its digits, because the fault schedule depends on the exact value.
