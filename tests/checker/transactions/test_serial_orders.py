"""Compares verdicts on small list-append histories with a brute-force search for a serial order."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from random import Random

import pytest

from splitbrain.checker import check, make_model
from splitbrain.checker.history import FAIL, INFO, OK, History, Op
from tests.support.checker import transaction_histories as stores
from tests.support.sampling import scaled_count, tiered_params


def is_legal_order(order: Iterable[Op]) -> bool:
    """Checks whether executing the transactions in this order gives the recorded results."""
    lists: dict[object, list[int]] = {}
    for op in order:
        for function, key, value in op.result or op.value:
            if function == "append":
                lists.setdefault(key, []).append(value)
            elif op.type == OK and value != lists.get(key, []):
                return False
    return True


def respects_real_time(order: Sequence[Op]) -> bool:
    pairs = itertools.combinations(order, 2)
    return all(later.returned is None or later.returned > earlier.invoked for earlier, later in pairs)


def has_serial_order(operations: Sequence[Op], *, strict: bool) -> bool:
    """Tries all orders of the committed transactions, together with each subset of the indeterminate ones."""
    committed = [op for op in operations if op.type == OK]
    indeterminate = [op for op in operations if op.type == INFO]
    for count in range(len(indeterminate) + 1):
        for subset in itertools.combinations(indeterminate, count):
            for order in itertools.permutations([*committed, *subset]):
                if (not strict or respects_real_time(order)) and is_legal_order(order):
                    return True
    return False


def find_disagreements(history: History) -> list[str]:
    disagreements = []
    for strict, model in ((True, "strict-serializable"), (False, "serializable")):
        expected = "valid" if has_serial_order(history.operations, strict=strict) else "invalid"
        verdict = check(history, make_model("list-append", consistency=model), require_success=False)
        if verdict.verdict != expected:
            disagreements.append(
                f"{model}: {verdict.verdict}, not {expected}: {history.operations} {verdict.explanation}"
            )
    return disagreements


def generate_scrambled_history(rng: Random) -> History:
    """Generates up to five transactions whose reads are prefixes, or rarely subsets, of a random order of appends."""
    count = rng.randint(2, 5)
    values = itertools.count(1)
    bodies: list[list[list[object]]] = []
    appended: dict[object, list[int]] = {"x": [], "y": []}
    for _ in range(count):
        body: list[list[object]] = []
        for _ in range(rng.randint(1, 3)):
            key = rng.choice("xy")
            if rng.random() < 0.5:
                value = next(values)
                appended[key].append(value)
                body.append(["append", key, value])
            else:
                body.append(["r", key, None])
        bodies.append(body)
    for order in appended.values():
        rng.shuffle(order)
    event_indices = list(range(2 * count))
    rng.shuffle(event_indices)
    operations = []
    for number, body in enumerate(bodies):
        invoked, returned = sorted(event_indices[2 * number : 2 * number + 2])
        type_ = rng.choice([OK] * 8 + [INFO, FAIL])
        for mop in body:
            if mop[0] == "r":
                order = appended[mop[1]]
                mop[2] = order[: rng.randint(0, len(order))]
                if mop[2] and rng.random() < 0.1:
                    mop[2] = rng.sample(order, len(mop[2]))
        operations.append(stores.make_transaction(body, invoked, returned, type_))
    return History(operations)


@pytest.mark.parametrize("seed", tiered_params(range(4), gate=[0, 1]))
def test_scrambled_history_is_valid_iff_it_has_a_serial_order(seed: int) -> None:
    """Without anomalies, a topological order of the dependency graph is a serial execution. Otherwise none exists."""
    rng = Random(seed)
    disagreements = []
    for _ in range(scaled_count(150)):
        disagreements += find_disagreements(generate_scrambled_history(rng))
    assert disagreements == []


@pytest.mark.parametrize("level", ["strict", "stale", "snapshot", "committed"])
def test_simulated_history_is_valid_iff_it_has_a_serial_order(level: str) -> None:
    rng = Random(level)
    disagreements = []
    for _ in range(scaled_count(150)):
        history = stores.simulate_store(rng, level, transactions=rng.randint(2, 6), clients=3, keys=2, info_rate=0.1)
        disagreements += find_disagreements(history)
    assert disagreements == []
