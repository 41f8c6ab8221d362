"""Where reads do not show in which order values were written, a model holds exactly if some order fits."""

from __future__ import annotations

from random import Random

import fuzz_orders
import pytest
import stores
from share import seeds
from stores import concurrent_history, parse_register_mops, serial_history

from splitbrain.checker import Budget, History, Verdict, check, make_model

REGISTERS, LISTS = "rw-register", "list-append"


def _ask(history: History, consistency: str, name: str = REGISTERS, **options: bool) -> Verdict:
    return check(history, make_model(name, consistency=consistency, **options))


def _of_one_process(*texts: str) -> History:
    return History(
        stores.make_transaction(parse_register_mops(text), 2 * place, 2 * place + 1, process=0)
        for place, text in enumerate(texts)
    )


def test_random_histories_are_judged_as_brute_force_judges_them() -> None:
    """Registers and lists, for each consistency model that is decided; many more by `fuzz_orders.py`."""
    wrong = [(seed, found) for seed in seeds(1_500) if (found := fuzz_orders.disagreements(seed)[1])]
    assert wrong == []


def test_a_client_that_reads_what_it_had_written_over_is_told_with_both_orders() -> None:
    """No cycle of certain edges shows it: each order of the two writes closes one."""
    verdict = _ask(_of_one_process("wx1", "wx2", "rx1"), "strict-serializable")
    assert verdict.verdict == "invalid"
    assert [op["value"] for op in verdict.core] == [[["w", "x", 1]], [["w", "x", 2]], [["r", "x", None]]]
    one, other = verdict.explanation.splitlines()[-2:]
    assert one == (
        '  - If 1 was written to key "x" before 2: T3 < T2, because T3 did not observe 2, which T2 wrote to key "x"; '
        "however, T2 < T3, because process 0 ran T2 before T3: a contradiction!"
    )
    assert other == (
        '  - If 2 was written to key "x" before 1: T2 < T1, because T1 wrote 1 to key "x" after T2 wrote 2; '
        "however, T1 < T2, because process 0 ran T1 before T2: a contradiction!"
    )


# For each history the strongest models that it has, among those below.
_STRENGTHS = ("read-committed", "consistent-view", "snapshot-isolation", "serializable", "strict-serializable")
CASES = {
    "two reads see two writes in opposite orders": (
        concurrent_history("wx1", "wx2", "rx1 wy1", "rx2 wy2", "ry1 rx2", "ry2 rx1", read=parse_register_mops),
        1,
    ),
    "a read between two writes of one transaction pair": (
        concurrent_history("wx1 wy1", "wx2 wy2", "rx1 ry2", read=parse_register_mops),
        1,
    ),
    "an old value after a newer one": (serial_history("wx1", "wx2", "rx2", "rx1", read=parse_register_mops), 4),
    "a write that is lost between two others": (
        serial_history("wx1", "rx1 wx2", "rx1 wx3", read=parse_register_mops),
        1,
    ),
    "write skew over values that were written blindly": (
        concurrent_history("wx1", "wy1", "rx1 ry1 wx2", "rx1 ry1 wy2", "rx2 ry2", read=parse_register_mops),
        3,
    ),
    "a long fork": (concurrent_history("wx1", "wy1", "rx1 ry", "rx ry1", read=parse_register_mops), 2),
    "blind writes in any order": (
        concurrent_history("wx1 wy1", "wx2 wy2", "wx3 wy3", "rx2 ry2", read=parse_register_mops),
        5,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_published_anomalies_rule_out_what_they_should(case: str) -> None:
    history, kept = CASES[case]
    verdicts = [_ask(history, model).verdict for model in _STRENGTHS]
    assert verdicts == ["valid"] * kept + ["invalid"] * (len(_STRENGTHS) - kept)


def test_appends_that_nobody_read_need_an_order_as_well() -> None:
    """Each order of the last two appends closes a cycle with a single rw, although no certain edges do."""
    history = concurrent_history("rz ax1", "ry ax2", "ay1", "az1", "ry1 aw1", "rz1 av1", "rw1 ax3 rz", "rv1 ax4 ry")
    assert _ask(history, "read-committed", LISTS).verdict == "valid"
    assert _ask(history, "consistent-view", LISTS).verdict == "invalid"


def test_a_transaction_appends_in_its_order_even_if_half_of_it_was_read() -> None:
    for asked in ("read-committed", "strict-serializable"):
        assert _ask(concurrent_history("ax1 ax2", "rx2"), asked, LISTS).verdict == "invalid"


def test_an_update_is_lost_only_if_the_last_read_before_it_missed_another_one() -> None:
    again, once = concurrent_history("rx rx1 ax2", "rx ax1", "rx12"), concurrent_history("rx ax2", "rx ax1", "rx12")
    assert _ask(again, "cursor-stability", LISTS).verdict == "valid"
    assert _ask(once, "cursor-stability", LISTS).verdict == "invalid"


def test_revisions_order_versions() -> None:
    """As the fourth item of a read or write; the same values without them are in any order."""
    for name, write in ((REGISTERS, "w"), (LISTS, "append")):
        told = [
            [[write, "x", 1, 7], [write, "y", 1, 7]],
            [[write, "x", 2, 9], [write, "y", 2, 5]],
        ]
        history = History(stores.make_transaction(steps, place, 2 + place) for place, steps in enumerate(told))
        verdict = _ask(history, "read-uncommitted", name)
        assert (verdict.verdict, set(verdict.anomalies)) == ("invalid", {"G0"})
        plain = [[step[:3] for step in steps] for steps in told]
        without = History(stores.make_transaction(steps, place, 2 + place) for place, steps in enumerate(plain))
        assert _ask(without, "strict-serializable", name).verdict == "valid"


def test_large_histories_of_registers_are_decided() -> None:
    """No transaction of these may be tried with all others: an order is found, or a few that have none."""
    random = Random(1)
    for level, kept in (
        ("strict", "strict-serializable"),
        ("stale", "serializable"),
        ("snapshot", "snapshot-isolation"),
    ):
        history = stores.as_registers(stores.simulate_store(random, level, transactions=1_500, clients=10, keys=8))
        assert _ask(history, kept).verdict == "valid"
    verdict = _ask(_with_stale_read(history), "snapshot-isolation", linearizable_keys=True)
    assert verdict.verdict == "invalid"


def test_what_is_open_when_the_budget_ends_is_unknown_and_says_so() -> None:
    history = stores.as_registers(stores.simulate_store(Random(2), "strict", transactions=400, clients=10))
    words = set()
    for steps in range(1_400, 1_900, 50):
        verdict = check(history, make_model(REGISTERS), Budget(steps=steps))
        words.add(verdict.verdict)
        if "an order that is strict-serializable found none" in verdict.reason:
            words.add("open")
    assert words == {"valid", "unknown", "open"}


def _with_stale_read(history: History) -> History:
    """Ends with a read of a value that was written over long ago."""
    first = next(op for op in history.operations if op.type == "ok" and any(step[0] == "w" for step in op.result))
    key, value = next(step[1:] for step in first.result if step[0] == "w")
    return History([*history.operations, stores.make_transaction([["r", key, value]], 1 << 20, (1 << 20) + 1)])
