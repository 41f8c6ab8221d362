"""The models between read committed and snapshot isolation reject the anomalies that define them."""

from __future__ import annotations

from itertools import count, permutations
from random import Random
from typing import Any

import pytest

from splitbrain.checker import History, Op, check, make_model
from splitbrain.checker.transactions import analyze
from tests.support.checker import transaction_histories as stores
from tests.support.sampling import seeds

LEVELS = (
    "monotonic-atomic-view",
    "read-atomic",
    "update-atomic",
    "causal-cerone",
    "prefix",
    "monotonic-view",
    "monotonic-snapshot-read",
    "update-serializable",
)
ATOMIC_LEVELS = {"read-atomic", "update-atomic", "causal-cerone", "prefix", "update-serializable"}
CAUSAL_LEVELS = {"causal-cerone", "prefix", "update-serializable"}


@pytest.mark.parametrize(
    "transactions,rejecting",
    [
        pytest.param(("ax1 ay1", "rx1 ry"), set(LEVELS), id="an observed transaction vanishes"),
        pytest.param(("ax1 ay1", "ry rx1"), ATOMIC_LEVELS, id="fractured read"),
        pytest.param(
            ("ax1", "rx1 ay1", "ry1 rx"),
            CAUSAL_LEVELS | {"monotonic-view", "monotonic-snapshot-read"},
            id="effect first",
        ),
        pytest.param(("ax1", "rx1 ay1", "rx ry1"), CAUSAL_LEVELS, id="effect without its cause"),
        pytest.param(("ax1", "ay1", "rx1 ry", "rx ry1"), {"prefix"}, id="long fork"),
        pytest.param(("rx ay1", "ry ax1"), {"update-serializable"}, id="write skew"),
    ],
)
def test_each_level_rejects_its_anomalies(transactions: tuple[str, ...], rejecting: set[str]) -> None:
    history = stores.concurrent_history(*transactions)
    verdicts = {level: check(history, make_model("list-append", consistency=level)) for level in LEVELS}
    assert {level for level, verdict in verdicts.items() if verdict.verdict == "invalid"} == rejecting
    assert all(verdicts[level].core for level in rejecting)


def test_fractured_read_is_reported_by_name() -> None:
    verdict = check(
        stores.concurrent_history("ax1 ay1", "ry rx1"), make_model("list-append", consistency="read-atomic")
    )
    assert verdict.rule == "fractured-read"
    assert "misses the write of a transaction of process" in verdict.explanation


def _random_transactions(rng: Random) -> list[tuple[list[tuple[str, int | None]], dict[str, int]]]:
    """Returns, for each transaction, its reads as (key, writing transaction) and the values that it writes."""
    values = count(1)
    writes = [{key: next(values) for key in rng.sample("xyz", rng.randint(0, 2))} for _ in range(5)]
    transactions = []
    for number, written in enumerate(writes):
        min_reads = 0 if written else 2
        reads = []
        for key in rng.sample("xyz", rng.randint(min_reads, 2)):
            earlier_writers = [writer for writer in range(number) if key in writes[writer]]
            reads.append((key, rng.choice([None, *earlier_writers])))
        transactions.append((reads, written))
    return transactions


def _has_commit_order(transactions: list[Any], level: str) -> bool:
    """Tries all commit orders: each read must return the last version among the transactions that it has to see."""
    sources = [{source for _, source in reads} - {None} for reads, _ in transactions]
    past: list[set[int]] = []
    for direct in sources:
        past.append(direct.union(*(past[source] for source in direct)))
    for order in permutations(range(len(transactions))):
        rank = {None: -1} | {transaction: position for position, transaction in enumerate(order)}
        if any(rank[source] >= rank[reader] for reader, direct in enumerate(sources) for source in direct):
            continue
        is_valid = True
        for reader, (reads, _) in enumerate(transactions):
            latest = max((rank[source] for source in sources[reader]), default=-1)
            for index, (key, source) in enumerate(reads):
                visible = {
                    "monotonic-atomic-view": {earlier for _, earlier in reads[:index]} - {None},
                    "read-atomic": sources[reader],
                    "causal-cerone": past[reader],
                    "prefix": order[: latest + 1],
                }[level]
                is_valid &= all(rank[other] <= rank[source] for other in visible if key in transactions[other][1])
        if is_valid:
            return True
    return False


@pytest.mark.parametrize("level", ["monotonic-atomic-view", "read-atomic", "causal-cerone", "prefix"])
def test_verdicts_on_registers_agree_with_the_definitions(level: str) -> None:
    rng = Random(level)
    rejected = 0
    for _ in range(60):
        transactions = _random_transactions(rng)
        operations = []
        for number, (reads, written) in enumerate(transactions):
            mops = [["r", key, None if source is None else transactions[source][1][key]] for key, source in reads]
            mops += [["w", key, value] for key, value in written.items()]
            operations.append(
                Op(process=number, f="txn", value=mops, result=mops, type="ok", invoked=number, returned=9 + number)
            )
        verdict = check(
            History(operations), make_model("rw-register", consistency=level), require_success=False
        ).verdict
        if _has_commit_order(transactions, level):
            assert verdict != "invalid", transactions
        else:
            assert verdict == "invalid" or (level, verdict) == ("prefix", "unknown"), transactions
            rejected += verdict == "invalid"
    assert rejected


@pytest.mark.parametrize("store", ["snapshot", "stale"])
def test_no_level_rejects_a_store_that_provides_it(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # A stronger model holds for these histories, which would end the check before it looks for the anomalies.
    monkeypatch.setattr(analyze, "decide_consistency", lambda *_: analyze.ConsistencyDecision("unknown"))
    # Snapshot isolation allows write skew. The stale store is serializable.
    levels = [level for level in LEVELS if (store, level) != ("snapshot", "update-serializable")]
    for seed in seeds(8):
        lists = stores.simulate_store(Random(seed), store, transactions=20, max_mops=4, info_rate=0.2)
        for model, history in (("list-append", lists), ("rw-register", stores.as_registers(lists))):
            for level in levels:
                assert check(history, make_model(model, consistency=level)).verdict != "invalid", (seed, model, level)
