"""What sessions still got of a register, and its stale reads, where each value that was read was brought once.

A *version* is an update that took effect, or the initial value. Reads say nothing here but that their value was there when they
returned: they may return old values. A write and what cas made of it one after the other are a *block*: nothing stands between them in
any order. A guarantee is a set of "a before b, or the same" between versions, which must have no cycle together with real time.

All is done on arrays, since a history may have a million operations, and whether versions have an order is asked of few of them. Let
L be the order of all blocks by the lesser of `ends` and `starts`, reads counted. A cycle must come back: each place between its first and
its last block in L is passed by a step against L. So every cycle lies within one of the stretches that such steps cover, and only the
blocks of these are given to `has_order`. In a history that is linearizable no step goes against L (an operation of a session returned
before the next began, so the blocks of the two are in order by time); in one with few faults few do.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from ..by_key import SelectedOperations
from ..columns import UNKNOWN
from ..explain import phrases
from ..explain.value_lifetimes import BEFORE_ALL
from ..fast import zones
from ..history import Op
from ..models.base import Model
from ..search import arrays, resolve_info_ops
from ..search.arrays import NONE, BoolArray, Int64Array, ProblemArrays, Refuted
from ..search.problem import NEVER, Problem
from .definitions import (
    HOLDS,
    MONOTONIC_READS,
    MONOTONIC_WRITES,
    READ_YOUR_WRITES,
    WRITES_FOLLOW_READS,
    GuaranteeResult,
    broken,
    undecided,
)
from .order import has_order
from .staleness import MOST_EVENTS, WORST, StaleRead, StaleReads, oldest, stale_read


class _Spans(NamedTuple):
    """Blocks in time: something of each had taken effect at `ends`, not all of it before `starts`."""

    ends: Int64Array
    starts: Int64Array


class _Versions(NamedTuple):
    """Versions by the number of the operation that made them, the initial one last. `made`: which of these numbers are versions.

    `end` is the place at which a version had certainly taken effect, `link` its place in its block. `spans` and `place` (in L) are
    those of blocks; `in_time`: the updates alone, whatever was read, have an order that respects real time.
    """

    made: BoolArray
    block: Int64Array
    link: Int64Array
    end: Int64Array
    of_state: Int64Array  # the version of each state that was asked for
    spans: _Spans
    place: Int64Array
    in_time: bool


class _Recorded(NamedTuple):
    """What was recorded of each operation; UNKNOWN where it was not."""

    process: Int64Array
    invoke_index: Int64Array
    invoke_time: Int64Array
    return_time: Int64Array


class _Register(NamedTuple):
    """The operations as arrays, and as operations for sentences."""

    model: Model
    form: ProblemArrays
    recorded: _Recorded
    pick: Callable[[Int64Array], Sequence[Op]]

    def told(self, number: int, *, wrote: bool) -> tuple[Op, str]:
        """An operation, and the value that it brought, or met."""
        op = self.pick(self.form.rows[[number]])[0]
        effect = self.model.effect(op)
        assert effect is not None
        return op, self.model.describe(effect.produces if wrote else effect.requires)


def _register(model: Model, operations: Sequence[Op]) -> _Register | None:
    """None if some operation does more than to ask for one value and to bring one."""
    if isinstance(operations, SelectedOperations):
        columns = operations.columns
        form = arrays.from_columns(model, columns)
        if form is not None:
            recorded = (getattr(columns, name)[form.rows] for name in _Recorded._fields)
            return _Register(model, form, _Recorded(*recorded), operations.operations_at)
    problem = Problem(model, operations)
    if None in problem.effects:
        return None
    numbers: dict[int | str, int] = {}
    processes = [numbers.setdefault(op.process, len(numbers)) for op in problem.operations]
    others = ([getattr(op, name) for op in problem.operations] for name in _Recorded._fields[1:])
    known = ([UNKNOWN if each is None or not abs(each) < NEVER else int(each) for each in column] for column in others)
    recorded = (np.array(column, np.int64) for column in (processes, *known))
    return _Register(
        model, arrays.from_problem(problem), _Recorded(*recorded), lambda rows: problem.operations_at(rows.tolist())
    )


def analyze_register(
    model: Model, operations: Sequence[Op], until: int = NEVER
) -> tuple[dict[str, GuaranteeResult], StaleReads | None]:
    """The guarantees, and the stale reads of those that began before the place `until`; None where it can't be known which are."""
    register = _register(model, operations)
    if register is None:
        return undecided("an operation does more than to ask for one value and to bring one"), None
    form = register.form
    # Without their beginnings no operation can contradict another one: an old value is what is asked about.
    settled = resolve_info_ops.resolve(
        form._replace(rows=np.arange(len(form.rows)), invoked=np.zeros_like(form.invoked))
    )
    assert not isinstance(settled, Refuted)
    why = _repeated(register, settled)
    blocks = None if why else zones.build_blocks(settled)
    if not isinstance(blocks, zones.Blocks):
        return undecided(why or "the updates have no order: cas in a ring"), None
    found = _versions(form, settled, blocks)
    stale = _stale(register, found, until) if found.in_time else None
    return _Sessions(register, found).guarantees(), stale


def _repeated(register: _Register, settled: ProblemArrays) -> str:
    """Why some value that was met is no version, or has no single successor; empty if each is one."""
    makers = np.bincount(settled.produces[settled.produces != NONE], minlength=settled.state_count)
    makers[settled.initial_state] += 1
    asks = np.flatnonzero(settled.requires != NONE)
    odd = asks[makers[settled.requires[asks]] != 1]
    if len(odd):
        first = odd[
            np.argmin(register.form.returned[settled.rows[odd]] == NEVER)
        ]  # of those that were answered, if there are any
        _, value = register.told(int(settled.rows[first]), wrote=False)
        return f"{value} was read, and {'several operations' if makers[settled.requires[first]] else 'no operation'} brought it"
    takers = asks[settled.produces[asks] != NONE]
    again = np.delete(takers, np.unique(settled.requires[takers], return_index=True)[1])
    return f"{register.told(int(settled.rows[again[0]]), wrote=False)[1]} was replaced by two cas" if len(again) else ""


def _versions(form: ProblemArrays, settled: ProblemArrays, blocks: zones.Blocks) -> _Versions:
    count = len(form.rows)
    made = np.zeros(count + 1, np.bool_)
    kept = settled.rows[settled.produces != NONE]
    made[kept] = made[count] = True
    block, link = np.zeros(count + 1, np.int64), np.zeros(count + 1, np.int64)
    roots = settled.rows[blocks.roots]
    block[roots] = np.arange(1, len(roots) + 1)
    takers = kept[form.requires[kept] != NONE]
    block[takers], link[takers] = blocks.block[form.requires[takers]], blocks.link[form.requires[takers]] + 1
    of_state = np.full(form.state_count, count, np.int64)
    of_state[form.produces[kept]] = kept
    of_state[form.initial_state] = count
    asks = np.flatnonzero((form.requires != NONE) & (form.returned != NEVER))
    first = np.full(form.state_count, NEVER, np.int64)
    np.minimum.at(first, form.requires[asks], form.returned[asks])
    end = np.full(count + 1, BEFORE_ALL, np.int64)
    end[kept] = np.minimum(form.returned[kept], first[form.produces[kept]])
    chain = kept[np.lexsort((link[kept], block[kept]))]
    limit = 2 + int(max(form.invoked.max(initial=0), form.returned[form.returned != NEVER].max(initial=0)))
    base = block[chain] * limit
    early = end[chain] < np.maximum.accumulate(form.invoked[chain] + base) - base
    # What came later in a block had taken effect, so the earlier had, too. Blocks fall on the way back, so the least never comes
    # from another one.
    short = np.minimum(end[chain], limit - 1)[::-1] + base[::-1]
    short = np.minimum.accumulate(short)[::-1] - base
    end[chain] = np.where(short == limit - 1, NEVER, short)
    ends, starts = np.full((2, len(roots) + 1), BEFORE_ALL, np.int64)
    ends[block[roots]] = end[roots]
    np.maximum.at(starts, block[kept], form.invoked[kept])
    all_starts = starts.copy()
    np.maximum.at(all_starts, block[of_state[form.requires[asks]]], form.invoked[asks])
    place = np.empty(len(ends), np.int64)
    place[np.argsort(2 * np.minimum(ends, all_starts) + (ends < all_starts), kind="stable")] = np.arange(len(ends))
    spans = _Spans(ends, starts)
    in_time = not early.any() and _has_order(spans, place, np.zeros((0, 2), np.int64))
    return _Versions(made, block, link, end, of_state, spans, place, in_time)


def _has_order(spans: _Spans, place: Int64Array, edges: Int64Array) -> bool:
    """`has_order` of all blocks with these edges between blocks, shape (n, 2)."""
    back = edges[place[edges[:, 0]] > place[edges[:, 1]]]
    order = np.argsort(spans.ends, kind="stable")
    furthest = np.concatenate([[-1], np.maximum.accumulate(place[order])])
    reached = furthest[np.searchsorted(spans.ends[order], spans.starts)]
    against = reached > place
    if not len(back) and not against.any():
        return True
    covered = np.zeros(len(place) + 1, np.int64)
    np.add.at(covered, np.concatenate([place[back[:, 1]], place[against]]), 1)
    np.subtract.at(covered, np.concatenate([place[back[:, 0]], reached[against]]) + 1, 1)
    inside = np.cumsum(covered)[place] > 0
    numbers = np.cumsum(inside) - 1
    kept = numbers[edges[inside[edges].all(axis=1)]]
    return has_order(spans.ends[inside].tolist(), spans.starts[inside].tolist(), list(map(tuple, kept.tolist())))


class _Sessions:
    """The steps of all sessions, one session after the other: which operation met or made which version."""

    def __init__(self, register: _Register, found: _Versions) -> None:
        self._register, self._found = register, found
        form, count = register.form, len(register.form.rows)
        session = _sessions(register.recorded.process, form.returned == NEVER)
        _, first, session = np.unique(session, return_index=True, return_inverse=True)
        reads = np.flatnonzero((form.requires != NONE) & (form.returned != NEVER))
        writes = np.flatnonzero(found.made[:count])
        op = np.concatenate([reads, writes])
        wrote = np.repeat([False, True], [len(reads), len(writes)])
        version = np.concatenate([found.of_state[form.requires[reads]], writes])
        order = np.lexsort((wrote, op, first[session[op]]))  # a cas meets a version and makes the next one
        self._op, self._wrote, self._version = op[order], wrote[order], version[order]
        self._session = session[self._op]

    def guarantees(self) -> dict[str, GuaranteeResult]:
        """Whether each of the guarantees holds. Neighbours are enough: by time, earlier versions stand before them."""
        reads, writes = np.flatnonzero(~self._wrote), np.flatnonzero(self._wrote)
        last = np.maximum.accumulate(np.where(self._wrote, np.arange(len(self._op)), -1))[reads]
        next_write = np.append(writes, -1)[np.searchsorted(writes, reads)]
        spans = self._found.spans
        initial = np.arange(len(spans.ends)) == 0  # which alone has a place in time where that is left out
        timeless = _Spans(np.where(initial, BEFORE_ALL - 1, NEVER), np.where(initial, BEFORE_ALL - 1, BEFORE_ALL))
        answers = {MONOTONIC_WRITES: self._judged(writes[:-1], writes[1:], timeless)}
        if not self._found.in_time:
            why = "the updates alone, whatever was read, have no order that respects real time"
            return undecided(why) | answers
        return answers | {
            READ_YOUR_WRITES: self._judged(last, reads, spans),
            MONOTONIC_READS: self._judged(reads[:-1], reads[1:], spans),
            WRITES_FOLLOW_READS: self._judged(reads, next_write, spans),
        }

    def _judged(self, one: Int64Array, other: Int64Array, spans: _Spans) -> GuaranteeResult:
        """Pairs of steps, those of which one is missing (-1) or that are of two sessions left out."""
        kept = (one >= 0) & (other >= 0)
        kept &= self._session[one] == self._session[other]
        one, other = one[kept], other[kept]
        if not len(one):
            return HOLDS
        found = self._found
        before, after = self._version[one], self._version[other]
        blocks = found.block[before], found.block[after]
        too_late = spans.ends[blocks[1]] < spans.starts[blocks[0]]
        wrong = np.where(blocks[0] == blocks[1], found.link[after] < found.link[before], too_late)
        if wrong.any():
            place = int(np.argmax(wrong))
            (first, value, did), (second, _, then) = self._told(int(one[place])), self._told(int(other[place]))
            return broken(f"process {first.process} {did} and then {then}, which came before {value}", first, second)
        if _has_order(spans, found.place, np.stack(blocks, axis=1)):
            return HOLDS
        return broken("no order of the updates gives it to all clients at once")

    def _told(self, step: int) -> tuple[Op, str, str]:
        """The operation of a step, the value that it met or made, and what it did."""
        wrote = bool(self._wrote[step])
        op, value = self._register.told(int(self._op[step]), wrote=wrote)
        if wrote:
            return op, value, f"wrote {value} (invoked {phrases.at_start(op)})"
        return op, value, f"{'read' if op.f == 'read' else 'met'} {value} ({phrases.at_end(op)})"


def _sessions(process: Int64Array, unanswered: BoolArray) -> Int64Array:
    """A number for the session of each operation, as `by_process` in `answers.py` has them: one ends with an operation that was not answered."""
    order = np.argsort(process, kind="stable")
    before = np.zeros(len(process), np.int64)  # operations of whomever, by process, that were not answered
    before[order] = np.cumsum(unanswered[order]) - unanswered[order]
    return np.unique(process, return_inverse=True)[1] * (len(process) + 1) + before


def _stale(register: _Register, found: _Versions, until: int) -> StaleReads:
    """The stale reads that began before the place `until`, and the stalest of them."""
    form, recorded, count = register.form, register.recorded, len(register.form.rows)
    updates = np.flatnonzero(found.made[:count])
    places, ends = form.invoked[updates], found.end[updates]
    best = len(ends) - 1 - _last_least(ends[::-1])[::-1]
    looks = np.flatnonzero((form.requires != NONE) & (form.produces == NONE) & (form.returned != NEVER))
    looks = looks[form.invoked[looks] < until]
    own = found.of_state[form.requires[looks]]
    later = np.searchsorted(places, found.end[own], "right")
    there = later < len(places)
    looks, own, replaced = looks[there], own[there], updates[best[later[there]]]
    stale = found.end[replaced] < form.invoked[looks]
    looks, own, replaced = looks[stale], own[stale], replaced[stale]
    answered = np.flatnonzero(form.returned != NEVER)
    answered = answered[np.argsort(form.returned[answered])]
    shows = answered[np.searchsorted(form.returned[answered], found.end[replaced])]
    start, end = recorded.return_time[shows], recorded.invoke_time[looks]
    known = (start != UNKNOWN) & (end != UNKNOWN)
    age = np.where(known, end - start, form.invoked[looks] - found.end[replaced])
    worst = np.argsort(-age, kind="stable")[:WORST]
    every = np.flatnonzero(form.produces != NONE)
    every_end = np.where(found.made[every], found.end[every], NEVER)
    counted: list[StaleRead] = []
    for number, op in zip(worst.tolist(), register.pick(form.rows[looks[worst]]), strict=True):
        begin = int(own[number])
        since = BEFORE_ALL if begin == count else int(form.invoked[begin])
        sure = int(((places > found.end[begin]) & (ends < op.invoked)).sum())
        possible = (form.invoked[every] < (op.returned or 0)) & (every_end >= since) & (form.invoked[every] != since)
        earliest = max(int(every[possible][0]), begin if begin != count else -1)
        times = int(start[number]), int(recorded.invoke_time[earliest])
        when, what = (None if time == UNKNOWN else time for time in times)
        counted.append(stale_read(op, when, what, sure, int(possible.sum())))
    events = recorded.invoke_index[looks[:MOST_EVENTS]]
    return StaleReads(len(looks), sorted(counted, key=oldest), events[events != UNKNOWN].tolist())


def _last_least(column: Int64Array) -> Int64Array:
    """For each place where the least number up to there last stood."""
    least = np.minimum.accumulate(column)
    return np.maximum.accumulate(np.where(column == least, np.arange(len(column)), -1))
