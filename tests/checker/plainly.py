"""Models that ask what answers hold, each by its definition, written down plainly; and random histories that keep it or nearly so."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import combinations, pairwise, permutations
from random import Random
from typing import Any, NamedTuple

import msgspec
import networkx as nx
import simulate

from splitbrain.checker import History, Op, make_model


def set_full(operations: Sequence[Op]) -> str:
    """Jepsen's set-full as it is described: per element the operation that made it known, and the last reads with and without it."""
    reads = [op for op in operations if op.f == "read" and op.type == "ok"]
    if any(max(Counter(op.result).values(), default=0) > 1 for op in reads):
        return "invalid"
    outcomes = set()
    adds = sorted((op for op in operations if op.f == "add"), key=lambda op: op.type != "ok")
    for value, add in {op.value: op for op in reversed(adds)}.items():  # the first that succeeded, else the first
        later = [op for op in reads if (op.returned or 0) > add.invoked]
        present = max((op.invoked for op in later if value in op.result), default=-1)
        absent = max((op.invoked for op in later if value not in op.result), default=-1)
        ends = [op.returned or 0 for op in later if value in op.result]
        known = min([*ends, *([add.returned or 0] if add.type == "ok" else [])], default=None)
        outcomes.add("stable" if absent < present else "lost" if known is not None and known < absent else "never read")
    return "invalid" if "lost" in outcomes else "valid" if "stable" in outcomes else "unknown"


def comments(operations: Sequence[Op]) -> str:
    """No row without those that were acknowledged before its write began; of equal rows any one may be meant."""
    writes = [op for op in operations if op.f == "write" and op.type != "fail"]
    for read in (op for op in operations if op.f == "read" and op.type == "ok"):
        for value in read.result:
            possible = [
                write
                for write in writes
                if write.value == value
                and write.invoked < (read.returned or 0)
                and all(
                    each.value in read.result
                    for each in writes
                    if each.returned is not None and each.returned < write.invoked
                )
            ]
            if not possible:
                return "invalid"
    return "valid"


def total_queue(operations: Sequence[Op]) -> str:
    """What goes in comes out; an unanswered dequeue may have taken anything, and a queue that was never found empty may hold anything."""
    out = Counter(op.result for op in operations if op.f == "dequeue" and op.type == "ok" and op.result is not None)
    if out.keys() - {op.value for op in operations if op.f == "enqueue" and op.type != "fail"}:
        return "invalid"
    empty = [op.invoked for op in operations if op.f == "dequeue" and op.type != "info" and op.result is None]
    lost = left = 0
    for value in {op.value for op in operations if op.f == "enqueue"}:
        puts = sorted(
            op.returned or 0 for op in operations if op.value == value and op.f == "enqueue" and op.type == "ok"
        )
        missing = puts[out[value] :]
        left += len(missing)
        lost += sum(1 for end in missing if end < max(empty, default=-1))
    unsure = sum(1 for op in operations if op.f == "dequeue" and op.type == "info")
    return "invalid" if lost > unsure else "unknown" if left else "valid"


def work_queue(operations: Sequence[Op], *, ordered: bool = True) -> str:
    """Tries all orders of all steps, one after the other, at a machine that hands elements out until they are acknowledged.

    The steps of an operation are (first moment, last moment, number of the step before it, what, element); where the last moment is
    infinite, the step need not happen.
    """
    forever, steps = 2**63, list[tuple[int, float, int, str, Any]]()
    seen = set()
    for op in operations:
        end = forever if op.returned is None else op.returned
        if op.f == "enqueue" and op.type != "fail":
            steps.append((op.invoked, end, -1, "put", op.value))
        elif op.type == "info" or (op.f == "receive" and op.type == "ok" and op.result is None):
            steps.append((op.invoked, forever, -1, "hand out", None))
        elif op.f != "enqueue" and op.type == "ok" and op.result is not None:
            unsure = isinstance(op.result, dict)
            element = op.result["unacknowledged"] if unsure else op.result
            seen.add(element)
            steps.append((op.invoked, end, -1, "hand out", element))
            steps.append((op.invoked, forever if unsure else end, len(steps) - 1, "remove", element))
        elif op.f == "drain" and op.type == "ok":
            steps.append((op.invoked, end, -1, "empty", None))

    def after(inside: tuple[Any, ...], out: frozenset[Any], what: str, element: Any) -> tuple[Any, Any] | None:
        """Elements that nobody was given yet, and those that somebody was given, after a step."""
        match what:
            case "put":
                return (*inside, element), out
            case "remove":
                return inside, out - {element}
            case "empty":
                return (inside, out) if seen.issuperset({*inside, *out}) else None
        if element in out or not inside:
            return (inside, out) if element in {None, *out} else None
        element = inside[0] if element is None else element
        if element != inside[0] and (ordered or element not in inside):
            return None
        return tuple(each for each in inside if each != element), out | {element}

    tried = set()

    def possible(done: frozenset[int], inside: tuple[Any, ...], out: frozenset[Any]) -> bool:
        left = [number for number in range(len(steps)) if number not in done]
        soonest = min((steps[number][1] for number in left), default=forever)
        if soonest == forever:
            return True
        if (done, inside, out) in tried:
            return False
        tried.add((done, inside, out))
        return any(
            found is not None and possible(done | {number}, *found)
            for number in left
            if steps[number][0] < soonest and steps[number][2] in {-1, *done}
            for found in [after(inside, out, *steps[number][3:])]
        )

    if not possible(frozenset(), (), frozenset()):
        return "invalid"
    return "unknown" if {op.value for op in operations if op.f == "enqueue" and op.type == "ok"} - seen else "valid"


def _deliveries(draw: Random) -> list[Op]:
    """Clients of a queue that hands out what nobody has acknowledged; sometimes it forgets that, or hands out another element."""
    inside, operations, last = list[int](), list[Op](), 0
    for number in range(draw.randint(2, 8)):
        kind = draw.choices(["ok", "info"], [5, 1])[0]
        if draw.random() < 0.45:
            last += 1
            operations.append(Op(process=number, f="enqueue", value=last, type=kind, invoked=0))
            inside += [last] if kind == "ok" or draw.random() < 0.5 else []
            continue
        result: Any = draw.choice(inside[: draw.choice([1, 1, 2])]) if inside else None
        if result and draw.random() < 0.6:
            inside.remove(result)
        elif result and draw.random() < 0.8:
            result = {"unacknowledged": result}
        operations.append(
            Op(process=number, f="receive", type=kind, result=result if kind == "ok" else None, invoked=0)
        )
    found = [
        Op(process=100 + number, f="drain", type="ok", result=each, invoked=0)
        for number, each in enumerate([*inside, None])
    ]
    return _placed(
        draw, operations + found[draw.choice([0, 0, 0, 0, 0, 0, 1, len(inside)]) :], draw.choice([5, 15, 30])
    )


def g_counter(operations: Sequence[Op]) -> str:
    """Each client's last read, if it began after all acknowledged amounts, gives these and some of the unanswered ones."""
    adds = [op for op in operations if op.f == "add"]
    sure, unsure = ([op.value for op in adds if op.type == kind] for kind in ("ok", "info"))
    sums = {sum([*sure, *some]) for count in range(len(unsure) + 1) for some in combinations(unsure, count)}
    last = {op.process: op for op in operations}.values()
    reads = [
        op.result
        for op in last
        if (op.f, op.type) == ("read", "ok")
        and all((add.returned or 0) <= op.invoked for add in adds if add.type == "ok")
    ]
    return "invalid" if set(reads) - sums else "valid" if reads else "unknown"


def sequential(operations: Sequence[Op]) -> str:
    """Rows are read from the last to the first: none is missing behind one that is there."""
    found = [[row is not None for row in op.result[1]] for op in operations if op.f == "read" and op.type == "ok"]
    return "valid" if all(rows == sorted(rows) for rows in found) else "invalid"


def long_fork(operations: Sequence[Op]) -> str:
    """Some order of the writes has a beginning for each read: what it saw is in it, what it did not see is not."""
    failed = {op.value[0][1] for op in operations if op.f == "write" and op.type == "fail"}
    reads = [[(key, value) for _, key, value in op.result] for op in operations if op.f == "read" and op.type == "ok"]
    keys = {key for read in reads for key, value in read if value is not None}
    if keys & failed:
        return "invalid"
    for order in permutations(keys):
        if all(
            any(all((key in order[:end]) == (value is not None) for key, value in read) for end in range(len(keys) + 1))
            for read in reads
        ):
            return "valid"
    return "invalid"


def _steps(op: Op) -> tuple[list[tuple[str, int | None, int]], list[tuple[str, int, int]]]:
    """What an operation sent and what it polled: key, offset, message."""
    sent: list[tuple[str, int | None, int]] = []
    polled: list[tuple[str, int, int]] = []
    for name, *rest in op.result if op.result is not None else op.value:
        if name == "send":
            offset, value = rest[1] if isinstance(rest[1], list) else (None, rest[1])
            sent.append((rest[0], offset, value))
        elif rest:
            polled += [(key, offset, value) for key, pairs in rest[0].items() for offset, value in pairs]
    return sent, polled


def kafka(operations: Sequence[Op]) -> str:
    """Each offset has one message, which was sent before it was polled; nobody passes over one, and none that was certainly sent is missing."""
    steps = [(op, *_steps(op)) for op in operations]
    read = {(key, value) for op, _, polled in steps for key, _, value in polled if op.type == "ok"}
    sure = [
        (op, sent)
        for op, sent, _ in steps
        if op.type == "ok" or (op.type == "info" and {(key, value) for key, _, value in sent} & read)
    ]
    facts = {each for _, _, polled in steps for each in polled}
    facts |= {each for _, sent in sure for each in sent if each[1] is not None}
    for one, other in combinations(facts, 2):
        if one[0] == other[0] and (one[1] == other[1] or one[2] == other[2]):
            return "invalid"
    order = nx.DiGraph()
    senders = {(key, value): place for place, (_, sent, _) in enumerate(steps) for key, _, value in sent}
    for place, (op, _, polled) in enumerate(steps):
        order.add_edges_from(
            (before, place)
            for before, (each, _, _) in enumerate(steps)
            if each.returned is not None and each.returned < op.invoked
        )
        for key, _, value in polled:
            sender = senders.get((key, value), place)
            if sender == place or operations[sender].type == "fail":
                return "invalid"
            order.add_edge(sender, place)
    if not nx.is_directed_acyclic_graph(order):
        return "invalid"
    places = {(key, value): offset for key, offset, value in facts}
    known = {key: sorted(offset for each, offset, _ in facts if each == key) for key, _, _ in facts}
    seen = {(key, value) for _, _, polled in steps for key, _, value in polled}
    for key, offsets in known.items():
        furthest = max((places[each] for each in read if each[0] == key), default=-1)
        if any(
            each == key and (key, value) not in seen and places.get((key, value), furthest) < furthest
            for _, sent in sure
            for each, _, value in sent
        ):
            return "invalid"
        for process in {op.process for op in operations}:
            mine = [each for each in steps if each[0].process == process and each[0].type == "ok"]
            sends = [places.get((key, value)) for _, sent, _ in mine for each, _, value in sent if each == key]
            polls = [offsets.index(offset) for _, _, polled in mine for each, offset, _ in polled if each == key]
            if any(later <= earlier for earlier, later in pairwise(sends) if None not in (earlier, later)):
                return "invalid"
            if any(later != earlier + 1 for earlier, later in pairwise(polls)):
                return "invalid"
    return "valid"


def _placed(draw: Random, operations: Sequence[Op], spread: int = 30) -> list[Op]:
    """Operations that took effect one after the other, each with an interval around that; those of a process do not overlap."""
    free: dict[Hashable, int] = defaultdict(int)
    placed = []
    for moment, op in enumerate(operations, 1):
        begin = max(free[op.process], 10 * moment - draw.randrange(spread))
        end = max(begin, 10 * moment) + draw.randrange(spread)
        later = next(
            (10 * at for at, each in enumerate(operations[moment:], moment + 1) if each.process == op.process), end + 2
        )
        end = min(end, later - 1)
        free[op.process] = end + 1
        placed.append(msgspec.structs.replace(op, invoke_time=begin, return_time=end))
    return list(History.from_intervals(placed))


def _logs(draw: Random) -> list[Op]:
    """Clients of two logs that send, poll from where they were, and do both at once; a message or an offset is changed now and then."""
    logs: dict[str, list[int | None]] = {"x": [], "y": []}  # None: an aborted message
    position: dict[tuple[int, str], int] = defaultdict(int)
    process = list(range(draw.randint(1, 3)))
    operations = []
    for number in range(draw.randint(2, 8)):
        client = draw.randrange(len(process))
        kind = draw.choices(["ok", "info", "fail"], [8, 2, 1])[0]
        happened = kind == "ok" or (kind == "info" and draw.random() < 0.5)
        asked: list[Any] = []
        answered: list[Any] = []
        after = dict(position)
        if draw.random() < 0.5:
            found = {}
            for key, log in logs.items():
                begin = position[process[client], key]
                end = draw.randint(begin, len(log)) if begin < len(log) else begin
                after[process[client], key] = end
                found[key] = [[at, log[at]] for at in range(begin, end) if log[at] is not None]
            asked.append(["poll"])
            answered.append(["poll", {key: pairs for key, pairs in found.items() if pairs}])
        if not asked or draw.random() < 0.3:
            for place in range(draw.randint(1, 2)):
                key, message = draw.choice("xy"), 10 * number + place
                logs[key].append(message if happened else None)
                asked.append(["send", key, message])
                answered.append(["send", key, [len(logs[key]) - 1, message]])
        told = kind == "ok" or draw.random() < 0.7
        operations.append(
            Op(process=process[client], f="txn", value=asked, type=kind, result=answered if told else None, invoked=0)
        )
        if kind == "ok":
            position.update(after)
        if kind == "info":
            process[client] = 100 + number
    for _ in range(draw.choice([0, 0, 1, 2])):
        pairs = list(_pairs(operations))
        if pairs:
            pair, other = draw.choice(pairs), draw.choice(pairs)
            place = draw.randrange(2)
            pair[place] = other[place]
    return _placed(draw, operations)


def _pairs(operations: Sequence[Op]) -> Iterator[list[int]]:
    """The [offset, message] pairs of polls, and those of sends as they were answered."""
    for op in operations:
        for name, *rest in op.result or ():
            if name == "poll":
                yield from (pair for pairs in rest[0].values() for pair in pairs)


def _forks(draw: Random) -> list[Op]:
    """Writes of up to four keys, and snapshots of some, each as old as it likes; one value is changed now and then."""
    keys = draw.sample(range(4), draw.randint(1, 4))
    operations = [
        Op(
            process=key,
            f="write",
            value=[["w", key, 1]],
            type=kind,
            result=[["w", key, 1]] if kind == "ok" else None,
            invoked=0,
        )
        for key in keys
        for kind in draw.choices(["ok", "info", "fail"], [8, 2, 1])
    ]
    there = [op.process for op in operations if op.type != "fail"]
    for number in range(draw.randint(1, 4)):
        seen = there[: draw.randint(0, len(there))]
        steps = [["r", key, 1 if key in seen else None] for key in draw.sample(range(4), draw.randint(1, 3))]
        if draw.random() < 0.2:
            steps[0][2] = None if steps[0][2] else 1
        asked = [["r", key, None] for _, key, _ in steps]
        operations.append(Op(process=10 + number, f="read", value=asked, type="ok", result=steps, invoked=0))
    draw.shuffle(operations)
    return _placed(draw, operations)


def _rows(draw: Random) -> list[Op]:
    """Reads of three rows each."""
    reads = []
    for number in range(draw.randint(1, 3)):
        missing = draw.randint(0, 3)
        rows = [None if place < missing or draw.random() < 0.05 else f"{number}_{2 - place}" for place in range(3)]
        reads.append(Op(process=number, f="read", value=number, type="ok", result=[number, rows], invoked=0))
    return _placed(draw, reads)


def _small(name: str) -> Callable[[Random], list[Op]]:
    return lambda draw: simulate.small_history(draw, make_model(name))


def _counted(draw: Random) -> list[Op]:
    """Operations of a counter by few processes, so that some ask more than once."""
    return simulate.assign_processes(simulate.small_history(draw, make_model("counter")))


class ReferenceChecker(NamedTuple):
    """A model with its definition: the verdict on operations, and random ones."""

    model: str
    expected_verdict: Callable[[Sequence[Op]], str]
    generate_operations: Callable[[Random], list[Op]]


REFERENCE_CHECKERS = {
    each.model: each
    for each in (
        ReferenceChecker("set-full", set_full, _small("set-full")),
        ReferenceChecker("comments", comments, _small("comments")),
        ReferenceChecker("total-queue", total_queue, _small("queue")),
        ReferenceChecker("work-queue", work_queue, _deliveries),
        ReferenceChecker("unordered-work-queue", partial(work_queue, ordered=False), _deliveries),
        ReferenceChecker("g-counter", g_counter, _counted),
        ReferenceChecker("sequential", sequential, _rows),
        ReferenceChecker("long-fork", long_fork, _forks),
        ReferenceChecker("kafka", kafka, _logs),
    )
}
"""By the names of the models."""
