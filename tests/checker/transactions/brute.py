"""Decides small histories of transactions by the definitions: tries every order of versions, and looks for the phenomena of each model.

It shares nothing with the checker but histories. Sources: Adya, "Weak Consistency" (1999); Cerone & Gotsman, "Analysing Snapshot
Isolation" (PODC 2016).
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

from splitbrain.checker.history import INFO, OK, History, Op

Edges: TypeAlias = set[tuple[int, int]]
"""A relation between transactions."""
Phenomenon: TypeAlias = tuple[str, str]
"""A kind of cycle, and what it may use beside the dependencies: nothing, sessions, or time."""
INITIAL = -1
KINDS = ("G2-item", "G-nonadjacent", "G-single", "G1c", "G0")
"""Each is a case of those before it."""

MODELS: dict[str, tuple[Phenomenon, frozenset[str]]] = {
    "read-uncommitted": (("G0", ""), frozenset()),
    "read-committed": (("G1c", ""), frozenset({"G1"})),
    "cursor-stability": (("G1c", ""), frozenset({"G1", "lost-update"})),
    "consistent-view": (("G-single", ""), frozenset({"G1"})),
    "forward-consistent-view": (("G-single", ""), frozenset({"G1"})),
    "parallel-snapshot-isolation": (("G-single", ""), frozenset({"G1", "internal"})),
    "snapshot-isolation": (("G-nonadjacent", ""), frozenset({"G1", "internal"})),
    "repeatable-read": (("G2-item", ""), frozenset({"G1"})),
    "serializable": (("G2-item", ""), frozenset({"G1", "internal"})),
    "strong-session-read-uncommitted": (("G0", "session"), frozenset()),
    "strong-session-read-committed": (("G1c", "session"), frozenset({"G1"})),
    "strong-session-snapshot-isolation": (("G-nonadjacent", "session"), frozenset({"G1", "internal"})),
    "strong-session-serializable": (("G2-item", "session"), frozenset({"G1", "internal"})),
    "strong-read-uncommitted": (("G0", "time"), frozenset()),
    "strong-read-committed": (("G1c", "time"), frozenset({"G1"})),
    "strong-snapshot-isolation": (("G-nonadjacent", "time"), frozenset({"G1", "internal"})),
    "strict-serializable": (("G2-item", "time"), frozenset({"G1", "internal"})),
}
"""The worst cycle that each model forbids, and what else: G1 are reads of aborted, intermediate and later own versions."""


class Seen(NamedTuple):
    """What the answers say, whatever the order of versions is: who reads whose version of a key, who leaves one, what is wrong at once."""

    reads: set[tuple[int, str, int]]
    writers: dict[str, list[int]]
    wrong: set[str]


def check_all_models(history: History) -> dict[str, bool]:
    """For each model whether some order of versions, with some of the unanswered transactions, shows none of its phenomena."""
    ops = list(history.operations)
    result = dict.fromkeys(MODELS, False)
    for committed in _committed(ops):
        seen = _look(ops, committed)
        if "garbage" in seen.wrong:
            return result
        possible: dict[Phenomenon, bool] = dict.fromkeys({cycle for cycle, _ in MODELS.values()}, False)
        more = {strength: _more(ops, committed, strength) for strength in ("", "session", "time")}
        for order in _orders(ops, seen):
            edges = _dependencies(seen, order)
            for (kind, strength), known in possible.items():
                possible[kind, strength] = known or not has_cycle(kind, *edges, more[strength], len(ops))
            if all(possible.values()):
                break
        for model, (cycle, wrong) in MODELS.items():
            result[model] |= possible[cycle] and not wrong & seen.wrong
    return result


def _committed(ops: Sequence[Op]) -> Iterator[set[int]]:
    """The acknowledged transactions, those unanswered ones that were read, and any of the others."""
    versions = [(key, value) for op in ops if op.type == OK for function, key, value in _steps(op) if function == "r"]
    read = {(key, each) for key, value in versions for each in (value if isinstance(value, list) else [value])}
    certain = {
        number
        for number, op in enumerate(ops)
        if op.type == OK or (op.type == INFO and read & {(key, value) for _, key, value in _steps(op)})
    }
    perhaps = [number for number, op in enumerate(ops) if op.type == INFO and number not in certain]
    for count in range(len(perhaps) + 1):
        for some in itertools.combinations(perhaps, count):
            yield certain | set(some)


def _steps(op: Op) -> list[tuple[str, str, Any]]:
    """Reads without an answer say nothing."""
    return [tuple(step) for step in (op.result if op.type == OK else op.value) if op.type == OK or step[0] != "r"]


def _version(value: Any) -> Any:
    """Of lists the last element tells the version."""
    return (value[-1] if value else None) if isinstance(value, list) else value


def _look(ops: Sequence[Op], committed: set[int]) -> Seen:
    writes: dict[tuple[str, Any], tuple[int, int]] = {}
    last: dict[tuple[int, str], Any] = {}
    for number, op in sorted(enumerate(ops), key=lambda each: each[0] in committed):
        for place, (function, key, value) in enumerate(_steps(op)):
            if function != "r":
                writes[key, value] = number, place
                last[number, key] = value
    reads, wrong = set(), set()
    for number in committed:
        for place, (function, key, value) in enumerate(_steps(ops[number])):
            if function != "r":
                continue
            if isinstance(value, list):
                writers_of = [writes.get((key, each), (None, -1))[0] for each in value]
                wrong |= {"garbage"} if None in writers_of else set() if committed.issuperset(writers_of) else {"G1"}
            version = _version(value)
            writer, written = (INITIAL, -1) if version is None else writes.get((key, version), (None, -1))
            if writer is None:
                wrong.add("garbage")
            elif writer == number:
                wrong |= {"G1"} if written > place else set()
            elif writer != INITIAL and (writer not in committed or last[writer, key] != version):
                wrong.add("G1")
            else:
                reads.add((number, key, writer))
        if not _is_repeatable(_steps(ops[number])):
            wrong.add("internal")
    writers: dict[str, list[int]] = {}
    for number, key in last:
        if number in committed:
            writers.setdefault(key, []).append(number)
    return Seen(reads, writers, wrong | _lost_updates(ops, committed))


def _is_repeatable(steps: Sequence[tuple[str, str, Any]]) -> bool:
    """Whether a transaction reads what it read before, with what it wrote itself."""
    known: dict[str, Any] = {}
    own: dict[str, list[Any]] = {}
    for function, key, value in steps:
        if function == "w":
            known[key] = value
        elif function == "append":
            own.setdefault(key, []).append(value)
        else:
            added = own.pop(key, [])
            if key in known and value != (known[key] + added if added else known[key]):
                return False
            if added and value[-len(added) :] != added:
                return False
            known[key] = value
    return True


def _lost_updates(ops: Sequence[Op], committed: set[int]) -> set[str]:
    """Two acknowledged transactions that read the same version of a key, and then wrote it."""
    based = set()
    for number in committed:
        versions: dict[str, Any] = {}
        wrote = set()
        for function, key, value in _steps(ops[number]):
            if function == "r":
                versions[key] = _version(value)
            elif key not in wrote:
                wrote.add(key)
                if key in versions and ops[number].type == OK:
                    if (key, versions[key]) in based:
                        return {"lost-update"}
                    based.add((key, versions[key]))
    return set()


def _orders(ops: Sequence[Op], seen: Seen) -> Iterator[Mapping[str, tuple[int, ...]]]:
    """All orders of versions; of lists only those that the reads show."""
    choices = [
        [order for order in itertools.permutations(writers) if _is_shown(ops, key, order)]
        for key, writers in seen.writers.items()
    ]
    for orders in itertools.product(*choices):
        yield dict(zip(seen.writers, orders, strict=True))


def _is_shown(ops: Sequence[Op], key: str, order: tuple[int, ...]) -> bool:
    """Whether each read of a list is, but for aborted appends, a beginning of what the transactions appended in this order."""
    steps = [(number, *step) for number, op in enumerate(ops) for step in _steps(op) if step[1] == key]
    lists = [value for _, function, _, value in steps if function == "r" and isinstance(value, list)]
    if not lists:
        return True
    appended = [
        value for each in order for number, function, _, value in steps if (number, function) == (each, "append")
    ]
    committed = [[value for value in read if value in appended] for read in lists]
    return all(read == appended[: len(read)] for read in committed)


def _dependencies(seen: Seen, order: Mapping[str, tuple[int, ...]]) -> tuple[Edges, Edges, Edges]:
    ww, wr, rw = set(), set(), set()
    following = {}
    for key, writers in order.items():
        for one, other in itertools.pairwise((INITIAL, *writers)):
            following[key, one] = other
            if one != INITIAL:
                ww.add((one, other))
    for reader, key, writer in seen.reads:
        if writer != INITIAL:
            wr.add((writer, reader))
        if following.get((key, writer), reader) != reader:
            rw.add((reader, following[key, writer]))
    return ww, wr, rw


def _more(ops: Sequence[Op], committed: set[int], strength: str) -> Edges:
    """What precedes what in a session, or in real time."""
    return {
        (one, other)
        for one, other in itertools.permutations(committed, 2)
        if (strength == "session" and ops[one].process == ops[other].process and ops[one].invoked < ops[other].invoked)
        or (strength == "time" and (end := ops[one].returned) is not None and end < ops[other].invoked)
    }


def has_cycle(kind: str, ww: Edges, wr: Edges, rw: Edges, more: Edges, count: int) -> bool:
    """Whether there is a cycle of this kind, or of one that is worse."""
    depends = ww | more if kind == "G0" else ww | wr | more
    if kind == "G2-item":
        depends = depends | rw
    elif kind == "G-nonadjacent":
        depends = depends | {(one, after) for one, other in depends for at, after in rw if at == other}
    reached = _closure(depends, count)
    if any(reached[node] >> node & 1 for node in range(count)):
        return True
    return kind == "G-single" and any(reached[other] >> one & 1 for one, other in rw)


def _closure(edges: Edges, count: int) -> list[int]:
    """What can be reached from each transaction, as a set of bits."""
    reached = [0] * count
    for one, other in edges:
        reached[one] |= 1 << other
    for middle in range(count):
        for node in range(count):
            if reached[node] >> middle & 1:
                reached[node] |= reached[middle]
    return reached
