"""All families of faults by name, and what is asked of a fault through its family. A new family is a line here.

What chaos draws at random times (`TIMED`) depends on the order and the number of these families: whoever adds to them, or sorts them
anew, changes every recorded seed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import msgspec

from splitbrain.harness.cluster import Edge, Fault, Trigger
from splitbrain.harness.faults.bitrot import ROT
from splitbrain.harness.faults.clock import CLOCK
from splitbrain.harness.faults.clog import CLOG
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.delay import DELAY
from splitbrain.harness.faults.describe import in_words
from splitbrain.harness.faults.disk import DISK
from splitbrain.harness.faults.failpoint import POINT
from splitbrain.harness.faults.family import Deck, Family
from splitbrain.harness.faults.kill import KILL
from splitbrain.harness.faults.lying_fsync import LIE
from splitbrain.harness.faults.maintenance import MAINTENANCE
from splitbrain.harness.faults.members import MEMBERS
from splitbrain.harness.faults.memory import MEMORY
from splitbrain.harness.faults.packets import PACKETS
from splitbrain.harness.faults.partition import PARTITION
from splitbrain.harness.faults.pause import PAUSE
from splitbrain.harness.faults.power import POWER
from splitbrain.harness.faults.replace import REPLACE
from splitbrain.harness.faults.reset import RESET
from splitbrain.harness.faults.restarts import RESTART
from splitbrain.harness.faults.slow import SLOW
from splitbrain.harness.faults.slow_fsync import STALL
from splitbrain.harness.faults.snapshot import SNAPSHOT
from splitbrain.harness.faults.transfer import TRANSFER
from splitbrain.harness.faults.version import VERSION

FAMILIES: dict[str, Family] = {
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
        ROT,
        TRANSFER,
        CLOCK,
        MEMBERS,
        SNAPSHOT,
        LIE,
        RESTART,
        POINT,
        MEMORY,
        REPLACE,
        VERSION,
        CRASH,
        COMPOUND,
        MAINTENANCE,
    )
}
SCHEDULED = tuple(name for name, family in FAMILIES.items() if family.deck)
"""Those that can be asked for by name; chaos has more."""

ON_REQUEST = tuple(
    f"{name}:{card}" for name, family in FAMILIES.items() if family.deck for card in family.deck.on_request
)
"""Kinds that not every correct store survives. Chaos includes them only if the user names them."""

FATAL = frozenset(name for name, family in FAMILIES.items() if family.fatal)
"""Those by which processes end."""

DOWN = FATAL - {RESTART.name, VERSION.name, CRASH.name}
"""Those whose nodes are all down at the same time, until the end of the fault."""

WITHOUT_LEADER = {"isolate-leader": "isolate", "leaders-apart": "partial", "slow-leader": "slow-one"}
"""What faults are called if the store has no leaders."""

IN_CHAOS = tuple(name for name, family in FAMILIES.items() if family.at_random)
"""Those that chaos draws."""

TIMED = tuple(name for name in IN_CHAOS if name != MEMBERS.name)
"""Those that any of its runs may have at random times; who changes members does so in runs of its own."""


def family_of(name: str) -> str:
    """The family of what a plan asks for: all of it (`kill`), or one card of its deck (`kill:leader`)."""
    return name.partition(":")[0]


def full_name(name: str) -> str:
    """`partition:isolate-leader` for `isolate-leader`, if only one family has such a card; other names as they are."""
    having = [family for family in SCHEDULED if name in nameable_cards_of(family)]
    return f"{having[0]}:{name}" if len(having) == 1 and name not in SCHEDULED else name


def cards_of(family: str) -> tuple[str, ...]:
    """Returns the cards that are drawn for the plain name of a family."""
    deck = FAMILIES[family].deck
    return tuple(dict.fromkeys((*deck.cards, *deck.more))) if deck else ()


def nameable_cards_of(family: str) -> tuple[str, ...]:
    """Returns all cards that can follow the name of a family, also those that are drawn only on request."""
    deck = FAMILIES[family].deck
    return (*cards_of(family), *deck.on_request) if deck else ()


def deck_of(family: str, names: Iterable[str]) -> Deck:
    """The deck of a family, with the cards that these names ask for."""
    deck = FAMILIES[family].deck
    assert deck is not None, f"a schedule has no {family} faults"
    wanted = [name.partition(":")[2] for name in names if family_of(name) == family]
    if not wanted or "" in wanted:
        requested = tuple(card for card in deck.on_request if card in wanted)
        return msgspec.structs.replace(deck, cards=(*requested, *deck.cards), opening=(*requested, *deck.opening))
    on_leader = deck.on_leader if deck.on_leader in wanted else wanted[0]
    return msgspec.structs.replace(deck, cards=tuple(wanted), opening=(), more=(), on_leader=on_leader)


def act_on_disks(families: Collection[str]) -> bool:
    """Whether any of them needs nodes whose syncs are heard of from their start."""
    if COMPOUND.name in families:  # some of its moves do, but it is not refused where syncs cannot be tracked
        return True
    return any((on_nodes := FAMILIES[family].on_nodes) and on_nodes.disks for family in families)


def edges_of(fault: Fault, leader: str, node_ids: Sequence[str], before: str = "") -> list[Edge]:
    """The directed links that a fault acts on, sorted; none where it acts on nodes.

    `leader` leads now and `before` led before it; where nobody is known, the first of the drawn order stands in.
    """
    links = FAMILIES[fault.family].links
    order = [node for node in fault.parameters["order"] if node in node_ids]
    return sorted(links(fault, leader, order, before)) if links else []


def describe(fault: Fault, *, led: bool = True, stand_in: str | None = None) -> str:
    """Describes a fault in a few words, for progress lines and for the bands of the report.

    `led` says whether the store has leaders. `stand_in` is the node that was hit in place of the leader, because
    the leader was down or the store has none. Until a fault has started, the first node of its order is assumed.
    """
    if stand_in is None and not led:
        stand_in = next(iter(fault.parameters.get("order", ())), None)
    if stand_in is not None:
        targets = tuple(stand_in if target == "leader" else target for target in fault.targets)
        fault = msgspec.structs.replace(fault, kind=WITHOUT_LEADER.get(fault.kind, fault.kind), targets=targets)
    moment = f" at {in_words(fault.at)}" if isinstance(fault.at, Trigger) else ""
    return f"{FAMILIES[fault.family].describe(fault)}{moment}"
