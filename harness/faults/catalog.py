"""Lists all fault types, and looks up a fault's variants, affected links and label by its name.

The simulator picks random faults from this list by position. Adding a type that it can pick, or changing the order,
therefore changes the run that every recorded seed produces.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec

from splitbrain.harness.cluster import Edge, Fault, Trigger
from splitbrain.harness.faults.admin.maintenance import MAINTENANCE
from splitbrain.harness.faults.admin.members import MEMBERS
from splitbrain.harness.faults.admin.replace import REPLACE
from splitbrain.harness.faults.admin.snapshot import SNAPSHOT
from splitbrain.harness.faults.admin.transfer import TRANSFER
from splitbrain.harness.faults.admin.version import VERSION
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.point import FAILPOINT
from splitbrain.harness.faults.custom_fault import FaultTypesByName
from splitbrain.harness.faults.descriptions import describe_trigger
from splitbrain.harness.faults.fault_type import FaultKind, SchedulePolicy
from splitbrain.harness.faults.network.clog import CLOG
from splitbrain.harness.faults.network.delay import DELAY
from splitbrain.harness.faults.network.packets import PACKETS
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.network.reset import RESET
from splitbrain.harness.faults.process.clock import CLOCK
from splitbrain.harness.faults.process.hold import HOLD
from splitbrain.harness.faults.process.hold_records import RESUME_KIND
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.process.memory import MEMORY
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.process.restart import RESTART
from splitbrain.harness.faults.process.slow import SLOW
from splitbrain.harness.faults.process.stop import STOP
from splitbrain.harness.faults.storage.disk import DISK
from splitbrain.harness.faults.storage.lie import LYING_FSYNC
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.faults.storage.rot import BIT_ROT
from splitbrain.harness.faults.storage.stall import STALL
from splitbrain.harness.faults.targets import ROLE_PARAMETER

FAULT_TYPES = FaultTypesByName(
    (fault_type.name, fault_type)
    for fault_type in (
        PARTITION,
        KILL,
        POWER,
        PAUSE,
        DELAY,
        PACKETS,
        CLOG,
        RESET,
        SLOW,
        STALL,
        DISK,
        BIT_ROT,
        TRANSFER,
        CLOCK,
        MEMBERS,
        SNAPSHOT,
        LYING_FSYNC,
        RESTART,
        FAILPOINT,
        MEMORY,
        REPLACE,
        VERSION,
        CRASH,
        COMPOUND,
        MAINTENANCE,
        STOP,
        REQUEST,
        HOLD,
    )
)

SCHEDULABLE_TYPES = tuple(name for name, fault_type in FAULT_TYPES.items() if fault_type.schedule_policy)
"""The user can request these fault types by name with `--faults`."""

OPT_IN_VARIANTS = tuple(
    f"{name}:{variant}"
    for name, fault_type in FAULT_TYPES.items()
    if fault_type.schedule_policy
    for variant in fault_type.schedule_policy.opt_in_variants
)
"""Some correct stores do not survive these faults, so `--faults chaos` includes them only if the user names them."""

NODE_KILLING_TYPES = frozenset(name for name, fault_type in FAULT_TYPES.items() if fault_type.kills_nodes)

POWER_CUTTING_TYPES = tuple(
    name for name, each in FAULT_TYPES.items() if each.cuts_power or POWER.name in each.conditions
)

DATA_LOSING_TYPES = frozenset(name for name, fault_type in FAULT_TYPES.items() if fault_type.needs_durable_store)

LEADERLESS_KIND_NAMES = {
    "isolate-leader": "isolate",
    "leaders-apart": "partial",
    "leader-hears-not": "deaf",
    "leader-unheard": "mute",
    "slow-leader": "slow-one",
}
"""Maps fault subtypes whose names mention a leader to the names that reports show for a leaderless store."""

SIM_CHAOS_TYPES = tuple(name for name, fault_type in FAULT_TYPES.items() if fault_type.sample_for_chaos)
"""In the simulator, `--faults chaos` picks its random faults from these types."""

TIMED_SIM_CHAOS_TYPES = tuple(name for name in SIM_CHAOS_TYPES if name != MEMBERS.name)
"""In the simulator, `--faults chaos` may inject these fault types at random times.

Membership changes are left out, because they are tested in separate runs.
"""

REPLACEABLE_TYPES = {REQUEST.name: REQUEST, HOLD.name: HOLD}
"""These types are newer than custom faults, so an adapter may already have a fault of the same name."""

ORDINARY_KIND = FaultKind("")
SPECIAL_KINDS = {(name, kind.name): kind for name, each in FAULT_TYPES.items() for kind in each.special_kinds}
KINDS_BY_VARIANT = {(name, variant): kind for (name, _), kind in SPECIAL_KINDS.items() for variant in kind.variants}


def get_fault_kind(fault_type: str, kind: str) -> FaultKind:
    return SPECIAL_KINDS.get((fault_type, kind), ORDINARY_KIND)


def get_named_kind(name: str) -> FaultKind:
    """Takes a name from `--faults`, such as `disk:no-space-all` or `disk:db:no-space-one`."""
    fault_type, _, aimed_variant = name.partition(":")
    return KINDS_BY_VARIANT.get((fault_type, aimed_variant.rpartition(":")[2]), ORDINARY_KIND)


def yield_names_to_custom_faults(custom_faults: Collection[str]) -> None:
    """Hides the replaceable types that have these names from `FAULT_TYPES`, until the next call."""
    for name, fault_type in REPLACEABLE_TYPES.items():
        if name in custom_faults:
            FAULT_TYPES.pop(name, None)
        else:
            FAULT_TYPES[name] = fault_type


def parse_fault_type_from_name(name: str) -> str:
    """Returns the fault type that a `--faults` entry names, for example `kill` for both `kill` and `kill:leader`."""
    return name.partition(":")[0]


def expand_short_fault_name(name: str) -> str:
    """Expands a variant such as `isolate-leader` to `partition:isolate-leader`, if only one fault type has it.

    Returns any other name unchanged.
    """
    owners = [fault_type for fault_type in SCHEDULABLE_TYPES if name in list_all_fault_variants(fault_type)]
    if len(owners) == 1 and name not in SCHEDULABLE_TYPES and name not in FAULT_TYPES[owners[0]].long_name_kinds:
        return f"{owners[0]}:{name}"
    return name


def list_default_fault_variants(fault_type: str) -> tuple[str, ...]:
    """Returns the variants that run if the user names only the fault type, as in `--faults kill`.

    A variant is the part after the colon, such as `leader` in `kill:leader`.
    """
    policy = FAULT_TYPES[fault_type].schedule_policy
    if policy is None:
        return ()
    return tuple(dict.fromkeys((*policy.variants, *policy.long_run_variants)))


def list_all_fault_variants(fault_type: str) -> tuple[str, ...]:
    """Returns all variants that the user can name for a fault type, including the opt-in ones."""
    policy = FAULT_TYPES[fault_type].schedule_policy
    if policy is None:
        return ()
    return (*list_default_fault_variants(fault_type), *policy.opt_in_variants)


def get_fault_scheduling_rules(fault_type: str, fault_names: Iterable[str]) -> SchedulePolicy:
    """Returns the rules for scheduling a fault type. They include only the subtypes that `--faults` selects."""
    policy = FAULT_TYPES[fault_type].schedule_policy
    assert policy is not None, f"{fault_type} faults cannot be scheduled"
    requested = [name.partition(":")[2] for name in fault_names if parse_fault_type_from_name(name) == fault_type]
    if not requested or "" in requested:
        # A plain name such as `power` selects all subtypes that are on by default. The user may also name one that is
        # off by default, as in `--faults power,power:unsynced-names`. Add such subtypes to the default ones, and
        # schedule them first.
        opted_in = tuple(variant for variant in policy.opt_in_variants if variant in requested)
        return msgspec.structs.replace(
            policy, variants=(*opted_in, *policy.variants), opening_variants=(*opted_in, *policy.opening_variants)
        )
    leader_variant = policy.leader_variant if policy.leader_variant in requested else requested[0]
    return msgspec.structs.replace(
        policy, variants=tuple(requested), opening_variants=(), long_run_variants=(), leader_variant=leader_variant
    )


def any_fault_needs_fsync_interception(fault_types: Collection[str]) -> bool:
    """Returns whether any of these fault types requires intercepting fsync calls from the nodes' first start."""
    if COMPOUND.name in fault_types:
        # Some compound (multi-step) faults block fsync calls, so they need interception.
        #
        # Other fault types request interception by setting `needs_sync_tracking`. That flag also disables the whole
        # fault type on machines that cannot intercept fsync. `compound` does not set it, because the compound faults
        # that never touch the disk should still run on such machines.
        return True
    implementations = [FAULT_TYPES[name].real for name in fault_types]
    return any(real and real.needs_sync_tracking for real in implementations)


def is_background_fault(fault: Fault) -> bool:
    """Returns whether a fault only changes the timing of threads, and so may accompany even an exclusive one."""
    return FAULT_TYPES[fault.family] is HOLD and fault.kind == RESUME_KIND


def is_exclusive_fault(fault: Fault) -> bool:
    return FAULT_TYPES[fault.family].exclusive or get_fault_kind(fault.family, fault.kind).exclusive


def find_write_fault_ids(faults: Iterable[Fault]) -> set[str]:
    return {fault.id for fault in faults if get_fault_kind(fault.family, fault.kind).fails_writes}


def can_faults_overlap(first: Fault, second: Fault) -> bool:
    """A background fault overlaps exactly the faults that it was planned to overlap."""
    if is_background_fault(first) or is_background_fault(second):
        match first.at, first.until, second.at, second.until:
            case int(first_start_ns), int(first_end_ns), int(second_start_ns), int(second_end_ns):
                return first_start_ns < second_end_ns and second_start_ns < first_end_ns
    if is_exclusive_fault(first) or is_exclusive_fault(second):
        return False
    return can_fault_types_overlap(first.family, second.family)


def can_fault_types_overlap(first: str, second: str) -> bool:
    """Returns whether faults of these types may be active together on real nodes."""
    fault_types = FAULT_TYPES[first], FAULT_TYPES[second]
    if any(fault_type.exclusive for fault_type in fault_types):
        return False
    if not any(fault_type.hits_requests for fault_type in fault_types):
        return True
    # Administrative calls come from the clients' addresses. A late one could remove a member that was just added again.
    is_custom = first not in FAULT_TYPES or second not in FAULT_TYPES
    return not is_custom and not any(fault_type.real and fault_type.real.adapter_methods for fault_type in fault_types)


def list_links_affected_by_fault(
    fault: Fault, leader: str, node_ids: Sequence[str], previous_leader: str = ""
) -> list[Edge]:
    """Returns the sorted directed links that a fault affects, or an empty list if it is not a network fault.

    Some faults, such as `isolate-leader`, depend on the current or the previous leader. Pass "" if that leader is
    unknown. Another node is then used instead, taken from the fault's parameter `order`.
    """
    order = [node for node in fault.parameters["order"] if node in node_ids]
    select_edges = FAULT_TYPES[fault.family].select_edges
    if select_edges is None:
        return []
    return sorted(select_edges(fault, leader, order, previous_leader))


def explain_fault(family: str, kind: str) -> str:
    """Says what a fault is meant to do, for readers who do not know its name."""
    if family == COMPOUND.name and kind in COMPOUND_FAULTS:
        return COMPOUND_FAULTS[kind].summary
    return get_fault_kind(family, kind).description or FAULT_TYPES[family].description


def describe_fault(fault: Fault, *, has_leader: bool = True, leader_substitute: str | None = None) -> str:
    """Describes a fault in a few words, such as "kill leader", for progress lines and the report's timeline.

    A fault that targets the leader hits another node if there is no leader. The description should then name that node,
    as in "kill n2". Either of these arguments achieves that:

    - `leader_substitute` names the node that was hit.
    - `has_leader=False` says that the store never has a leader. The node is then looked up in the fault's parameters.
    """
    if leader_substitute is None and not has_leader:
        leader_substitute = next(iter(fault.parameters.get("order", ())), None)
    if leader_substitute is not None:
        targets = tuple(leader_substitute if target == "leader" else target for target in fault.targets)
        fault = msgspec.structs.replace(fault, kind=LEADERLESS_KIND_NAMES.get(fault.kind, fault.kind), targets=targets)
    label = FAULT_TYPES[fault.family].format_label(fault)
    if (role := fault.parameters.get(ROLE_PARAMETER)) and not any(node in label for node in fault.parameters["order"]):
        label += f" ({role})"
    if isinstance(fault.at, Trigger):
        return f"{label} at {describe_trigger(fault.at)}"
    return label
