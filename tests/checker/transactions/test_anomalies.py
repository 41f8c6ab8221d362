"""The checker reports each planted anomaly under the right name, and reports nothing else."""

from __future__ import annotations

from random import Random

import pytest

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.checker.history import Op
from splitbrain.checker.transactions.consistency_models import WEAKER_MODELS
from tests.support.checker import transaction_histories as stores
from tests.support.checker.transaction_histories import (
    concurrent_history,
    concurrent_register_history,
    serial_history,
    serial_register_history,
)
from tests.support.sampling import seeds

# One history for each kind of anomaly, by Elle's name. They use only the keys x, y and z.
LIST_HISTORIES = {
    "internal": concurrent_history("ax1 rx1 rx"),
    "G1a": serial_history("!ax1", "rx1"),
    "G1b": concurrent_history("ax1 ax2", "rx1", "rx12"),
    "dirty-update": serial_history("!ax1", "ax2", "rx12"),
    "lost-update": concurrent_history("rx ax1", "rx ax2"),
    "duplicate-elements": concurrent_history("ax1", "rx11"),
    "incompatible-order": concurrent_history("ax1", "ax2", "rx12", "rx21"),
    "garbage-read": concurrent_history("rx7"),
    "future-read": concurrent_history("rx1 ax1"),
    "G0": concurrent_history("ax1 ay1", "ax2 ay2", "rx12", "ry21"),
    "G1c": concurrent_history("ax1 ry1", "ay1 rx1"),
    "G-single": concurrent_history("ax1 ay1", "rx1 ry"),
    "G-nonadjacent": concurrent_history("ax1", "rx1 ry", "ay1", "ry1 rx"),
    "G2-item": concurrent_history("rx ay1", "ry ax1"),
    "G0-realtime": serial_history("ax1", "ax2", "rx21"),
    "G1c-realtime": serial_history("rx1", "ax1"),
    "G-single-realtime": serial_history("ax1", "rx"),
}
# The anomalies that some of those histories necessarily contain as well.
ACCOMPANYING_ANOMALIES = {
    "G1b": {"G-single"},  # The reader comes after the first append and before the second.
    "internal": {"missed-own-write"},
    "dirty-update": {"G1a"},
    "lost-update": {"G2-item"},
    "G0": {"G-single"},
    "future-read": set(),
}


def anomaly_kinds(history: History, **options: str) -> set[str]:
    return set(check(history, make_model("list-append", **options)).anomalies)


@pytest.mark.parametrize("kind", LIST_HISTORIES)
def test_list_anomaly_is_reported_alone(kind: str) -> None:
    assert anomaly_kinds(LIST_HISTORIES[kind]) - ACCOMPANYING_ANOMALIES.get(kind, set()) == {kind}


@pytest.mark.parametrize("kind", LIST_HISTORIES)
@pytest.mark.parametrize("seed", seeds(3))
def test_list_anomaly_is_found_inside_a_valid_history(kind: str, seed: int) -> None:
    """The planted transactions run in the middle of a strictly serializable history of other keys."""
    background = stores.simulate_store(Random(seed), "strict", transactions=60, clients=5)
    middle = max(op.returned or 0 for op in background.operations) // 2
    planted = LIST_HISTORIES[kind]
    width = 2 * len(planted)
    moved = [_make_gap(op, middle, width) for op in background.operations]
    inside = [_delay_transaction(op, middle + 1) for op in planted.operations]
    assert anomaly_kinds(History([*moved, *inside])) == anomaly_kinds(planted)


def _make_gap(op: Op, middle: int, width: int) -> Op:
    """Delays the operation's events that come after `middle` by `width`."""
    invoked = op.invoked
    if invoked > middle:
        invoked += width
    returned = op.returned
    if returned is not None and returned > middle:
        returned += width
    return stores.make_transaction(op.result or op.value, invoked, returned, op.type, int(op.process))


def _delay_transaction(op: Op, delay: int) -> Op:
    returned = op.returned
    if returned is not None:
        returned += delay
    return stores.make_transaction(op.result or op.value, op.invoked + delay, returned, op.type, 5_000 + op.invoked)


def test_reordered_appends_of_one_transaction_are_g0() -> None:
    assert anomaly_kinds(concurrent_history("ax1 ax2", "rx21")) == {"G0", "G1b"}


def test_non_monotonic_reads_of_one_process_are_a_process_cycle() -> None:
    """A process reads a value and then misses it. With two processes, the same reads violate only real time."""
    same_process = History(
        [
            stores.make_transaction(stores.parse_list_mops("ax1"), 0, 1, process=0),
            stores.make_transaction(stores.parse_list_mops("rx1"), 2, 3, process=1),
            stores.make_transaction(stores.parse_list_mops("rx"), 4, 5, process=1),
        ]
    )
    assert anomaly_kinds(same_process) == {"G-single-process"}
    separate_processes = History([stores.make_transaction(op.result, op.invoked, op.returned) for op in same_process])
    assert anomaly_kinds(separate_processes) == {"G-single-realtime"}


def test_indeterminate_transaction_is_committed_once_its_append_is_read() -> None:
    assert anomaly_kinds(concurrent_history("?ax1 ay1", "rx1 ry")) == {"G-single"}
    assert anomaly_kinds(concurrent_history("?ax1 ay1", "rx ry")) == set()


def test_realtime_cycle_is_found_next_to_write_skew() -> None:
    """Strong snapshot isolation allows the cycle of the write skew, but not the stale read of another key."""
    skew = concurrent_history("rx ay1", "ry ax1")
    stale = [_delay_transaction(op, 10) for op in serial_history("az1", "rz").operations]
    both = History([*skew.operations, *stale])
    assert anomaly_kinds(both) == {"G2-item", "G-single-realtime"}
    verdict = check(both, make_model("list-append", consistency="strong-snapshot-isolation"))
    assert verdict.verdict == "invalid"
    assert check(skew, make_model("list-append", consistency="strong-snapshot-isolation")).verdict == "valid"


def test_duplicate_append_makes_the_verdict_unknown() -> None:
    verdict = check(concurrent_history("ax1", "ax1", "rx1"), make_model("list-append"))
    assert verdict.verdict == "unknown"
    assert '1 was appended to key "x" twice' in verdict.reason
    retried = check(serial_history("!ax1", "ax1", "rx1"), make_model("list-append"))
    assert retried.verdict == "valid"


REGISTER_HISTORIES = {
    "internal": concurrent_register_history("wx1 rx2", "wx2"),
    "G1a": serial_register_history("!wx1", "rx1"),
    "G1b": concurrent_register_history("wx1 wx2", "rx1"),
    "lost-update": concurrent_register_history("rx wx1", "rx wx2"),
    "garbage-read": concurrent_register_history("rx7"),
    "future-read": concurrent_register_history("rx1 wx1"),
    "G1c": concurrent_register_history("wx1 ry1", "wy1 rx1"),
    "G-single": concurrent_register_history("wx1 wy1", "rx1 ry"),
    "G2-item": concurrent_register_history("rx wy1", "ry wx1"),
    "G-single-realtime": serial_register_history("wx1", "rx"),
}


@pytest.mark.parametrize("kind", REGISTER_HISTORIES)
def test_register_anomaly_is_reported_alone(kind: str) -> None:
    accompanying = {"G1b": {"G-single"}, "lost-update": {"G2-item"}, "internal": {"missed-own-write"}}
    verdict = check(REGISTER_HISTORIES[kind], make_model("rw-register"))
    assert set(verdict.anomalies) - accompanying.get(kind, set()) == {kind}
    assert verdict.verdict == "invalid"


def test_linearizable_keys_option_constrains_the_version_order() -> None:
    for name, history in (
        ("rw-register", serial_register_history("wx1", "wx2", "rx1")),
        ("rw-register", serial_register_history("wx1", "rx")),
        ("list-append", serial_history("ax1", "ax2", "rx21")),
        ("list-append", serial_history("ax1", "rx")),
    ):
        assert check(history, make_model(name, consistency="serializable")).verdict == "valid"
        verdict = check(history, make_model(name, consistency="serializable", linearizable_keys=True))
        assert verdict.verdict == "invalid"
        assert "cyclic-versions" in verdict.anomalies


def test_anomaly_found_before_the_budget_runs_out_stays_invalid() -> None:
    """An internal anomaly is found before the graph is built, and running out of budget later must not hide it."""
    valid_history = stores.simulate_store(Random(1), "strict", 400)
    invalid_history = History(
        [*valid_history.operations, stores.make_transaction(stores.parse_list_mops("az1 rz1 rz"), 100_000, 100_001)]
    )
    verdict_pairs = set()
    for steps in range(1_200, 1_320, 10):
        for_valid = check(valid_history, make_model("list-append"), Budget(steps=steps))
        for_invalid = check(invalid_history, make_model("list-append"), Budget(steps=steps))
        verdict_pairs.add((for_valid.verdict, for_invalid.verdict))
        assert for_invalid.anomalies.keys() <= {"internal", "missed-own-write"}
    assert ("unknown", "invalid") in verdict_pairs
    assert verdict_pairs <= {("unknown", "unknown"), ("unknown", "invalid"), ("valid", "invalid")}


def test_exhausted_budget_gives_unknown_with_a_reason() -> None:
    history = stores.simulate_store(Random(1), "strict", 200)
    for budget in (Budget(steps=10), Budget(bytes=1_000)):
        verdict = check(history, make_model("list-append"), budget)
        assert verdict.verdict == "unknown"
        assert verdict.reason.startswith(("the budget of 10 steps", "the search would hold more than the 1,000 bytes"))


def test_value_retried_after_an_abort_may_be_read() -> None:
    """A client that retries writes the same value again. A read of that value belongs to the committed attempt."""
    verdict = check(serial_register_history("!wx1", "wx1", "rx1"), make_model("rw-register"))
    assert (verdict.verdict, verdict.anomalies) == ("valid", {})


@pytest.mark.parametrize(
    "history, rule, expected_text",
    [
        (
            serial_history("ax1", "ax2", "rx1", "rx12"),
            "G-single-realtime",
            "G-single-realtime (1, a read of an old state)",
        ),
        (serial_history("ax1", "ax2", "rx1", "rx1"), "lost-write", "the append of 2 on key x was acknowledged"),
        (
            serial_history("ax1", "ax2", "rx1", "rx12", "ax3", "ax4", "rx124", "rx124"),
            "lost-write",
            'appended 3 to key "x"',
        ),
        (serial_history("ax1", "ax2", "rx1", "rx12", "ay1", "ry17"), "garbage-read", "nobody appended 7"),
    ],
)
def test_most_severe_anomaly_is_reported_first(history: History, rule: str, expected_text: str) -> None:
    verdict = check(history, make_model("list-append"))
    assert (verdict.rule, next(iter(verdict.anomalies))) == (rule, rule)
    assert expected_text in verdict.explanation
    # The counterexample consists of the transactions of this anomaly.
    if "cycle" not in verdict.anomalies[rule]:
        example = str(verdict.fate.update.process) if verdict.fate else verdict.anomalies[rule]["examples"][0]
        assert str(verdict.core[0]["process"]) in example


def test_lost_register_write_is_reported_only_for_realtime_models() -> None:
    lost = serial_register_history("wx1", "wx2", "rx1", "rx1")
    assert check(lost, make_model("rw-register")).rule == "lost-write"
    assert "lost-write" not in check(lost, make_model("rw-register", consistency="serializable")).anomalies


@pytest.mark.parametrize("consistency", WEAKER_MODELS)
def test_every_model_requires_a_transaction_to_see_its_own_writes(consistency: str) -> None:
    for name, history in (
        ("list-append", concurrent_history("ax1 rx")),
        ("list-append", concurrent_history("ax1 rx1 rx")),
        ("list-append", concurrent_history("ax1 rx1 ax2 rx2")),
        ("list-append", concurrent_history("ax1", "rx1 ax2 rx1")),
        ("rw-register", concurrent_register_history("wx1 rx")),
        ("rw-register", concurrent_register_history("wx1 wx2 rx1")),
        ("rw-register", concurrent_register_history("wx1", "wx2 rx2 rx1")),
    ):
        verdict = check(history, make_model(name, consistency=consistency))
        assert verdict.verdict == "invalid"
        assert verdict.anomalies["missed-own-write"]["forbidden"]


def test_read_committed_allows_a_non_repeatable_read_next_to_own_writes() -> None:
    for name, history in (
        ("list-append", concurrent_history("ax1", "rx ax2 rx12")),
        ("rw-register", concurrent_register_history("wx1", "wy1 rx rx1 wx2 rx2")),
    ):
        assert check(history, make_model(name, consistency="read-committed")).verdict == "valid"
