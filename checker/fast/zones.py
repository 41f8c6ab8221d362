"""Registers with one producer for each value that an operation requires: decided by one sort.

Gibbons & Korach 1997 ("Testing shared memories", reads and writes with a read mapping), with chains of compare-and-set
added. Applies to workloads whose values are unique, after `search/settling.py` has removed the unanswered operations.

An operation that requires nothing and produces nothing (a ping, a read whose answer nobody knows) belongs to no block: it may
stand anywhere, and changes nothing. It is left out, and put into the order that was found of the others (`_among`).

A *block* is a write (or the initial value), the reads of its value, the cas that takes this value away, the reads of what
it put there, and so on. In every linearization a block stands together, since between a write and its last read or cas
nothing else may change the state. So a linearization is an order of blocks. Let `ends` be the least return and `starts`
the greatest invocation in a block: block i must precede j if and only if ends(i) < starts(j).

Theorem: linearizable if and only if every block is consistent inside (no operation returns before an operation of an
earlier link of its chain is invoked; no value taken twice; no ring of cas without a start) and no two blocks must each
precede the other. Pairs are enough: in a cycle of "must precede" let m have the greatest `starts` and n be its successor:
ends(m) < starts(n) <= starts(m), and ends(n) < starts(successor of n) <= starts(m), so m and n already conflict.

The loops are plain Python for small histories, and compiled for large ones (`transactions/loops.py`).
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from ..search.arrays import NONE, Int64Array, OrderFound, ProblemArrays, Refuted
from ..search.problem import NEVER
from ..transactions.jit import run_kernel
from ..transactions.kernels import Column
from ..verdict import GaveUp

_INITIAL = -2
"""The producer of the initial value."""
_BEFORE_ALL = -1
_FINE, _IMPOSSIBLE, _REPEATED = range(3)


class Blocks(NamedTuple):
    """The values and the blocks; -1: none.

    By value: whether an operation requires it (`asked`), the operation that produces it (-2: it is the initial one), the one that
    takes it away, of its readers the one that returned first and the one that was invoked last, its block, and its place in that.
    By block, that of the initial value first: the least return and the greatest invocation, and the operations at these two events
    (`ending`, `starting`). `roots` are the operations that begin the other blocks.
    """

    asked: Column
    producer: Column
    taker: Column
    first_reader: Column
    last_reader: Column
    block: Column
    link: Column
    ends: Column
    starts: Column
    ending: Column
    starting: Column
    roots: Column


def relate(given: ProblemArrays, values: Blocks, initial: int, evidence: Column) -> int:
    """Finds who produces, reads and takes away each value."""
    requires, produces, invoked, returned = given.requires, given.produces, given.invoked, given.returned
    for number in range(len(requires)):
        if requires[number] >= 0:
            values.asked[requires[number]] = 1
    values.producer[initial] = _INITIAL
    for number in range(len(requires)):
        made = produces[number]
        if made >= 0 and values.asked[made] == 1:
            if values.producer[made] != -1:
                return _REPEATED
            values.producer[made] = number
    for number in range(len(requires)):
        asked = requires[number]
        if asked < 0:
            continue
        evidence[0] = number
        if values.producer[asked] == -1:
            return _IMPOSSIBLE
        if produces[number] >= 0:
            if values.taker[asked] >= 0:
                evidence[1] = values.taker[asked]
                return _IMPOSSIBLE
            values.taker[asked] = number
        else:
            first, last = values.first_reader[asked], values.last_reader[asked]
            if first < 0 or returned[number] < returned[first]:
                values.first_reader[asked] = number
            if last < 0 or invoked[number] > invoked[last]:
                values.last_reader[asked] = number
    return _FINE


def chain(given: ProblemArrays, found: Blocks, initial: int, evidence: Column) -> int:
    """Finds the blocks: follows the chain of the initial value, and of each write."""
    related = relate(given, found, initial, evidence)
    if related != _FINE:
        return related
    produces, invoked, returned = given.produces, given.invoked, given.returned
    for block in range(len(found.ends)):
        ends, starts, ending, starting, value = _BEFORE_ALL, _BEFORE_ALL, -1, -1, initial
        if block > 0:
            ending = starting = found.roots[block - 1]
            ends, starts, value = returned[ending], invoked[ending], produces[ending]
        link = 0
        while value >= 0 and found.asked[value] == 1:
            found.block[value] = block
            found.link[value] = link
            taker = found.taker[value]
            for first, last in ((found.first_reader[value], found.last_reader[value]), (taker, taker)):
                if first < 0:
                    continue
                if returned[first] < starts:  # before an operation of an earlier link was invoked
                    evidence[0] = starting
                    evidence[1] = first
                    return _IMPOSSIBLE
                if returned[first] < ends:
                    ends, ending = returned[first], first
                if invoked[last] > starts:
                    starts, starting = invoked[last], last
            value = produces[taker] if taker >= 0 else -1
            link += 1
        found.ends[block] = ends
        found.starts[block] = starts
        found.ending[block] = ending
        found.starting[block] = starting
    for number in range(len(produces)):  # a ring of cas, none of which can be the first
        if given.requires[number] >= 0 and found.block[given.requires[number]] < 0:
            evidence[0] = number
            return _IMPOSSIBLE
    return _FINE


def decide(arrays: ProblemArrays, *, witness: bool = False) -> OrderFound | Refuted | GaveUp:
    """Decides the problem, or gives up at once where the conditions of the theorem do not hold."""
    found = build_blocks(arrays)
    if not isinstance(found, Blocks):
        return found
    # By the lesser of `ends` and `starts`, at equal places those with `starts` <= `ends` first, the blocks are in a right order if
    # there is one: of two blocks of which i must precede j, j can stand first only if it must precede i, too. So it is enough that
    # no block ends before the greatest `starts` so far.
    order = np.argsort(2 * np.minimum(found.ends, found.starts) + (found.ends < found.starts), kind="stable")
    starts = found.starts[order]
    early = np.flatnonzero(found.ends[order[1:]] < np.maximum.accumulate(starts)[:-1])
    if len(early):
        pair = order[[int(np.argmax(starts[: early[0] + 1])), early[0] + 1]]
        return _refuted(np.stack([found.ending[pair], found.starting[pair]], axis=1).ravel())
    return OrderFound(_witness(arrays, found, order) if witness else None)


def build_blocks(arrays: ProblemArrays) -> Blocks | Refuted | GaveUp:
    """The blocks; refuted where the operations on one value have no order already. Whether the blocks fit together is not asked."""
    if not arrays.has_assignment_form:
        return GaveUp("some operation does not simply require one value and leave one")
    if (arrays.returned == NEVER).any():
        return GaveUp("an unanswered operation could not be settled, since several operations bring the same value")
    roots = np.flatnonzero((arrays.requires == NONE) & (arrays.produces != NONE))
    columns = [*np.full((7, arrays.state_count), -1, np.int64), *np.full((4, len(roots) + 1), -1, np.int64), roots]
    found = Blocks(*columns)
    evidence = np.full(2, -1, np.int64)
    said = run_kernel(chain, arrays, found, arrays.initial_state, evidence)
    if said == _REPEATED:
        return GaveUp("a value that somebody asks for is brought by several operations")
    return found if said == _FINE else _refuted(evidence)


def _refuted(evidence: Int64Array) -> Refuted:
    return Refuted(tuple(dict.fromkeys(number for number in evidence.tolist() if number >= 0)))


def _witness(arrays: ProblemArrays, found: Blocks, order: Int64Array) -> Int64Array:
    """The blocks in order, in each of them link by link: what produces a value, its readers, what takes it away."""
    block, link = np.zeros(len(arrays.invoked), np.int64), np.zeros(len(arrays.invoked), np.int64)
    block[found.roots] = np.arange(1, len(order))
    rest = np.flatnonzero(arrays.requires != NONE)
    asked = arrays.requires[rest]
    block[rest] = found.block[asked]
    link[rest] = 2 * found.link[asked] + 1 + (arrays.produces[rest] != NONE)
    rank = np.empty(len(order), np.int64)
    rank[order] = np.arange(len(order))
    every: Int64Array = np.lexsort((link, rank[block]))
    anywhere = np.flatnonzero((arrays.requires == NONE) & (arrays.produces == NONE))
    return _among(arrays, np.setdiff1d(every, anywhere, assume_unique=True), anywhere) if len(anywhere) else every


def _among(arrays: ProblemArrays, order: Int64Array, anywhere: Int64Array) -> Int64Array:
    """The order of some operations with others that are legal in every state and change none.

    Each stands right after the last one, x, of those that returned before it was invoked. Whatever must come after it does:
    what was invoked after its return was invoked after the return of x, so it stands behind x. In one place they stand by invocation,
    and one that was invoked later never stands in an earlier place.
    """
    by_return = np.argsort(arrays.returned[order], kind="stable")
    places = np.concatenate([[0], np.maximum.accumulate(by_return + 1)])
    ahead = np.searchsorted(arrays.returned[order][by_return], arrays.invoked[anywhere])
    numbers = np.concatenate([order, anywhere])
    place = np.concatenate([np.arange(1, len(order) + 1), places[ahead]])
    moment = np.concatenate([np.full(len(order), -1, np.int64), arrays.invoked[anywhere]])
    found: Int64Array = numbers[np.lexsort((moment, place))]
    return found
