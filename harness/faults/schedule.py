"""The nemesis: a pure schedule of faults, drawn from a seed.

Each family has a file beside this one (`catalog.py` lists them); here is what they have to do with each other.

**The order.** Independent random faults mostly spoil each other: a leader that is cut off and killed at once does no harm, and followers
that return behind a new cut commit nothing. So each family opens with fixed faults that act on the leader, kills wait for the
partitions in which they matter, and the rest is dealt from shuffled decks, so that a short run still sees most kinds. Runs that are too
short for that end with a kind that depends on the seed. Families have timelines of their own and may overlap; within a family one fault ends
before the next begins. Some kills wait for a partition, if
it comes soon: kills of most nodes for one whose isolated node comes back to nodes that know no more than their disks do; kills of the
followers for one in which the leader can have all but one of them back.
Faults that no such protocol survives (a lying fsync, a wiped disk under the old name) are not drawn.

**Moments.** A fault starts and ends at a time, or at a trigger: so long after the nth event of a kind (`Trigger`). A
schedule keyed to events means the same on another cluster and under another seed, where times differ.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultTime
from splitbrain.harness.faults.catalog import NODE_KILLING_TYPES, SCHEDULABLE_TYPES, fault_type_of, schedule_policy_for
from splitbrain.harness.faults.fault_type import SchedulePolicy, shuffled_copy


class Meeting(msgspec.Struct, frozen=True):
    """Which partitions a kill waits for, and when it comes, in seconds: a kill at the wrong moment shows nothing."""

    kinds: tuple[str, ...]
    into: tuple[float, float]  # after the partition's start
    outlast: float  # how much longer than the kill the partition must last; less than 0: the kill may last longer
    aftermath: float = 0.0  # after the partition's end, before the next kill may come


RESTART = Meeting(("halves", "isolate-leader", "isolate-one"), (0.2, 0.5), 0.9, 1.5)
MEETINGS = {"all": RESTART, "majority": RESTART, "followers": Meeting(("leaders-apart",), (1.3, 1.6), -0.3)}
FIRST_SECONDS = (0.0, 0.5)
SHORT, SINGLE = 9 * NANOSECONDS, 12 * NANOSECONDS
"""Times of faults below which the last fault of a family, or its only one, depends on the seed: some kinds would never come else."""
BREATH = NANOSECONDS  # between the outages of two families, for an election
MOST_WAIT = 0.25  # of the time of faults, for a kill to meet a partition
ISOLATED_THEN_APART = ["isolate-leader", "leaders-apart"]


def generate_schedule(
    seed: int, fault_names: Sequence[str], node_ids: Sequence[str], start_ns: int, end_ns: int, time_scale: float = 1.0
) -> tuple[Fault, ...]:
    """The faults of one run between `start` and `end` (ns by the cluster's clock), sorted by their start.

    `families`: their names, or single cards of them (`kill:leader`).

    At a `tempo` of 2 all of them last twice as long, and are twice as far apart.

    The schedule depends on its arguments alone. Each family draws from a stream of its own, so that leaving one family
    out does not change what the others do (a choice belongs to a named entity, as in FoundationDB).
    """
    if time_scale != 1.0:
        quick = generate_schedule(seed, fault_names, node_ids, 0, round((end_ns - start_ns) / time_scale))
        return _moved(quick, lambda time: start_ns + round(time * time_scale))
    faults: list[Fault] = []

    def timeline(family: str, outages: Sequence[Fault]) -> Iterator[Fault]:
        draw = Random(f"{seed}/nemesis/{family}")  # noqa: S311 - a schedule, not a secret
        partitions = [fault for fault in faults if fault.family == "partition"]
        return _timeline(
            family,
            schedule_policy_for(family, fault_names),
            draw,
            tuple(node_ids),
            start_ns,
            end_ns,
            partitions,
            outages,
            seed,
        )

    asked = sorted(dict.fromkeys(map(fault_type_of, fault_names)), key=SCHEDULABLE_TYPES.index)
    for family in asked:  # partitions first: kills wait for some of them
        outages = (
            [fault for fault in faults if fault.family in NODE_KILLING_TYPES] if family in NODE_KILLING_TYPES else []
        )
        faults.extend(timeline(family, sorted(outages, key=lambda fault: _time(fault.at))))
    fatal = [family for family in asked if family in NODE_KILLING_TYPES]
    if not set(fatal) <= {fault.family for fault in faults}:  # one of them left no time for another: in turns then
        faults, outages = [fault for fault in faults if fault.family not in NODE_KILLING_TYPES], []
        first = (seed - 1) % len(fatal)
        coming = [timeline(family, outages) for family in (*fatal[first:], *fatal[:first])]
        while coming:
            each = coming.pop(0)
            if fault := next(each, None):
                coming.append(each)
                outages.append(fault)
                outages.sort(key=lambda fault: _time(fault.at))
        faults += outages
    return tuple(sorted(faults, key=lambda fault: (_time(fault.at), fault.id)))


def generate_extra_fault(
    seed: int, family: str, deck: SchedulePolicy, number: int, node_ids: Sequence[str], at: int, time_scale: float = 1.0
) -> Fault:
    """One more fault of a family, the `number`th, from `at` on. It acts on the leader, as most requirements ask for that."""
    draw = Random(f"{seed}/nemesis/{family}/further/{number}")  # noqa: S311 - a schedule, not a secret
    order = shuffled_copy(draw, node_ids)
    until = at + round(draw.uniform(*deck.timing.duration_seconds) * time_scale * NANOSECONDS)
    return deck.build_fault(family, number, deck.leader_variant, order, draw, at, until)


def postpone_faults(faults: Sequence[Fault], delay_ns: int) -> tuple[Fault, ...]:
    """The same faults so many nanoseconds later; those that wait for events still do."""
    return _moved(faults, lambda time: time + delay_ns)


def with_chosen_parameters(faults: Sequence[Fault], fault_id: str, chosen: Mapping[str, Any]) -> tuple[Fault, ...]:
    """Returns the schedule with the parameters that one fault chose while it ran, so that a replay repeats them."""
    return tuple(
        msgspec.structs.replace(fault, parameters={**fault.parameters, **chosen}) if fault.id == fault_id else fault
        for fault in faults
    )


def _moved(faults: Sequence[Fault], new_time: Callable[[int], int]) -> tuple[Fault, ...]:
    def moved(moment: FaultTime) -> FaultTime:
        return new_time(moment) if isinstance(moment, int) else moment

    return tuple(msgspec.structs.replace(fault, at=moved(fault.at), until=moved(fault.until)) for fault in faults)


def _time(moment: FaultTime) -> int:
    """A moment of a schedule that is drawn here: these are all times."""
    assert isinstance(moment, int)
    return moment


def _timeline(
    family: str,
    deal: SchedulePolicy,
    draw: Random,
    node_ids: tuple[str, ...],
    start: int,
    end: int,
    partitions: Sequence[Fault],
    outages: Sequence[Fault],
    seed: int,
) -> Iterator[Fault]:
    """The faults of one family. `outages`: those of other families that end processes; nobody dies twice at once."""
    tempo = deal.timing
    kinds = list(dict.fromkeys((*deal.opening_variants, *deal.variants, *deal.long_run_variants)))
    another = round(
        (sum(tempo.gap_seconds) + sum(tempo.duration_seconds)) / 2 * NANOSECONDS
    )  # what one more mostly takes
    deck: list[str] = []
    lead = min(tempo.first_delay_seconds * NANOSECONDS, tempo.max_first_delay_share * (end - start))
    at = start + round(lead + draw.uniform(*FIRST_SECONDS) * NANOSECONDS)
    number = 0
    while True:
        number, quiet = number + 1, 0
        deck = deck or _dealt(draw, deal, first_of_all=number == 1)
        lasts = round(draw.uniform(*tempo.duration_seconds) * NANOSECONDS)
        if at + lasts + another > end:
            if number > 1 and end - start < SHORT:
                deck = [kinds[(seed + number - 2) % len(kinds)]]
            elif number == 1 and end - start < SINGLE:  # two of three seeds have what shows most
                deck = [(deal.leader_variant, deck[0], kinds[(seed // 3 + 1) % len(kinds)])[seed % 3]]
        if family == "kill" and deck[0] in MEETINGS:
            latest = at + round(MOST_WAIT * (end - start))
            at, quiet = _meeting(MEETINGS[deck[0]], draw, at, latest, lasts, partitions)
        for outage in outages:
            if _time(outage.at) < at + lasts and at < _time(outage.until) + BREATH:
                at = _time(outage.until) + BREATH
        until = at + lasts
        if until > end:
            return
        yield deal.build_fault(family, number, deck[0], shuffled_copy(draw, node_ids), draw, at, until)
        pause = draw.uniform(*tempo.gap_seconds) * NANOSECONDS
        at = until if deck[:2] == ISOLATED_THEN_APART else max(until + round(pause), quiet)
        deck.pop(0)


def _meeting(
    meeting: Meeting, draw: Random, at: int, latest: int, lasts: int, partitions: Sequence[Fault]
) -> tuple[int, int]:
    """When a kill that lasts so long meets a partition, from `at` to `latest`, and until when there should be no other.

    Where there is none to meet: `at` itself, and 0.
    """
    into, outlast = round(draw.uniform(*meeting.into) * NANOSECONDS), round(meeting.outlast * NANOSECONDS)
    for cut in partitions:
        since, until = _time(cut.at), _time(cut.until)
        moment = max(at, since + into)
        if cut.kind in meeting.kinds and moment <= latest and moment + lasts + outlast <= until:
            return moment, until + round(meeting.aftermath * NANOSECONDS)
    return at, 0


def _dealt(draw: Random, deal: SchedulePolicy, *, first_of_all: bool) -> list[str]:
    """A deck in random order; the run's first one begins with the faults that every run, however short, should see."""
    opening = deal.opening_variants if first_of_all else ()
    deck = list(deal.variants if first_of_all else (*deal.variants, *deal.long_run_variants))
    for card in opening:
        deck.remove(card)
    draw.shuffle(deck)
    if opening:
        return [*opening, *deck]
    if {"leaders-apart", "isolate-leader"} <= set(deck):
        deck.remove("leaders-apart")
        deck.insert(deck.index("isolate-leader") + 1, "leaders-apart")  # it parts those whom the isolation made two
    return deck
