"""Each kind of anomaly, planted into a serial execution, is named, and nothing else is."""

from __future__ import annotations

from random import Random

import pytest
import stores
from stores import concurrent_history, parse_register_mops, serial_history

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.checker.history import Op

# What is planted uses keys x, y, z; kinds are those that Elle names.
APPENDS = {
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
ALSO = {
    # What an anomaly brings with it of itself.
    "G1b": {"G-single"},  # the reader comes before the second append, and after the first one
    "internal": set(),
    "dirty-update": {"G1a"},
    "lost-update": {"G2-item"},
    "G0": {"G-single"},
    "future-read": set(),
}


def kinds(history: History, **options: str) -> set[str]:
    return set(check(history, make_model("list-append", **options)).anomalies)


@pytest.mark.parametrize("kind", APPENDS)
def test_each_kind_is_named_and_nothing_else(kind: str) -> None:
    assert kinds(APPENDS[kind]) - ALSO.get(kind, set()) == {kind}


@pytest.mark.parametrize("kind", APPENDS)
@pytest.mark.parametrize("seed", range(3))
def test_each_kind_is_found_among_others_that_are_right(kind: str, seed: int) -> None:
    """The planted transactions run in the middle of a strictly serializable history of other keys."""
    around = stores.simulate_store(Random(seed), "strict", transactions=60, clients=5)
    middle = max(op.returned or 0 for op in around.operations) // 2
    planted = APPENDS[kind]
    width = 2 * len(planted)
    moved = [_moved(op, middle, width) for op in around.operations]
    inside = [_shifted(op, middle + 1) for op in planted.operations]
    assert kinds(History([*moved, *inside])) == kinds(planted)


def _moved(op: Op, middle: int, width: int) -> Op:
    """Places after the middle make room."""
    places = [place if place is None or place <= middle else place + width for place in (op.invoked, op.returned)]
    assert places[0] is not None
    return stores.make_transaction(op.result or op.value, places[0], places[1], op.type, int(op.process))


def _shifted(op: Op, by: int) -> Op:
    answered = op.result if op.result is not None else op.value
    returned = None if op.returned is None else op.returned + by
    return stores.make_transaction(answered, op.invoked + by, returned, op.type, 5_000 + op.invoked)


def test_an_append_that_stands_before_an_earlier_one_of_its_transaction_is_a_cycle_of_writes() -> None:
    assert kinds(concurrent_history("ax1 ax2", "rx21")) == {"G0", "G1b"}


def test_a_process_that_goes_back_in_time_is_a_cycle_of_its_process() -> None:
    """T1 < T2 by process, and T2 did not see what T1 saw: the same at two processes would only break real time."""
    one = History(
        [
            stores.make_transaction(stores.parse_list_mops("ax1"), 0, 1, process=0),
            stores.make_transaction(stores.parse_list_mops("rx1"), 2, 3, process=1),
            stores.make_transaction(stores.parse_list_mops("rx"), 4, 5, process=1),
        ]
    )
    assert kinds(one) == {"G-single-process"}
    two = History([stores.make_transaction(op.result, op.invoked, op.returned) for op in one.operations])
    assert kinds(two) == {"G-single-realtime"}


def test_what_an_unanswered_transaction_appended_is_committed_once_it_was_read() -> None:
    assert kinds(concurrent_history("?ax1 ay1", "rx1 ry")) == {"G-single"}
    assert kinds(concurrent_history("?ax1 ay1", "rx ry")) == set()


def test_kinds_of_real_time_are_found_beside_write_skew() -> None:
    """Write skew closes cycles that strong snapshot isolation allows; the stale read elsewhere it does not."""
    skew = concurrent_history("rx ay1", "ry ax1")
    stale = [_shifted(op, 10) for op in serial_history("az1", "rz").operations]
    both = History([*skew.operations, *stale])
    assert kinds(both) == {"G2-item", "G-single-realtime"}
    verdict = check(both, make_model("list-append", consistency="strong-snapshot-isolation"))
    assert verdict.verdict == "invalid"
    assert check(skew, make_model("list-append", consistency="strong-snapshot-isolation")).verdict == "valid"


def test_a_value_appended_twice_makes_the_verdict_unknown_and_names_it() -> None:
    verdict = check(concurrent_history("ax1", "ax1", "rx1"), make_model("list-append"))
    assert verdict.verdict == "unknown"
    assert '1 was appended to key "x" twice' in verdict.reason
    tried_again = check(serial_history("!ax1", "ax1", "rx1"), make_model("list-append"))
    assert tried_again.verdict == "valid"


REGISTERS = {
    "internal": concurrent_history("wx1 rx2", "wx2", read=parse_register_mops),
    "G1a": serial_history("!wx1", "rx1", read=parse_register_mops),
    "G1b": concurrent_history("wx1 wx2", "rx1", read=parse_register_mops),
    "lost-update": concurrent_history("rx wx1", "rx wx2", read=parse_register_mops),
    "garbage-read": concurrent_history("rx7", read=parse_register_mops),
    "future-read": concurrent_history("rx1 wx1", read=parse_register_mops),
    "G1c": concurrent_history("wx1 ry1", "wy1 rx1", read=parse_register_mops),
    "G-single": concurrent_history("wx1 wy1", "rx1 ry", read=parse_register_mops),
    "G2-item": concurrent_history("rx wy1", "ry wx1", read=parse_register_mops),
    "G-single-realtime": serial_history("wx1", "rx", read=parse_register_mops),
}


@pytest.mark.parametrize("kind", REGISTERS)
def test_each_kind_of_registers_is_named(kind: str) -> None:
    also = {"G1b": {"G-single"}, "lost-update": {"G2-item"}, "internal": set()}
    verdict = check(REGISTERS[kind], make_model("rw-register"))
    assert set(verdict.anomalies) - also.get(kind, set()) == {kind}
    assert verdict.verdict == "invalid"


def test_linearizable_keys_order_what_a_weak_model_leaves_open() -> None:
    for name, history in (
        ("rw-register", serial_history("wx1", "wx2", "rx1", read=parse_register_mops)),
        ("rw-register", serial_history("wx1", "rx", read=parse_register_mops)),
        ("list-append", serial_history("ax1", "ax2", "rx21")),
        ("list-append", serial_history("ax1", "rx")),
    ):
        assert check(history, make_model(name, consistency="serializable")).verdict == "valid"
        verdict = check(history, make_model(name, consistency="serializable", linearizable_keys=True))
        assert verdict.verdict == "invalid"
        assert "cyclic-versions" in verdict.anomalies


def test_what_was_proved_before_the_budget_ended_stays_proved() -> None:
    """Unknown never hides an invalid: a read inside a transaction is found wrong before there is a graph."""
    right = stores.simulate_store(Random(1), "strict", 400)
    wrong = History(
        [*right.operations, stores.make_transaction(stores.parse_list_mops("az1 rz1 rz"), 100_000, 100_001)]
    )
    words = set()
    for steps in range(1_200, 1_320, 10):
        one, other = (check(each, make_model("list-append"), Budget(steps=steps)) for each in (right, wrong))
        words.add((one.verdict, other.verdict))
        assert other.anomalies.keys() <= {"internal"}
    assert ("unknown", "invalid") in words
    assert words <= {("unknown", "unknown"), ("unknown", "invalid"), ("valid", "invalid")}


def test_a_budget_that_ends_leaves_the_verdict_unknown_with_its_reason() -> None:
    history = stores.simulate_store(Random(1), "strict", 200)
    for budget in (Budget(steps=10), Budget(bytes=1_000)):
        verdict = check(history, make_model("list-append"), budget)
        assert verdict.verdict == "unknown"
        assert verdict.reason.startswith(("the budget of 10 steps", "the search would hold more than the 1,000 bytes"))


def test_a_value_that_was_written_again_after_its_transaction_failed_may_be_read() -> None:
    """A client that tries again writes the same value: whoever reads it has read the one that was committed."""
    verdict = check(serial_history("!wx1", "wx1", "rx1", read=parse_register_mops), make_model("rw-register"))
    assert (verdict.verdict, verdict.anomalies) == ("valid", {})


@pytest.mark.parametrize(
    "told, rule, said",
    [
        (serial_history("ax1", "ax2", "rx1", "rx12"), "G-single-realtime", "G-single-realtime (1, a stale read)"),
        (serial_history("ax1", "ax2", "rx1", "rx1"), "lost-write", 'appended 2 to key "x", which was acknowledged'),
        (serial_history("ax1", "ax2", "rx1", "rx12", "ax3", "ax4", "rx124", "rx124"), "lost-write", 'appended 3 to key "x"'),
        (serial_history("ax1", "ax2", "rx1", "rx12", "ay1", "ry17"), "garbage-read", "nobody appended 7"),
    ],
)  # fmt: skip
def test_the_worst_anomaly_comes_first_and_a_stale_read_is_called_one(told: History, rule: str, said: str) -> None:
    verdict = check(told, make_model("list-append"))
    assert (verdict.rule, next(iter(verdict.anomalies))) == (rule, rule)
    assert said in verdict.explanation
    # The operations that are drawn are those of this anomaly.
    if "cycle" not in verdict.anomalies[rule]:
        assert str(verdict.core[0]["process"]) in verdict.anomalies[rule]["examples"][0]


def test_a_register_that_a_transaction_wrote_for_good_may_be_lost_where_real_time_counts() -> None:
    lost = serial_history("wx1", "wx2", "rx1", "rx1", read=parse_register_mops)
    assert check(lost, make_model("rw-register")).rule == "lost-write"
    assert "lost-write" not in check(lost, make_model("rw-register", consistency="serializable")).anomalies
