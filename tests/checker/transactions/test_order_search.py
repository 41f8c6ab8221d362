"""If reads do not reveal the version order, a consistency model holds exactly when some version order satisfies it."""

from __future__ import annotations

from random import Random

import pytest

from splitbrain.checker import Budget, History, Verdict, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.transactions import analyze
from splitbrain.checker.transactions.serial_order_search import SerialOrderSearch
from splitbrain.checker.transactions.version_order_constraints import (
    G2_ITEM,
    G_NONADJACENT,
    PROCESS_SUFFIX,
    REALTIME_SUFFIX,
    OrderConstraints,
    OrderFacts,
)
from splitbrain.checker.transactions.version_order_search import has_valid_version_order
from tests.support.checker import fuzz_transactions as fuzz_orders
from tests.support.checker import transaction_histories as stores
from tests.support.checker.transaction_histories import (
    concurrent_history,
    concurrent_register_history,
    parse_register_mops,
    serial_register_history,
)
from tests.support.sampling import seeds

REGISTERS = "rw-register"
LISTS = "list-append"


def _check_consistency(history: History, consistency: str, name: str = REGISTERS, **options: bool) -> Verdict:
    return check(history, make_model(name, consistency=consistency, **options), require_success=False)


def _single_process_history(*texts: str) -> History:
    return History(
        stores.make_transaction(parse_register_mops(text), 2 * index, 2 * index + 1, process=0)
        for index, text in enumerate(texts)
    )


def test_verdicts_on_random_histories_agree_with_brute_force() -> None:
    """Covers registers and lists under each fully decided model. `fuzz_transactions.py` runs more seeds."""
    failures = []
    for seed in seeds(1_500):
        _, disagreements = fuzz_orders.check_seed(seed)
        if disagreements:
            failures.append((seed, disagreements))
    assert failures == []


def test_read_of_an_overwritten_value_is_explained_for_both_write_orders() -> None:
    """The edges that are certain form no cycle, but each order of the two writes does."""
    verdict = _check_consistency(_single_process_history("wx1", "wx2", "rx1"), "strict-serializable")
    assert verdict.verdict == "invalid"
    assert [op["value"] for op in verdict.core] == [[["w", "x", 1]], [["w", "x", 2]], [["r", "x", None]]]
    first_case, second_case = verdict.explanation.splitlines()[-2:]
    assert first_case == (
        '  - If 1 was written to key "x" before 2: T3 < T2, because T3 did not observe 2, which T2 wrote to key "x"; '
        "however, T2 < T3, because process 0 ran T2 before T3: a contradiction!"
    )
    assert second_case == (
        '  - If 2 was written to key "x" before 1: T2 < T1, because T1 wrote 1 to key "x" after T2 wrote 2; '
        "however, T1 < T2, because process 0 ran T1 before T2: a contradiction!"
    )


_MODELS_BY_STRENGTH = ("read-committed", "consistent-view", "snapshot-isolation", "serializable", "strict-serializable")
# Each case is a history and the number of those models, weakest first, that it satisfies.
CASES = {
    "two reads see two writes in opposite orders": (
        concurrent_register_history("wx1", "wx2", "rx1 wy1", "rx2 wy2", "ry1 rx2", "ry2 rx1"),
        1,
    ),
    "a read between two writes of one transaction pair": (
        concurrent_register_history("wx1 wy1", "wx2 wy2", "rx1 ry2"),
        1,
    ),
    "an old value after a newer one": (serial_register_history("wx1", "wx2", "rx2", "rx1"), 4),
    "a write that is lost between two others": (
        serial_register_history("wx1", "rx1 wx2", "rx1 wx3"),
        1,
    ),
    "write skew over values that were written blindly": (
        concurrent_register_history("wx1", "wy1", "rx1 ry1 wx2", "rx1 ry1 wy2", "rx2 ry2"),
        3,
    ),
    "a long fork": (concurrent_register_history("wx1", "wy1", "rx1 ry", "rx ry1"), 2),
    "blind writes in any order": (
        concurrent_register_history("wx1 wy1", "wx2 wy2", "wx3 wy3", "rx2 ry2"),
        5,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_known_anomalies_rule_out_the_expected_models(case: str) -> None:
    history, valid_count = CASES[case]
    verdicts = [_check_consistency(history, model).verdict for model in _MODELS_BY_STRENGTH]
    assert verdicts == ["valid"] * valid_count + ["invalid"] * (len(_MODELS_BY_STRENGTH) - valid_count)


def test_unread_appends_also_need_a_valid_order() -> None:
    """The edges that are certain form no G-single cycle, but each order of the last two appends does."""
    history = concurrent_history("rz ax1", "ry ax2", "ay1", "az1", "ry1 aw1", "rz1 av1", "rw1 ax3 rz", "rv1 ax4 ry")
    assert _check_consistency(history, "read-committed", LISTS).verdict == "valid"
    assert _check_consistency(history, "consistent-view", LISTS).verdict == "invalid"


def test_read_that_skips_an_earlier_append_of_a_transaction_is_invalid() -> None:
    for model in ("read-committed", "strict-serializable"):
        assert _check_consistency(concurrent_history("ax1 ax2", "rx2"), model, LISTS).verdict == "invalid"


def test_lost_update_depends_on_the_last_read_before_the_append() -> None:
    with_fresh_read = concurrent_history("rx rx1 ax2", "rx ax1", "rx12")
    with_stale_read = concurrent_history("rx ax2", "rx ax1", "rx12")
    assert _check_consistency(with_fresh_read, "cursor-stability", LISTS).verdict == "valid"
    assert _check_consistency(with_stale_read, "cursor-stability", LISTS).verdict == "invalid"


def test_revisions_order_versions() -> None:
    """A revision is the fourth item of a micro-operation. Without revisions, these writes can be in any order."""
    for name, write in ((REGISTERS, "w"), (LISTS, "append")):
        with_revisions = [
            [[write, "x", 1, 7], [write, "y", 1, 7]],
            [[write, "x", 2, 9], [write, "y", 2, 5]],
        ]
        history = History(stores.make_transaction(mops, index, 2 + index) for index, mops in enumerate(with_revisions))
        verdict = _check_consistency(history, "read-uncommitted", name)
        assert (verdict.verdict, set(verdict.anomalies)) == ("invalid", {"G0"})
        without_revisions = [[mop[:3] for mop in mops] for mops in with_revisions]
        history = History(
            stores.make_transaction(mops, index, 2 + index) for index, mops in enumerate(without_revisions)
        )
        assert _check_consistency(history, "strict-serializable", name).verdict == "valid"


@pytest.mark.thorough
def test_large_register_histories_are_decided() -> None:
    """These are too large for the exact search, so the checker must find an order or a small subset without one."""
    rng = Random(1)
    for level, model in (
        ("strict", "strict-serializable"),
        ("stale", "serializable"),
        ("snapshot", "snapshot-isolation"),
    ):
        history = stores.as_registers(stores.simulate_store(rng, level, transactions=1_500, clients=10, keys=8))
        assert _check_consistency(history, model).verdict == "valid"
    verdict = _check_consistency(_with_stale_read(history), "snapshot-isolation", linearizable_keys=True)
    assert verdict.verdict == "invalid"


def test_order_search_that_exhausts_the_budget_gives_unknown() -> None:
    history = stores.as_registers(stores.simulate_store(Random(2), "strict", transactions=400, clients=10))
    outcomes = set()
    for steps in range(1_400, 1_700, 10):
        verdict = check(history, make_model(REGISTERS), Budget(steps=steps))
        outcomes.add(verdict.verdict)
        if "an order that is strict-serializable found none" in verdict.reason:
            outcomes.add("open")
    assert outcomes == {"valid", "unknown", "open"}


def _with_stale_read(history: History) -> History:
    """Appends a read of a value that was overwritten long before."""
    first = next(op for op in history.operations if op.type == "ok" and any(mop[0] == "w" for mop in op.result))
    key, value = next(mop[1:] for mop in first.result if mop[0] == "w")
    return History([*history.operations, stores.make_transaction([["r", key, value]], 1 << 20, (1 << 20) + 1)])


@pytest.mark.parametrize("completion", ["fail", "info"])
def test_revision_in_the_read_of_an_uncommitted_transaction_is_ignored(completion: str) -> None:
    events = [
        {"process": 0, "type": kind, "f": "txn", "value": [["r", "x", None, 3]]} for kind in ("invoke", completion)
    ]
    assert _check_consistency(History.from_events(events), "serializable", REGISTERS).verdict == "valid"


def _blind_write_history(seed: int, count: int, level: str = "strict", clients: int = 30, keys: int = 8) -> History:
    return stores.as_registers(stores.simulate_store(Random(seed), level, count, clients, keys, 4, info_rate=0.03))


def _collect_facts(history: History) -> OrderFacts:
    analysis = analyze.infer_dependencies_and_find_cycles(history, BudgetMeter(Budget()), of_lists=False)
    assert analysis.findings.build_order_facts
    return analysis.findings.build_order_facts()


@pytest.mark.parametrize(
    "level,model,keys",
    [("strict", "strict-serializable", 8), ("stale", "serializable", 8), ("stale", "serializable", 100)],
)
def test_blind_writes_of_many_clients_are_ordered_in_linear_steps(level: str, model: str, keys: int) -> None:
    history = _blind_write_history(1, 6_000, level, keys=keys)
    verdict = check(history, make_model(REGISTERS, consistency=model), Budget(steps=6 * len(history), seconds=None))
    assert verdict.verdict == "valid"


def test_violation_in_every_write_order_is_found_in_a_long_history() -> None:
    ending = [
        stores.make_transaction(parse_register_mops(text), (1 << 20) + index, (1 << 21) + index, process=1_000 + index)
        for index, text in enumerate(["wx1", "wx2", "rx1 wy1", "rx2 wy2", "ry1 rx2", "ry2 rx1"])
    ]
    verdict = _check_consistency(History([*_blind_write_history(1, 6_000), *ending]), "strict-serializable")
    assert (verdict.verdict, len(verdict.core)) == ("invalid", len(ending))


@pytest.mark.parametrize("cycle_kind", [G2_ITEM, G_NONADJACENT])
@pytest.mark.parametrize("suffix", ["", PROCESS_SUFFIX, REALTIME_SUFFIX])
def test_serial_order_search_finds_a_legal_order_or_a_proof(cycle_kind: str, suffix: str) -> None:
    meter = BudgetMeter(Budget(seconds=None))
    outcomes = set()
    for seed in seeds(600):
        level = ("strict", "stale", "snapshot", "committed")[seed % 4]
        facts = _collect_facts(_blind_write_history(seed, 40, level, clients=3 + seed % 11, keys=2 + seed % 7))
        constraints = OrderConstraints(facts, cycle_kind, suffix)
        search = SerialOrderSearch(constraints, meter)
        suspects = constraints.transactions_of(search.run())
        outcomes.add(bool(suspects))
        if suspects:
            assert not has_valid_version_order(OrderConstraints(facts.restrict_to(suspects), cycle_kind, suffix), meter)
            continue
        position = {node: index for index, node in enumerate(search.order)}
        assert len(position) == constraints.node_count
        assert all(position[source] < position[target] for source, target in constraints.edges)
        for writers, readers_by_writer in zip(constraints.writers, constraints.readers, strict=True):
            for writer, readers in readers_by_writer.items():
                for reader in readers:
                    earlier = [other for other in writers if position[other] < position[reader]]
                    assert max(earlier, key=position.__getitem__) == writer
    assert outcomes == {False, True}
