"""Session guarantees and stale-read bounds: against their definitions by brute force, and violations of each kind planted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations
from random import Random
from typing import Any

import msgspec
import pytest
from share import seeds, some

from splitbrain.checker import History, Op, check
from splitbrain.checker.history import FAIL, INFO, OK
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.registers import Register
from splitbrain.checker.sessions.definitions import (
    GUARANTEES,
    MONOTONIC_READS,
    MONOTONIC_WRITES,
    READ_YOUR_WRITES,
    WRITES_FOLLOW_READS,
)
from splitbrain.checker.sessions.guarantees import analyze_object


def small(draw: Random, *, lists: bool) -> list[Op]:
    """A few clients one after the other or at once; values are unique, reads return any value or list."""
    ops: list[Op] = []
    free: dict[int, int] = {}
    values: list[Any] = [None]
    clients = draw.randint(1, 3)
    for number in range(draw.randint(2, 7)):
        process = draw.randrange(clients)
        begin = free.get(process, 0) + draw.randint(0, 4)
        if begin >= 10**6:
            continue
        end = begin + draw.randint(0, 6)
        free[process] = end + 1
        kind = OK if draw.random() < 0.85 else INFO
        if kind == INFO:
            free[process] = 10**6
        shape = draw.random()
        if shape < 0.5:
            f, value, result = "read", None, draw.choice(values)
            if lists:
                seen = [item for item in values if item is not None]
                draw.shuffle(seen)
                result = sorted(seen) if draw.random() < 0.6 else seen
                result = result[: draw.randint(0, len(result))]
        else:
            f, value, result = "append" if lists else "write", number, None
            if not lists and shape < 0.65:
                f, value = "cas", [draw.choice(values), number]
            values.append(number)
        ops.append(
            Op(
                process=process,
                f=f,
                value=value,
                type=kind,
                result=result if kind == OK else None,
                invoked=0,
                invoke_time=begin,
                return_time=end,
            )
        )
    return History.from_intervals(ops).operations


def produced(op: Op) -> Any:
    return op.value if op.f == "write" else op.value[1] if op.f == "cas" else None


def asked(op: Op) -> Any:
    return op.value[0] if op.f == "cas" else op.result


def orders(operations: Sequence[Op], *, real_time: bool) -> Iterator[list[Any]]:
    """All orders of the updates that took effect, as the values one after the other, from the initial one on."""
    looks = [op for op in operations if op.type == OK and op.f in {"read", "cas"}]
    wanted = {asked(op) for op in looks}
    while True:
        more = {
            op.value[0] for op in operations if op.f == "cas" and op.type == INFO and op.value[1] in wanted
        } - wanted
        if not more:
            break
        wanted |= more
    updates = [op for op in operations if op.f != "read" and (op.type == OK or produced(op) in wanted)]
    for order in permutations(updates):
        values = [None, *map(produced, order)]
        if any(op.f == "cas" and values[place] != op.value[0] for place, op in enumerate(order)):
            continue
        if real_time and not _in_time(order, looks):
            continue
        yield values


def _in_time(order: Sequence[Op], looks: Sequence[Op]) -> bool:
    """Whether what had returned, or had been returned, before an update began stands before it."""
    later: list[int] = []
    for op in reversed(order):
        shown = [
            each.returned or 0
            for each in (op, *looks)
            if each.returned is not None and (each is op or asked(each) == produced(op))
        ]
        later.append(min(shown, default=99))
        if any(end < op.invoked for end in later):
            return False
    return True


def session_steps(operations: Sequence[Op]) -> list[list[tuple[str, Any]]]:
    """What each process read and wrote, in its order."""
    sessions: dict[Any, list[tuple[str, Any]]] = {}
    for op in operations:
        steps = sessions.setdefault(op.process, [])
        if op.type == OK and op.f in {"read", "cas"}:
            steps.append(("read", asked(op)))
        if op.f != "read":
            steps.append(("write", produced(op)))
    return list(sessions.values())


def holds(name: str, values: Sequence[Any], sessions: Sequence[Sequence[tuple[str, Any]]]) -> bool:
    """The definition, all pairs of it, in one order of the versions."""
    place = {value: number for number, value in enumerate(values)}
    kinds = {
        READ_YOUR_WRITES: ("write", "read"),
        MONOTONIC_READS: ("read", "read"),
        MONOTONIC_WRITES: ("write", "write"),
        WRITES_FOLLOW_READS: ("read", "write"),
    }[name]
    for steps in sessions:
        known = [(kind, place[value]) for kind, value in steps if value in place]
        for number, (kind, one) in enumerate(known):
            for other_kind, other in known[number + 1 :]:
                if (kind, other_kind) == kinds and one > other:
                    return False
    return True


def test_on_registers_each_guarantee_holds_if_an_order_of_the_updates_gives_it() -> None:
    """The session guarantees (read your writes, monotonic reads, monotonic writes, writes follow reads)."""
    found: set[tuple[str, bool | None]] = set()
    for seed in seeds(4000):
        operations = small(Random(seed), lists=False)
        answers = analyze_object(Register(), operations).guarantees
        in_time = list(orders(operations, real_time=True))
        any_time = list(orders(operations, real_time=False))
        sessions = session_steps(operations)
        for name in GUARANTEES:
            allowed = any_time if name == MONOTONIC_WRITES else in_time
            assert (answers[name].holds is None) == (not allowed), (name, operations, answers[name])
            if allowed:
                assert answers[name].holds == any(holds(name, values, sessions) for values in allowed), (
                    name,
                    operations,
                )
            found.add((name, answers[name].holds))
    possible = {(name, answer) for name in GUARANTEES for answer in (True, False, None)}
    assert found == possible - {(WRITES_FOLLOW_READS, False)}  # on one register nobody can see that


def list_holds(name: str, operations: Sequence[Op]) -> bool:
    """The definitions of Terry et al., with what each read shows as the content of the replica that answered."""
    reads = [op for op in operations if op.f == "read" and op.type == OK]
    for one in operations:
        for other in operations:
            if one.process != other.process or one.invoked >= other.invoked:
                continue
            if (
                name == READ_YOUR_WRITES
                and one.f == "append"
                and one.type == OK
                and other in reads
                and one.value not in other.result
            ):
                return False
            if name == MONOTONIC_READS and one in reads and other in reads and not set(one.result) <= set(other.result):
                return False
            before = [one.value] if one.f == "append" else list(one.result or [])
            if other.f == "append" and (name, one.f) in {(MONOTONIC_WRITES, "append"), (WRITES_FOLLOW_READS, "read")}:
                for read in reads:
                    if other.value in read.result:
                        prefix = read.result[: read.result.index(other.value)]
                        if not set(before) <= set(prefix):
                            return False
    return True


def test_on_lists_each_guarantee_holds_by_its_definition() -> None:
    found: set[tuple[str, bool | None]] = set()
    for seed in seeds(4000):
        operations = small(Random(seed), lists=True)
        answers = analyze_object(AppendList(), operations).guarantees
        for name in GUARANTEES:
            assert answers[name].holds == list_holds(name, operations), (name, operations, answers[name])
            found.add((name, answers[name].holds))
    assert len(found) == 8


def script(text: str, f: str = "write") -> list[Op]:
    """Operations one after the other: "1w5 2r5 1c5>6": process 1 writes 5, process 2 reads 5, process 1 makes 6 of 5."""
    ops = []
    for number, word in enumerate(text.split()):
        process, kind, value = int(word[0]), word[1], word[2:]
        times = {
            "invoked": 2 * number,
            "returned": 2 * number + 1,
            "invoke_time": number * 10**8,
            "return_time": number * 10**8 + 5 * 10**7,
        }
        if kind == "r":
            result: Any = [int(digit) for digit in value] if f == "append" else int(value) if value else None
            ops.append(Op(process=process, f="read", result=result, type=OK, **times))
        elif kind == "c":
            ops.append(Op(process=process, f="cas", value=[int(part) for part in value.split(">")], type=OK, **times))
        else:
            ops.append(Op(process=process, f=f, value=int(value), type=OK, **times))
    return ops


PLANTED = {
    "own write": ("1w1 2w2 2r1", {READ_YOUR_WRITES}),
    "back": ("1w1 1w2 3r2 3r1", {MONOTONIC_READS}),
    "write before read": ("1w1 1w2 2r1", set()),
    "only stale": ("1w1 1w2 3r1 4r1", set()),
    "own write and back": ("1w1 1r1 2w2 1w3 1r2 1r1", {READ_YOUR_WRITES, MONOTONIC_READS}),
}


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_violation_breaks_just_its_guarantees(name: str) -> None:
    text, lost = PLANTED[name]
    verdict = check(History(script(text)), Register())
    answers = verdict.promises["guarantees"]
    assert {guarantee for guarantee in GUARANTEES if answers[guarantee]["holds"] is False} == lost
    assert all(answers[guarantee]["holds"] for guarantee in set(GUARANTEES) - lost)


def test_monotonic_writes_and_writes_follow_reads_are_broken_by_what_others_show() -> None:
    """On lists every read shows an order; on registers it takes writes at once whose versions were read crosswise."""
    writes = analyze_object(AppendList(), script("1w1 1w2 3r2 3r21", "append")).guarantees
    assert writes[MONOTONIC_WRITES].holds is False
    assert "process 1 appended 1 and then 2" in writes[MONOTONIC_WRITES].because
    follow = analyze_object(AppendList(), script("1w1 2r1 2w2 3r2 3r21", "append")).guarantees
    assert follow[WRITES_FOLLOW_READS].holds is False
    cross = [
        Op(process=0, f="write", value=1, type=INFO, invoked=0),
        Op(process=1, f="write", value=2, type=INFO, invoked=1),
        Op(process=2, f="read", result=1, type=OK, invoked=2, returned=3),
        Op(process=3, f="read", result=2, type=OK, invoked=4, returned=5),
        Op(process=2, f="read", result=2, type=OK, invoked=6, returned=7),
        Op(process=3, f="read", result=1, type=OK, invoked=8, returned=9),
    ]
    assert analyze_object(Register(), cross).guarantees[MONOTONIC_READS].holds is False


def test_where_values_repeat_nothing_is_guessed() -> None:
    """Where values repeat the answer is "not decided", never a guess."""
    found = analyze_object(Register(), script("1w1 2w1 2w2 1r1"))
    assert {answer.holds for answer in found.guarantees.values()} == {None}
    assert "several operations brought it" in found.guarantees[READ_YOUR_WRITES].because
    assert found.stale is None
    twice = analyze_object(AppendList(), script("1w1 2w1 1r1", "append"))
    assert {answer.holds for answer in twice.guarantees.values()} == {None}


def test_a_process_that_goes_on_under_a_new_number_is_a_new_session() -> None:
    lost = Op(process=1, f="write", value=5, type=INFO, invoked=0)
    seen = Op(process=2, f="read", result=5, type=OK, invoked=1, returned=2)
    old = Op(process=6, f="read", result=None, type=OK, invoked=3, returned=4)
    assert analyze_object(Register(), [lost, seen, old]).guarantees[READ_YOUR_WRITES].holds is True


def store(draw: Random, *, lists: bool) -> tuple[list[Op], dict[int, tuple[int, int]]]:
    """A store with stale replicas: its operations, and of each read by place how stale it was in time and in updates."""
    updates = sorted(draw.sample(range(10, 1000), 8))
    ops, truth = [], {}
    for number, moment in enumerate(updates):
        begin, end = moment - draw.randint(0, 150), moment + draw.randint(1, 150)
        ops.append(
            Op(
                process=100 + number,
                f="append" if lists else "write",
                value=number,
                type=OK,
                invoked=0,
                invoke_time=begin,
                return_time=end,
            )
        )
    for number in range(8):
        moment = draw.randrange(10, 1200)
        past = sum(1 for update in updates if update < moment)
        shown = draw.randint(0, past)
        begin, end = moment - draw.randint(0, 60), moment + draw.randint(1, 60)
        result: Any = list(range(shown)) if lists else shown - 1 if shown else None
        ops.append(
            Op(process=200 + number, f="read", result=result, type=OK, invoked=0, invoke_time=begin, return_time=end)
        )
        truth[200 + number] = (moment - updates[shown] if shown < past else 0, past - shown)
    ops = [
        msgspec.structs.replace(
            op, invoke_time=(op.invoke_time or 0) * 10**6, return_time=(op.return_time or 0) * 10**6
        )
        for op in ops
    ]
    return History.from_intervals(ops).operations, truth


@pytest.mark.parametrize("lists", [False, True])
def test_how_stale_a_read_was_lies_between_its_bounds(lists: bool) -> None:  # noqa: FBT001
    """Bounds say how many milliseconds and versions stale a read was at least and at most."""
    known = 0
    for seed in seeds(300):
        operations, truth = store(Random(seed), lists=lists)
        stale = analyze_object(AppendList() if lists else Register(), operations).stale
        if stale is None:
            continue
        assert stale.read_count == len(stale.worst)
        for read in stale.worst:
            milliseconds, behind = truth[int(read.process)]
            assert read.milliseconds_at_least is not None
            assert read.milliseconds_at_most is not None
            assert 0 <= read.milliseconds_at_least <= milliseconds <= read.milliseconds_at_most, (seed, read)
            assert 1 <= read.versions_at_least <= behind <= read.versions_at_most, (seed, read)
            known += 1
    assert known >= some(200)


def test_the_bounds_are_those_of_the_example() -> None:
    """1 was replaced between 0.1 and 0.15 s; the read ran from 0.3 to 0.35 s."""
    stale = analyze_object(Register(), script("1w1 1w2 1w3 2r1")).stale
    assert stale is not None
    (read,) = stale.worst
    assert (read.milliseconds_at_least, read.milliseconds_at_most) == (150.0, 250.0)
    assert (read.versions_at_least, read.versions_at_most) == (2, 2)


def test_a_list_that_lost_an_element_is_as_old_as_the_loss() -> None:
    """2 was there from 0.15 s at the latest, 3 came after it; the read ran from 0.3 to 0.35 s."""
    stale = analyze_object(AppendList(), script("1w1 1w2 1w3 2r13", f="append")).stale
    assert stale is not None
    (read,) = stale.worst
    assert (read.milliseconds_at_least, read.milliseconds_at_most) == (150.0, 250.0)


def test_the_verdict_places_the_violation_in_a_sentence() -> None:
    """Such as: not linearizable; reads were up to 210 ms stale; each client still read its own writes."""
    verdict = check(History(script("1w1 1w2 2r1")), Register())
    sentence = "Reads were up to 50 ms stale (at most 150), 1 update behind; each client still read its own writes and never went"
    assert sentence in verdict.explanation
    assert verdict.promises["stale_reads"]["count"] == 1
    assert check(History(script("1w1 1w2 2r2")), Register()).promises == {}
    assert FAIL not in verdict.promises["sentence"]
