"""All families of faults by name, and what is asked of a fault through its family. A new family is a line here.

What chaos draws at random times (`TIMED`) depends on the order and the number of these families: whoever adds to them, or sorts them
anew, changes every recorded seed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec

from splitbrain.harness.cluster import Edge, Fault, Trigger
from splitbrain.harness.faults.bitrot import BIT_ROT
from splitbrain.harness.faults.clock_skew import CLOCK
from splitbrain.harness.faults.clog import CLOG
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.connection_reset import RESET
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.description_helpers import describe_trigger
from splitbrain.harness.faults.disk_errors import DISK
from splitbrain.harness.faults.failpoint import FAILPOINT
from splitbrain.harness.faults.fault_type import FaultType, SchedulePolicy
from splitbrain.harness.faults.kill import KILL
from splitbrain.harness.faults.leadership_transfer import TRANSFER
from splitbrain.harness.faults.lying_fsync import LYING_FSYNC
from splitbrain.harness.faults.maintenance import MAINTENANCE
from splitbrain.harness.faults.membership import MEMBERS
from splitbrain.harness.faults.network_delay import DELAY
from splitbrain.harness.faults.out_of_memory import MEMORY
from splitbrain.harness.faults.packet_impairment import PACKETS
from splitbrain.harness.faults.partition import PARTITION
from splitbrain.harness.faults.pause import PAUSE
from splitbrain.harness.faults.power_cut import POWER
from splitbrain.harness.faults.replace_node import REPLACE
from splitbrain.harness.faults.restarts import RESTART
from splitbrain.harness.faults.slow_fsync import STALL
from splitbrain.harness.faults.slow_process import SLOW
from splitbrain.harness.faults.snapshot import SNAPSHOT
from splitbrain.harness.faults.version_change import VERSION

FAULT_TYPES: dict[str, FaultType] = {
    family.name: family
    for family in (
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
    )
}
SCHEDULABLE_TYPES = tuple(name for name, family in FAULT_TYPES.items() if family.schedule_policy)
"""Those that can be asked for by name; chaos has more."""

OPT_IN_VARIANTS = tuple(
    f"{name}:{card}"
    for name, family in FAULT_TYPES.items()
    if family.schedule_policy
    for card in family.schedule_policy.opt_in_variants
)
"""Kinds that not every correct store survives. Chaos includes them only if the user names them."""

NODE_KILLING_TYPES = frozenset(name for name, family in FAULT_TYPES.items() if family.kills_nodes)
"""Those by which processes end."""

SIMULTANEOUS_OUTAGE_TYPES = NODE_KILLING_TYPES - {RESTART.name, VERSION.name, CRASH.name}
"""Those whose nodes are all down at the same time, until the end of the fault."""

LEADERLESS_KIND_NAMES = {"isolate-leader": "isolate", "leaders-apart": "partial", "slow-leader": "slow-one"}
"""What faults are called if the store has no leaders."""

SIM_CHAOS_TYPES = tuple(name for name, family in FAULT_TYPES.items() if family.sample_for_chaos)
"""Those that chaos draws."""

TIMED_SIM_CHAOS_TYPES = tuple(name for name in SIM_CHAOS_TYPES if name != MEMBERS.name)
"""Those that any of its runs may have at random times; who changes members does so in runs of its own."""


def fault_type_of(name: str) -> str:
    """The family of what a plan asks for: all of it (`kill`), or one card of its deck (`kill:leader`)."""
    return name.partition(":")[0]


def qualify_fault_name(name: str) -> str:
    """`partition:isolate-leader` for `isolate-leader`, if only one family has such a card; other names as they are."""
    having = [family for family in SCHEDULABLE_TYPES if name in all_variants_of(family)]
    return f"{having[0]}:{name}" if len(having) == 1 and name not in SCHEDULABLE_TYPES else name


def default_variants_of(family: str) -> tuple[str, ...]:
    """Returns the cards that are drawn for the plain name of a family."""
    deck = FAULT_TYPES[family].schedule_policy
    return tuple(dict.fromkeys((*deck.variants, *deck.long_run_variants))) if deck else ()


def all_variants_of(family: str) -> tuple[str, ...]:
    """Returns all cards that can follow the name of a family, also those that are drawn only on request."""
    deck = FAULT_TYPES[family].schedule_policy
    return (*default_variants_of(family), *deck.opt_in_variants) if deck else ()


def schedule_policy_for(family: str, names: Iterable[str]) -> SchedulePolicy:
    """The deck of a family, with the cards that these names ask for."""
    deck = FAULT_TYPES[family].schedule_policy
    assert deck is not None, f"a schedule has no {family} faults"
    wanted = [name.partition(":")[2] for name in names if fault_type_of(name) == family]
    if not wanted or "" in wanted:
        requested = tuple(card for card in deck.opt_in_variants if card in wanted)
        return msgspec.structs.replace(
            deck, variants=(*requested, *deck.variants), opening_variants=(*requested, *deck.opening_variants)
        )
    on_leader = deck.leader_variant if deck.leader_variant in wanted else wanted[0]
    return msgspec.structs.replace(
        deck, variants=tuple(wanted), opening_variants=(), long_run_variants=(), leader_variant=on_leader
    )


def any_needs_sync_tracking(families: Collection[str]) -> bool:
    """Whether any of them needs nodes whose syncs are heard of from their start."""
    if COMPOUND.name in families:  # some of its moves do, but it is not refused where syncs cannot be tracked
        return True
    return any((on_nodes := FAULT_TYPES[family].real) and on_nodes.needs_sync_tracking for family in families)


def resolve_edges(fault: Fault, leader: str, node_ids: Sequence[str], previous_leader: str = "") -> list[Edge]:
    """The directed links that a fault acts on, sorted; none where it acts on nodes.

    `leader` leads now and `before` led before it; where nobody is known, the first of the drawn order stands in.
    """
    links = FAULT_TYPES[fault.family].select_edges
    order = [node for node in fault.parameters["order"] if node in node_ids]
    return sorted(links(fault, leader, order, previous_leader)) if links else []


def describe_fault(fault: Fault, *, has_leader: bool = True, leader_substitute: str | None = None) -> str:
    """Describes a fault in a few words, for progress lines and for the bands of the report.

    `led` says whether the store has leaders. `stand_in` is the node that was hit in place of the leader, because
    the leader was down or the store has none. Until a fault has started, the first node of its order is assumed.
    """
    if leader_substitute is None and not has_leader:
        leader_substitute = next(iter(fault.parameters.get("order", ())), None)
    if leader_substitute is not None:
        targets = tuple(leader_substitute if target == "leader" else target for target in fault.targets)
        fault = msgspec.structs.replace(fault, kind=LEADERLESS_KIND_NAMES.get(fault.kind, fault.kind), targets=targets)
    moment = f" at {describe_trigger(fault.at)}" if isinstance(fault.at, Trigger) else ""
    return f"{FAULT_TYPES[fault.family].format_label(fault)}{moment}"
