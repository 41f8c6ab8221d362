"""Tests the session guarantees and staleness bounds against brute-force definitions and planted violations."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations, permutations, product
from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import History, Op, check
from splitbrain.checker.history import FAIL, INFO, OK
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.registers import Register
from splitbrain.checker.sessions.guarantee_definitions import (
    GUARANTEES,
    MONOTONIC_READS,
    MONOTONIC_WRITES,
    READ_YOUR_WRITES,
    WRITES_FOLLOW_READS,
)
from splitbrain.checker.sessions.guarantees import check_object_session_guarantees
from tests.support.sampling import scaled_count, seeds

FOREVER = 10**6
"""A time after every operation of the random histories."""
Access = tuple[str, Any]
"""An access to a register: "read" or "write", and the value."""


def random_history(rng: Random, *, lists: bool) -> Sequence[Op]:
    """Returns a few operations by up to three clients. Written values are unique, and reads return arbitrary ones."""
    ops: list[Op] = []
    idle_from: dict[int, int] = {}
    values: list[Any] = [None]
    client_count = rng.randint(1, 3)
    for number in range(rng.randint(2, 7)):
        process = rng.randrange(client_count)
        start = idle_from.get(process, 0) + rng.randint(0, 4)
        if start >= FOREVER:
            continue
        end = start + rng.randint(0, 6)
        is_completed = rng.random() < 0.85
        f, value, result = random_call(rng, number, values, lists=lists)
        if f != "read":
            values.append(number)
        op = Op(process=process, f=f, value=value, type=INFO, invoked=0, invoke_time=start, return_time=end)
        if is_completed:
            op = msgspec.structs.replace(op, type=OK, result=result)
            idle_from[process] = end + 1
        else:
            idle_from[process] = FOREVER
        ops.append(op)
    return History.from_intervals(ops).operations


def random_call(rng: Random, new_value: int, values: Sequence[Any], *, lists: bool) -> tuple[str, Any, Any]:
    """Returns the function, argument and result of a random operation. `values` are those that exist so far."""
    choice = rng.random()
    if choice < 0.5:
        result = rng.choice(values)
        if lists:
            elements = [value for value in values if value is not None]
            rng.shuffle(elements)
            if rng.random() < 0.6:
                elements.sort()
            result = elements[: rng.randint(0, len(elements))]
        return "read", None, result
    if lists:
        return "append", new_value, None
    if choice < 0.65:
        return "cas", [rng.choice(values), new_value], None
    return "write", new_value, None


def written_value(op: Op) -> Any:
    if op.f == "write":
        return op.value
    if op.f == "cas":
        return op.value[1]
    return None


def observed_value(op: Op) -> Any:
    if op.f == "cas":
        return op.value[0]
    return op.result


def version_orders(operations: Sequence[Op], *, real_time: bool) -> Iterator[list[Any]]:
    """Yields every possible order of the updates that took effect, as a list of values from the initial one on."""
    observers = [op for op in operations if op.type == OK and op.f in {"read", "cas"}]
    observed = {observed_value(op) for op in observers}
    # An indeterminate cas whose new value was observed took effect, and so it observed its expected value.
    info_cas_ops = [op for op in operations if op.f == "cas" and op.type == INFO]
    while True:
        newly_observed = {observed_value(op) for op in info_cas_ops if written_value(op) in observed} - observed
        if not newly_observed:
            break
        observed |= newly_observed
    updates = [op for op in operations if op.f != "read" and (op.type == OK or written_value(op) in observed)]
    for order in permutations(updates):
        values = [None, *map(written_value, order)]
        if any(op.f == "cas" and values[index] != op.value[0] for index, op in enumerate(order)):
            continue
        if real_time and not respects_real_time(order, observers):
            continue
        yield values


def respects_real_time(order: Sequence[Op], observers: Sequence[Op]) -> bool:
    """Checks that each update comes after all updates that had returned, or had been observed, before it began."""
    later_ends: list[int] = []
    for op in reversed(order):
        proofs = [op, *(observer for observer in observers if observed_value(observer) == written_value(op))]
        later_ends.append(min((proof.returned for proof in proofs if proof.returned is not None), default=FOREVER))
        if any(end < op.invoked for end in later_ends):
            return False
    return True


def session_accesses(operations: Sequence[Op]) -> list[list[Access]]:
    """Returns the reads and writes of each process, in order."""
    sessions: dict[Any, list[Access]] = {}
    for op in operations:
        accesses = sessions.setdefault(op.process, [])
        if op.type == OK and op.f in {"read", "cas"}:
            accesses.append(("read", observed_value(op)))
        if op.f != "read":
            accesses.append(("write", written_value(op)))
    return list(sessions.values())


def holds_on_register(guarantee: str, values: Sequence[Any], sessions: Sequence[Sequence[Access]]) -> bool:
    """Checks the definition of a guarantee on all pairs of accesses, for one order of the versions."""
    ranks = {value: rank for rank, value in enumerate(values)}
    constrained_kinds = {
        READ_YOUR_WRITES: ("write", "read"),
        MONOTONIC_READS: ("read", "read"),
        MONOTONIC_WRITES: ("write", "write"),
        WRITES_FOLLOW_READS: ("read", "write"),
    }[guarantee]
    for accesses in sessions:
        ranked = [(kind, ranks[value]) for kind, value in accesses if value in ranks]
        for (earlier_kind, earlier_rank), (later_kind, later_rank) in combinations(ranked, 2):
            if (earlier_kind, later_kind) == constrained_kinds and earlier_rank > later_rank:
                return False
    return True


def test_register_guarantee_holds_exactly_if_some_order_of_updates_satisfies_it() -> None:
    outcomes: set[tuple[str, bool | None]] = set()
    for seed in seeds(4000):
        operations = random_history(Random(seed), lists=False)
        results = check_object_session_guarantees(Register(), operations).guarantees
        real_time_orders = list(version_orders(operations, real_time=True))
        allowed_orders = dict.fromkeys(GUARANTEES, real_time_orders)
        allowed_orders[MONOTONIC_WRITES] = list(version_orders(operations, real_time=False))
        sessions = session_accesses(operations)
        for guarantee, orders in allowed_orders.items():
            result = results[guarantee]
            assert (result.holds is None) == (not orders), (guarantee, operations, result)
            if orders:
                expected = any(holds_on_register(guarantee, values, sessions) for values in orders)
                assert result.holds == expected, (guarantee, operations)
            outcomes.add((guarantee, result.holds))
    # A single register cannot show a violation of writes follow reads.
    assert outcomes == set(product(GUARANTEES, (True, False, None))) - {(WRITES_FOLLOW_READS, False)}


def holds_on_list(guarantee: str, operations: Sequence[Op]) -> bool:
    """Checks the definition of Terry et al., taking each read as the content of the replica that served it."""
    reads = [op for op in operations if op.f == "read" and op.type == OK]
    return not any(
        is_list_violation(guarantee, earlier, later, reads)
        for earlier, later in combinations(operations, 2)
        if earlier.process == later.process
    )


def is_list_violation(guarantee: str, earlier: Op, later: Op, reads: Sequence[Op]) -> bool:
    """Checks whether two operations of one session violate a guarantee."""
    if guarantee == READ_YOUR_WRITES:
        return earlier.f == "append" and earlier.type == OK and later in reads and earlier.value not in later.result
    if guarantee == MONOTONIC_READS:
        return earlier in reads and later in reads and not set(earlier.result) <= set(later.result)
    if (guarantee, earlier.f, later.f) == (MONOTONIC_WRITES, "append", "append"):
        required = {earlier.value}
    elif (guarantee, earlier.f, later.f) == (WRITES_FOLLOW_READS, "read", "append"):
        required = set(earlier.result or [])
    else:
        return False
    prefixes = [read.result[: read.result.index(later.value)] for read in reads if later.value in read.result]
    return any(not required <= set(prefix) for prefix in prefixes)


def test_list_guarantees_match_their_definitions() -> None:
    outcomes: set[tuple[str, bool | None]] = set()
    for seed in seeds(4000):
        operations = random_history(Random(seed), lists=True)
        results = check_object_session_guarantees(AppendList(), operations).guarantees
        for guarantee in GUARANTEES:
            result = results[guarantee]
            assert result.holds == holds_on_list(guarantee, operations), (guarantee, operations, result)
            outcomes.add((guarantee, result.holds))
    assert len(outcomes) == 8


def parse_script(text: str, f: str = "write") -> list[Op]:
    """Parses a sequential history in which an operation starts every 100 ms and takes 50 ms.

    In "1w5 2r5 1c5>6", process 1 writes 5, process 2 reads 5, and process 1 does a cas from 5 to 6. If `f` is "append",
    "w" appends, and "2r13" reads the list [1, 3].
    """
    ops = []
    for number, token in enumerate(text.split()):
        process, kind, value = int(token[0]), token[1], token[2:]
        times = {
            "invoked": 2 * number,
            "returned": 2 * number + 1,
            "invoke_time": number * 10**8,
            "return_time": number * 10**8 + 5 * 10**7,
        }
        if kind == "r":
            result: Any = None
            if f == "append":
                result = [int(digit) for digit in value]
            elif value:
                result = int(value)
            ops.append(Op(process=process, f="read", result=result, type=OK, **times))
        elif kind == "c":
            ops.append(Op(process=process, f="cas", value=[int(part) for part in value.split(">")], type=OK, **times))
        else:
            ops.append(Op(process=process, f=f, value=int(value), type=OK, **times))
    return ops


PLANTED_VIOLATIONS = {
    "misses own write": ("1w1 2w2 2r1", {READ_YOUR_WRITES}),
    "reads go back": ("1w1 1w2 3r2 3r1", {MONOTONIC_READS}),
    "write before read": ("1w1 1w2 2r1", set()),
    "only stale": ("1w1 1w2 3r1 4r1", set()),
    "misses own write and reads go back": ("1w1 1r1 2w2 1w3 1r2 1r1", {READ_YOUR_WRITES, MONOTONIC_READS}),
}


@pytest.mark.parametrize("name", PLANTED_VIOLATIONS)
def test_planted_violation_breaks_only_the_expected_guarantees(name: str) -> None:
    text, violated = PLANTED_VIOLATIONS[name]
    verdict = check(History(parse_script(text)), Register())
    results = verdict.promises["guarantees"]
    assert {guarantee for guarantee in GUARANTEES if results[guarantee]["holds"] is False} == violated
    assert all(results[guarantee]["holds"] for guarantee in set(GUARANTEES) - violated)


def test_reads_of_other_sessions_can_reveal_a_violation() -> None:
    """A list read shows an order by itself. A register needs concurrent writes that are read in opposite orders."""
    swapped_appends = check_object_session_guarantees(
        AppendList(), parse_script("1w1 1w2 3r2 3r21", "append")
    ).guarantees
    assert swapped_appends[MONOTONIC_WRITES].holds is False
    assert "process 1 appended 1 and then 2" in swapped_appends[MONOTONIC_WRITES].because
    append_before_read = check_object_session_guarantees(
        AppendList(), parse_script("1w1 2r1 2w2 3r2 3r21", "append")
    ).guarantees
    assert append_before_read[WRITES_FOLLOW_READS].holds is False
    opposite_reads = [
        Op(process=0, f="write", value=1, type=INFO, invoked=0),
        Op(process=1, f="write", value=2, type=INFO, invoked=1),
        Op(process=2, f="read", result=1, type=OK, invoked=2, returned=3),
        Op(process=3, f="read", result=2, type=OK, invoked=4, returned=5),
        Op(process=2, f="read", result=2, type=OK, invoked=6, returned=7),
        Op(process=3, f="read", result=1, type=OK, invoked=8, returned=9),
    ]
    assert check_object_session_guarantees(Register(), opposite_reads).guarantees[MONOTONIC_READS].holds is False


def test_guarantees_are_undecided_if_values_repeat() -> None:
    analysis = check_object_session_guarantees(Register(), parse_script("1w1 2w1 2w2 1r1"))
    assert {result.holds for result in analysis.guarantees.values()} == {None}
    assert "several operations wrote it" in analysis.guarantees[READ_YOUR_WRITES].because
    assert analysis.stale is None
    list_analysis = check_object_session_guarantees(AppendList(), parse_script("1w1 2w1 1r1", "append"))
    assert {result.holds for result in list_analysis.guarantees.values()} == {None}


def test_new_process_number_starts_a_new_session() -> None:
    indeterminate_write = Op(process=1, f="write", value=5, type=INFO, invoked=0)
    new_read = Op(process=2, f="read", result=5, type=OK, invoked=1, returned=2)
    old_read = Op(process=6, f="read", result=None, type=OK, invoked=3, returned=4)
    assert (
        check_object_session_guarantees(Register(), [indeterminate_write, new_read, old_read])
        .guarantees[READ_YOUR_WRITES]
        .holds
        is True
    )


def timed_op(process: int, f: str, start_ms: int, end_ms: int, **fields: Any) -> Op:
    return Op(
        process=process, f=f, type=OK, invoked=0, invoke_time=start_ms * 10**6, return_time=end_ms * 10**6, **fields
    )


def simulate_stale_replicas(rng: Random, *, lists: bool) -> tuple[Sequence[Op], dict[int, tuple[int, int]]]:
    """Returns a history and, by the process of each read, its true staleness in milliseconds and in updates."""
    update_times_ms = sorted(rng.sample(range(10, 1000), 8))
    update_function = "append" if lists else "write"
    ops = []
    for number, time_ms in enumerate(update_times_ms):
        start_ms, end_ms = time_ms - rng.randint(0, 150), time_ms + rng.randint(1, 150)
        ops.append(timed_op(100 + number, update_function, start_ms, end_ms, value=number))
    true_staleness = {}
    for process in range(200, 208):
        time_ms = rng.randrange(10, 1200)
        applied_count = sum(1 for update_ms in update_times_ms if update_ms < time_ms)
        visible_count = rng.randint(0, applied_count)
        start_ms, end_ms = time_ms - rng.randint(0, 60), time_ms + rng.randint(1, 60)
        result: Any = None
        if lists:
            result = list(range(visible_count))
        elif visible_count:
            result = visible_count - 1
        ops.append(timed_op(process, "read", start_ms, end_ms, result=result))
        age_ms = 0
        if visible_count < applied_count:
            age_ms = time_ms - update_times_ms[visible_count]
        true_staleness[process] = (age_ms, applied_count - visible_count)
    return History.from_intervals(ops).operations, true_staleness


@pytest.mark.parametrize("lists", [False, True])
def test_true_staleness_lies_between_the_reported_bounds(lists: bool) -> None:  # noqa: FBT001
    stale_count = 0
    for seed in seeds(300):
        operations, true_staleness = simulate_stale_replicas(Random(seed), lists=lists)
        stale = check_object_session_guarantees(AppendList() if lists else Register(), operations).stale
        if stale is None:
            continue
        assert stale.read_count == len(stale.worst)
        for read in stale.worst:
            milliseconds, missed_updates = true_staleness[int(read.process)]
            assert read.milliseconds_at_least is not None
            assert read.milliseconds_at_most is not None
            assert 0 <= read.milliseconds_at_least <= milliseconds <= read.milliseconds_at_most, (seed, read)
            assert 1 <= read.versions_at_least <= missed_updates <= read.versions_at_most, (seed, read)
            stale_count += 1
    assert stale_count >= scaled_count(200)


def test_staleness_bounds_of_a_simple_register_history() -> None:
    """The value 1 was replaced between 100 and 150 ms, and the read ran from 300 to 350 ms."""
    stale = check_object_session_guarantees(Register(), parse_script("1w1 1w2 1w3 2r1")).stale
    assert stale is not None
    (read,) = stale.worst
    assert (read.milliseconds_at_least, read.milliseconds_at_most) == (150.0, 250.0)
    assert (read.versions_at_least, read.versions_at_most) == (2, 2)


def test_list_staleness_is_measured_from_the_missing_element() -> None:
    """The missing 2 was appended by 150 ms, and the read ran from 300 to 350 ms. The later 3 does not matter."""
    stale = check_object_session_guarantees(AppendList(), parse_script("1w1 1w2 1w3 2r13", f="append")).stale
    assert stale is not None
    (read,) = stale.worst
    assert (read.milliseconds_at_least, read.milliseconds_at_most) == (150.0, 250.0)


def test_explanation_summarizes_staleness_and_guarantees() -> None:
    verdict = check(History(parse_script("1w1 1w2 2r1")), Register())
    summary = (
        "The stalest read was at least 50 ms and 1 update behind; on these keys, "
        "each client still read its own writes and never went"
    )
    assert summary in verdict.explanation
    assert verdict.promises["stale_reads"]["count"] == 1
    assert check(History(parse_script("1w1 1w2 2r2")), Register()).promises == {}
    assert FAIL not in verdict.promises["sentence"]
