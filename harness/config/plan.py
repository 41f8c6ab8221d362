"""All settings of one run in one value: checked when it is made, saved with the run.

All defaults of a run are here and nowhere else.
"""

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
from splitbrain.harness.cluster import NANOSECONDS, Fault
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
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload

CLUSTER_TYPES = ("local", "docker", "sim", "elsewhere")
MAX_SEEDS = 2**63 - 1  # as many as a range can have
CHAOS = "chaos"  # in place of families of faults: whatever the simulator can do, drawn from the seed
MIN_RUN_SECONDS = 10.0
COMPARISON_SIDES = ("a", "b")  # of a comparison
COMPARISON_TURNS_MS = (20, 50, 100)  # short, since the speed of a busy machine changes within a tenth of a second
COMPARISON_BASELINE_SHARE, MAX_COMPARISON_BASELINE_SECONDS = (
    0.6,
    9.0,
)  # the share of a comparison's run that has no faults, and its seconds at most
MAX_NODES = 25
PREFERRED = (
    *(
        ("register", "read-write"),
        ("append", "set"),
        ("txn-list-append",),
        ("bank",),
        ("work-queue", "queue"),
        ("stack",),
    ),
    *(("fenced-lock", "reentrant-lock", "owned-lock", "lock"), ("counter",), ("elements",), ("unique-ids",)),
)
"""For a store of one's own: of each kind of object, the first workload that its adapter has methods for."""
WITH_DELETES = ("kv", "strings")  # the first that fits joins the workloads of PREFERRED
SPARING = ("partition", "pause")  # faults, for a store whose nodes lose what they have when they are killed
MAX_CONCURRENCY = 500
FIELDS_DRAWN_BY_CHAOS = ("nodes", "seconds", "rate", "concurrency")  # unless the user names them
ADAPTER_CHECK_SKIPPED_WARNING = (
    "the adapter check was skipped on request: a mistake in the adapter can make this verdict wrong"
)
ALWAYS_NAMED = frozenset(
    {"build", "system", "options", "promises", "time_scale", "has_leader"}
    | {"requested_workloads", "requested_faults", "workload_files", "scheduled_faults"}
    | {"operation_timeout_ms", "attempt_timeout_ms", "explicit_fields", "varied_options"}
    | {"cluster", "workloads", "faults", "seed", "out", "name", "side", "turn_ms"}
)
NAMED = (
    *("system", "cluster", "nodes", "promises", "workloads", "schedule", "faults", "seconds", "rate", "concurrency"),
    *("strategy", "build", "other_build", "at", "i_own", "out", "name"),
)
"""What the command that repeats a run says of it, in this order."""
OPTIONS = {"promises": "consistency", "workloads": "workload", "seconds": "time"}  # that are called otherwise
FAULT_NAMES_BY_KIND = {
    card: [f"{family}:{card}" for family in SCHEDULABLE_TYPES if card in all_variants_of(family)]
    for each in SCHEDULABLE_TYPES
    for card in all_variants_of(each)
}
"""Kinds of faults that can be asked for, and by which names."""
FOLDER_NAME_PATTERN = re.compile(r"[^/.\x00-\x1f\ud800-\udfff][^/\x00-\x1f\ud800-\udfff]{0,199}")


class Plan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One run. Raises UsageError from `checked` only, so that a plan can be read back from an older run's file."""

    cluster: str = "local"
    nodes: int = 5
    workloads: tuple[str, ...] = ("register", "append")
    faults: tuple[str, ...] = ("partition", "kill")
    seconds: float = 30.0  # the length of the run by the cluster's clock, from the first operation to the heal
    rate: float = 600.0  # operations a second asked of the cluster (open loop); 0: as fast as the workers come back
    concurrency: int = 40
    seed: int = 1
    build: str = DEFAULT_BUILD
    options: tuple[str, ...] = ()  # NAME=VALUE for each of the adapter's settings that is not the default
    other_build: str = ""  # to which nodes change by version faults
    system: str = (
        "splitbrain"  # the store under test: a name of `harness/adapters/catalog.py`, or the file of an adapter
    )
    out: str = "results"
    name: str = "runs"  # the folder below `out`; a campaign's name
    operation_timeout_ms: int = 1000  # the mean: each operation draws its own
    attempt_timeout_ms: int = 500  # as operation_timeout_ms
    recovery_seconds: float = 20.0  # how long the healed cluster may take to elect a leader and to answer
    check_seconds: float = 120.0  # the checker's budget; a longer run may be checked for as long as it lasted
    block: int = 1  # of chaos: how many seeds, from `seed` on, are one run
    explicit_fields: tuple[str, ...] = msgspec.field(
        default=(), name="given"
    )  # what was asked for by name, be it the default: it is neither drawn nor fitted
    strategy: str = ""  # of chaos: one of `harness/config/sim_chaos.py`; "": drawn
    stop_at_violation: bool = False  # the history is checked while it is written, and the first violation ends the run
    skip_adapter_check: bool = False

    side: str = ""  # of a comparison: which of SIDES; both runs with a seed take place at the same time
    turn_ms: int = COMPARISON_TURNS_MS[0]  # of a comparison: how long a build asks alone
    at: tuple[str, ...] = ()  # of a cluster elsewhere: HOST:PORT of each node, which runs already
    i_own: tuple[str, ...] = ()  # each host of `at` once more
    # Of a store that is not ours, as its adapter says; see `harness/adapters/api.py`.
    promises: str = "linearizable"
    time_scale: float = msgspec.field(default=1.0, name="tempo")
    has_leader: bool = msgspec.field(default=True, name="led")  # whether it has leaders
    requested_workloads: tuple[str, ...] = msgspec.field(
        default=(), name="asked"
    )  # the workloads that were asked for, where others fit its adapter
    requested_faults: tuple[str, ...] = msgspec.field(default=(), name="asked_faults")  # likewise
    workload_files: tuple[str, ...] = msgspec.field(
        default=(), name="own_workloads"
    )  # files that bring some of `workloads`
    schedule: str = ""  # the file that `planned` came from
    scheduled_faults: tuple[Fault, ...] = msgspec.field(
        default=(), name="planned"
    )  # faults that were given, and are not drawn
    # NAME=VALUE for the adapter's settings that chaos has chosen. Unlike `options`, they are not part of `tested`.
    varied_options: tuple[str, ...] = ()

    @property
    def node_ids(self) -> tuple[str, ...]:
        return tuple(f"n{number + 1}" for number in range(self.nodes))

    @property
    def target_name(self) -> str:
        """What is under test, in a word or two: the build of our own node, or the store with its build and settings."""
        if self.system == BUILTIN:
            return self.build
        store = self.system.partition(".py")[0].rpartition("/")[2]
        return " ".join([store, *([] if self.build == DEFAULT_BUILD else [self.build]), *self.options])

    def as_requested(self) -> Plan:
        """The same plan before it was fitted to an adapter, wherever its results are kept."""
        workloads, faults, plain = (
            self.requested_workloads or self.workloads,
            self.requested_faults or self.faults,
            Plan(),
        )
        fitted = (
            "promises",
            "time_scale",
            "has_leader",
            "requested_workloads",
            "requested_faults",
            "operation_timeout_ms",
            "attempt_timeout_ms",
        )
        changed = {name: getattr(plain, name) for name in fitted if name not in self.explicit_fields}
        changed["varied_options"] = ()
        return msgspec.structs.replace(self, out="", name="", workloads=workloads, faults=faults, **changed)

    @property
    def varies_settings(self) -> bool:
        """Whether a new run of this plan chooses the values of the adapter's varied settings by its seed."""
        return CHAOS in self.faults and self.cluster != "sim" and not self.schedule

    @property
    def baseline_ns(self) -> int:
        """Nanoseconds at the start without faults, which the floors of a pass are relative to; chaos begins at once."""
        if CHAOS in self.faults:
            return 0
        if self.side:
            return (
                round(min(COMPARISON_BASELINE_SHARE * self.seconds, MAX_COMPARISON_BASELINE_SECONDS) * NANOSECONDS)
                if self.faults
                else self.end_ns
            )
        return round(min(3.0, max(1.5, 0.1 * self.seconds)) * NANOSECONDS)

    @property
    def faults_end_ns(self) -> int:
        """When the last fault must have ended, in nanoseconds; the load goes on until `seconds`."""
        return round((self.seconds - min(2.0, 0.1 * self.seconds)) * NANOSECONDS)

    @property
    def check_budget_seconds(self) -> float:
        """Seconds that all checks together may take."""
        return max(self.check_seconds, self.seconds)

    @property
    def end_ns(self) -> int:
        return round(self.seconds * NANOSECONDS)


def validate_plan(plan: Plan) -> Plan:
    """The plan itself, if it makes sense.

    Raises:
        UsageError: an unknown name (with the nearest known ones) or a value out of range.
    """
    require_known_name("cluster", plan.cluster, CLUSTER_TYPES)
    register_user_workloads(plan)
    for workload in plan.workloads:
        require_known_name("workload", workload, WORKLOADS)
        _workload(WORKLOADS[workload])
        if plan.system == BUILTIN:
            _requests(WORKLOADS[workload])
            if why := workload_unsupported_reason(WORKLOADS[workload], plan.promises):
                raise UsageError(f"workload {workload!r} {why}")
    _faults(plan)
    find_adapter(plan.system)
    _options(plan)
    _elsewhere(plan)
    if plan.cluster == "sim":
        if plan.system != BUILTIN:
            raise UsageError(
                f"only the built-in Raft store runs in simulated time: test {plan.system} with --cluster local or docker"
            )
        require_simulator_build(plan.build)
        require_simulator_build(plan.other_build or plan.build)
        if plan.other_build and "git" in {build.partition(":")[0] for build in (plan.build, plan.other_build)}:
            raise UsageError("a simulated run has only one revision: use --cluster local to change between revisions")
    if not plan.workloads:
        raise UsageError("no workload was given; `splitbrain list workloads` shows them")
    if not FOLDER_NAME_PATTERN.fullmatch(plan.name):
        raise UsageError(
            f"--name must be the name of a folder below --out, without slashes and without a dot in front, not {plan.name!r}"
        )
    _unique("workload", plan.workloads)
    _unique("fault", plan.faults)
    validate_node_count(plan.nodes)
    _within("--time", plan.seconds, MIN_RUN_SECONDS, 86400)
    _within("--rate", plan.rate, 0, 100_000)
    _within("--concurrency", plan.concurrency, 1, MAX_CONCURRENCY)
    _within("--seed", plan.seed, 0, MAX_SEEDS)
    if CHAOS not in plan.faults:
        _validate_cluster_size(plan)
    return plan


def _validate_cluster_size(plan: Plan) -> None:
    for name in plan.faults:
        if not fault_fits_cluster(name, plan.nodes):
            possible = [family for family in SCHEDULABLE_TYPES if fault_fits_cluster(family, plan.nodes)]
            raise UsageError(
                f"{name} faults need at least {min_nodes_for_fault(name)} nodes, --nodes is {plan.nodes};"
                f" use --faults with {CHAOS}, none, or any of {', '.join(possible)}"
            )


def validate_node_count(count: int, option: str = "--nodes") -> None:
    """Raises `UsageError` unless a cluster can have this many nodes."""
    _within(option, count, 1, MAX_NODES)


def _options(plan: Plan) -> None:
    """Whether the adapter has such settings shows when it is loaded."""
    if plan.options and plan.system == BUILTIN:
        raise UsageError("--set changes settings that an adapter declares, and the built-in Raft store has none")
    for option in plan.options:
        if not re.match(r"[^=]+=", option):
            raise UsageError(f"--set must be NAME=VALUE, not {option!r}")
    _unique("setting", [option.partition("=")[0] for option in plan.options])


def register_user_workloads(plan: Plan) -> Plan:
    """The plan itself, once the workloads of its files are known. Raises `UsageError`."""
    for file in plan.workload_files:
        _adopt(file)
    return plan


def _adopt(file: str) -> tuple[str, ...]:
    try:
        return register_workload_file(file)
    except UserWorkloadError as error:
        raise UsageError(str(error)) from error


def with_workloads(plan: Plan, names: Sequence[str]) -> Plan:
    """The plan with these workloads, each by its name or by the file that has it. Raises `UsageError`."""
    found = [each for name in names for each in (_adopt(name) if name.endswith(".py") else (name,))]
    files = dict.fromkeys(workload_source_file(name) for name in found if workload_source_file(name))
    return msgspec.structs.replace(plan, workloads=tuple(found), workload_files=tuple(files))


def mark_explicit_fields(plan: Plan, named: Collection[str]) -> Plan:
    """Records which fields the user has named, so that they stay as they are even if they equal their defaults.

    Otherwise chaos draws the number of nodes and the load, and workloads and faults are fitted to the adapter.
    """
    changeable = list(FIELDS_DRAWN_BY_CHAOS) if CHAOS in plan.faults else []
    if plan.system != BUILTIN and CHAOS not in plan.faults:
        changeable.append("faults")
    changeable.append("promises")
    if plan.system != BUILTIN or CHAOS in plan.faults:
        changeable.append("workloads")
    return msgspec.structs.replace(plan, explicit_fields=tuple(name for name in changeable if name in named))


def _workload(workload: Workload) -> None:
    """A workload needs a model, and each of its operations one that the model knows."""
    try:
        model = workload.judge()
    except ModelError as error:
        raise UsageError(f"workload {workload.name!r} has no model: {error}") from error
    for f in workload.kinds:
        if f not in model.functions and f not in model.aliases:
            raise UsageError(
                f"workload {workload.name!r} has the operation {f!r}, but its model {model.name!r} knows only"
                f" {_listed(model.functions)}; choose another model (`{PROGRAM} list models`), or write one"
            )


def _requests(workload: Workload) -> None:
    """The built-in store needs a request for each operation."""
    for f in workload.kinds:
        if (asked := workload.asked(f)) not in OPERATIONS:
            raise UsageError(
                f"workload {workload.name!r} has the operation {f!r}, but the built-in Raft store has no request for {asked!r}:"
                f" let `asked_as` of the workload name one of {_listed(OPERATIONS)}, or define it in REQUESTS of"
                " harness/adapters/builtin/requests.py"
            )


def fit_plan_to_adapter(
    plan: Plan, capabilities: AdapterCapabilities, log_message: Callable[[str], None] = lambda _: None
) -> Plan:
    """The plan for a store that can do what its adapter offers; the workloads are those that fit, if none were asked for.

    Raises `UsageError` where none fits, or one that was asked for does not.
    """
    promises = plan.promises if "promises" in plan.explicit_fields else capabilities.consistency_model
    why_not = {
        name: _missing(workload, capabilities) or workload_unsupported_reason(workload, promises)
        for name, workload in WORKLOADS.items()
    }
    chosen, by_methods = plan.workloads, plan.workloads == Plan().workloads and "workloads" not in plan.explicit_fields
    if by_methods:
        fitting = [name for name, why in why_not.items() if not why]
        chosen = tuple(capabilities.workloads) or _default_workloads(fitting, promises)
    if not chosen:
        raise UsageError(
            f"no workload fits {plan.system}: its adapter has {_listed(capabilities.methods) or 'no methods for operations'};"
            " it needs at least read and write, or append and elements"
        )
    for name in chosen:
        if why := why_not[require_known_name("workload", name, WORKLOADS)]:
            raise UsageError(f"workload {name!r} {why}")
    spared = not capabilities.durable and plan.faults == Plan().faults and "faults" not in plan.explicit_fields
    faults = SPARING if spared else plan.faults
    if CHAOS in faults:
        beyond = [f"-{family}" for family in SCHEDULABLE_TYPES if _is_beyond(family, plan.cluster, capabilities)]
        faults = (*faults, *[name for name in beyond if name not in faults])
        faults = _without_power_cuts(faults, capabilities, log_message)
    named_faults, faults = faults, _fit_moves(plan, faults, capabilities)
    for name in () if CHAOS in faults else faults:
        if lacking := _needed(fault_type_of(name), plan.cluster) - set(capabilities.methods):
            raise UsageError(f"the adapter of {plan.system} has no methods for {name} faults ({_listed(lacking)})")
        if fault_type_of(name) == MAINTENANCE.name and not capabilities.maintenance:
            raise UsageError(f"{plan.system} cannot have {name} faults: {NO_MAINTENANCE_ACTIONS} (docs/systems.md)")
    if by_methods:
        what = f"the workload is {chosen[0]}" if len(chosen) == 1 else f"the workloads are {join_with_and(chosen)}"
        log_message(f"{what}, by the methods of {plan.system}; --workload names others")
    if spared:
        log_message(f"the faults are {' and '.join(faults)}, since killed nodes of this store lose their data")
    return msgspec.structs.replace(
        plan,
        workloads=chosen,
        requested_workloads=plan.workloads if chosen != plan.workloads else (),
        faults=faults,
        requested_faults=plan.faults if spared or faults != named_faults else (),
        promises=promises,
        operation_timeout_ms=round(plan.operation_timeout_ms * capabilities.client_timeout_seconds),
        attempt_timeout_ms=round(plan.attempt_timeout_ms * capabilities.client_timeout_seconds),
        time_scale=capabilities.time_scale,
        has_leader=capabilities.has_leader,
        varied_options=capabilities.varied_options,
    )


def _without_power_cuts(
    faults: tuple[str, ...], offer: AdapterCapabilities, say: Callable[[str], None]
) -> tuple[str, ...]:
    """Keeps chaos from losing unsynced data if the store does not promise to survive that, unless the user asks for it."""
    if offer.survives_power_cuts:
        return faults
    # A node whose disk has failed restarts as after a power cut.
    descriptions = {POWER.name: "power cuts", DISK.name: "failing disks"}
    named = {fault_type_of(name.removeprefix("-")) for name in faults}
    excluded = [family for family in descriptions if family not in named]
    if excluded:
        left_out = " and ".join(descriptions[family] for family in excluded)
        say(f"chaos leaves out {left_out}: with these settings, the store does not promise to survive them")
    return (*faults, *(f"-{family}" for family in excluded))


def _default_workloads(fitting: Sequence[str], promise: str) -> tuple[str, ...]:
    """Returns one workload for each kind of object that the adapter supports, and one that deletes keys."""
    groups = list(PREFERRED)
    # Session guarantees can be decided only if each read names the update that it saw, and all deletes look the same.
    if consistency_for_workload(promise, WORKLOADS[WITH_DELETES[0]]) in {LINEARIZABLE, STALE_READS}:
        groups.append(WITH_DELETES)
    candidates = [[name for name in group if name in fitting] for group in groups]
    return tuple(names[0] for names in candidates if names) or tuple(fitting[:1])


def _fit_moves(plan: Plan, faults: tuple[str, ...], offer: AdapterCapabilities) -> tuple[str, ...]:
    """Narrows `compound` to the moves that suit the store. Raises `UsageError` if a named move needs a leader in vain."""
    if not offer.has_leader and (names := compound_faults_needing_leader(faults)):
        raise UsageError(
            f"the adapter of {plan.system} has no method `leads`, which {join_with_and(names)} faults need"
        )
    beyond = [family for family in SCHEDULABLE_TYPES if _is_beyond(family, plan.cluster, offer)]
    return expand_to_possible_compound_faults(faults, beyond, node_count=plan.nodes, has_leader=offer.has_leader)


def _is_beyond(family: str, cluster: str, offer: AdapterCapabilities) -> bool:
    """Whether chaos must do without a family: the adapter lacks methods, or a store would rightly lose what it has."""
    if family == MAINTENANCE.name:
        return not offer.maintenance
    fatal = family in {*NODE_KILLING_TYPES, DISK.name} and not offer.durable
    return fatal or not _needed(family, cluster) <= set(offer.methods)


def _needed(family: str, cluster: str) -> frozenset[str]:
    """Which methods of the adapter a family of faults takes."""
    on_nodes = FAULT_TYPES[family].real
    if on_nodes is None:
        return frozenset()
    if cluster != "elsewhere":
        return on_nodes.adapter_methods
    return frozenset({"no adapter can"}) if on_nodes.external_methods is None else on_nodes.external_methods


def _missing(workload: Workload, offer: AdapterCapabilities) -> str:
    """Which methods clients of a workload call that the adapter does not have; "" if it has them all."""
    asked = [workload.asked(kind).replace("-", "_") for kind in workload.kinds]
    missing = [method for method in asked if not {method, FALLBACK_METHODS.get(method)} & set(offer.methods)]
    return f"needs methods that the adapter lacks: {_listed(missing)}" if missing else ""


def _elsewhere(plan: Plan) -> None:
    """Nodes that run already, whose hosts were named twice: nobody disturbs a machine by a slip of the hand."""
    if plan.cluster != "elsewhere":
        if plan.at or plan.i_own:
            raise UsageError("--at and --i-own name nodes that run already: add --cluster elsewhere")
        return
    if plan.system == BUILTIN:
        raise UsageError("--cluster elsewhere needs --system, the adapter of the store that runs there")
    for address in plan.at:
        if not re.fullmatch(r"[^:\s]+:\d{1,5}", address):
            raise UsageError(f"--at must list HOST:PORT of each node, not {address!r}")
    hosts = {address.partition(":")[0] for address in plan.at}
    if not hosts:
        raise UsageError("--cluster elsewhere needs --at HOST:PORT,..., the nodes that run there")
    if unnamed := sorted(hosts - set(plan.i_own)):
        raise UsageError(
            f"load and faults go to {_listed(unnamed)}: if the machines are yours, say so with --i-own {','.join(unnamed)}"
        )


def _listed(names: Collection[str]) -> str:
    return ", ".join(sorted(names))


def _faults(plan: Plan) -> None:
    """Families of faults; or chaos, alone or without some (`-kill`)."""
    if CHAOS not in plan.faults:
        for name in plan.faults:
            family, colon, card = name.partition(":")
            families = (*SCHEDULABLE_TYPES, CHAOS)
            if (
                not colon
                and require_known_name("fault", family, (*families, *FAULT_NAMES_BY_KIND), families)
                not in SCHEDULABLE_TYPES
            ):
                raise UsageError(
                    f"several fault families have the kind {name!r}; choose {' or '.join(FAULT_NAMES_BY_KIND[name])}"
                )
            if colon:
                require_known_name(
                    f"kind of {require_known_name('fault', family, SCHEDULABLE_TYPES)} fault",
                    card,
                    all_variants_of(family),
                )
        if VERSION.name in map(fault_type_of, plan.faults) and not plan.other_build:
            raise UsageError(
                f"{VERSION.name} faults change nodes to another build: name it, as in --other-build git:HEAD~1"
            )
        if plan.block != 1:
            raise UsageError('`block` makes one run of several seeds, which only chaos can: add faults = ["chaos"]')
        if plan.strategy:
            raise UsageError("--strategy chooses how chaos is drawn: add --faults chaos")
        return
    if plan.cluster == "elsewhere":
        raise UsageError(f"--faults {CHAOS} needs nodes that Splitbrain starts; name faults that your adapter can do")
    drawn, timed = (
        (SIM_CHAOS_TYPES, TIMED_SIM_CHAOS_TYPES) if plan.cluster == "sim" else (SCHEDULABLE_TYPES, SCHEDULABLE_TYPES)
    )
    if plan.cluster != "sim" and (plan.strategy or plan.block != 1):
        option = "--strategy" if plan.strategy else "`block`"
        raise UsageError(f"{option} works in simulated time only: add --cluster sim, or leave it out")
    for name in plan.faults:
        if name in OPT_IN_VARIANTS and f"-{fault_type_of(name)}" in plan.faults:
            raise UsageError(f"{name} faults were asked for, but {fault_type_of(name)} faults are left out")
        if name not in {CHAOS, *OPT_IN_VARIANTS} and not (name.startswith("-") and name[1:] in drawn):
            raise UsageError(
                f"with {CHAOS}, name only families that it leaves out, as in chaos,-kill, and not {name!r}; "
                f"it draws {', '.join(drawn)}"
            )
    if {name[1:] for name in plan.faults if name != CHAOS} >= set(timed) - {CRASH.name}:
        raise UsageError("this leaves chaos no faults to draw; use --faults none to run without faults")
    if plan.strategy:
        require_known_name("strategy", plan.strategy, STRATEGIES)
    _within("block", plan.block, 1, 1_000_000)


def parse_seed_range(text: str, option: str = "--seeds") -> range:
    """`A..B`, both included, or one seed. Raises UsageError for anything else, naming the option."""
    first, dots, last = text.partition("..")
    last = last if dots else first
    if not (first.isdecimal() and last.isdecimal() and int(first) <= int(last) < MAX_SEEDS):
        raise UsageError(
            f"{option} must be A..B with A <= B < {MAX_SEEDS}, for example 1..20, or one seed, not {text!r}"
        )
    return range(int(first), int(last) + 1)


def _unique(what: str, names: Sequence[str]) -> None:
    for name in names:
        if names.count(name) > 1:
            raise UsageError(f"{what} {name!r} was given twice")


def _within(option: str, value: float, least: float, most: float) -> None:
    if not least <= value <= most:
        raise UsageError(f"{option} must be between {least:g} and {most:g}, not {value:g}")


def format_run_command(plan: Plan) -> str:
    """The exact command that makes this run again."""
    words = [PROGRAM, "run"]
    defaults = Plan()
    for attribute in NAMED:
        option = f"--{OPTIONS.get(attribute, attribute).replace('_', '-')}"
        value = getattr(plan, attribute)
        if (attribute == "faults" and plan.schedule) or (
            attribute == "promises" and attribute not in plan.explicit_fields
        ):
            continue
        if attribute == "workloads" and plan.workload_files:
            value = (
                *[name for name in value if workload_source_file(name) not in plan.workload_files],
                *plan.workload_files,
            )
        if value != getattr(defaults, attribute) or attribute in plan.explicit_fields:
            words += [option, _as_option(value)]
    pinned = plan.options
    if not plan.varies_settings:  # otherwise the seed chooses the same values again
        pinned += plan.varied_options
    for option in pinned:
        words += ["--set", option]
    if plan.stop_at_violation:
        words.append("--stop-at-violation")
    if plan.skip_adapter_check:
        words.append("--skip-adapter-check")
    if plan.block > 1:
        return shlex.join([*words, "--seeds", f"{plan.seed}..{plan.seed + plan.block - 1}"])
    return shlex.join([*words, "--seed", str(plan.seed)])


def format_standalone_command(plan: Plan) -> str:
    """The same command for a run of a campaign or a comparison, in whose folder it must not write."""
    return format_run_command(msgspec.structs.replace(plan, out=Plan().out, name=Plan().name))


def describe_non_default_fields(plan: Plan) -> str:
    """What differs from the defaults, beside what the name of a run always has: ", nodes 3, seconds 60"; "" if nothing does."""
    defaults = Plan()
    text = ""
    for name in Plan.__struct_fields__:
        value = getattr(plan, name)
        if name in ALWAYS_NAMED or value == getattr(defaults, name):
            continue
        text += f", {name.replace('_', ' ')}"
        if value is not True:
            text += f" {_as_option(value)}"
    return text


def _as_option(value: object) -> str:
    if isinstance(value, tuple):
        return ",".join(value) or "none"
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)  # every digit: the schedule depends on it
