"""Tests the model `ordered`: correct stores pass, and each broken one gets its own signature."""

import json

import pytest

from benchmarks.ordered_histories import WITH_REVISIONS, Simulation
from splitbrain.checker import History, HistoryError, check, make_model
from splitbrain.checker.models.catalog import infer_model_name
from splitbrain.checker.ordered import linearization
from splitbrain.checker.ordered.model import Ordered
from splitbrain.checker.ordered.order_search import OrderSearch
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees
from tests.support.checker import ordered_stores as stores
from tests.support.checker.ordered_operations import build_history, get, list_signatures, put
from tests.support.sampling import seeds, tiered_params

BY_KEY, ATOMIC = OrderedGuarantees(), OrderedGuarantees(scans_are_atomic=True)


def simulate(store, guarantees, seed=1, operations=1500, clients=4, skipped=(), **options):
    simulation = Simulation(seed, guarantees, store=store(), skipped=("value:large", *skipped), **options)
    return History.from_events(simulation.iter_events(operations, clients))


@pytest.mark.sampled(every=4)
@pytest.mark.randomized
@pytest.mark.parametrize(
    "store, guarantees",
    [
        *((store, each) for store in (stores.MemoryStore, stores.Terse) for each in (WITH_REVISIONS, ATOMIC, BY_KEY)),
        (stores.MemoryStore, OrderedGuarantees(has_revisions=True)),
        (stores.CountsVersionsByKey, ATOMIC),
        (stores.LagsInScans, OrderedGuarantees(scans_are_fresh=False)),
        (stores.LagsInScans, WITH_REVISIONS._replace(scans_are_fresh=False)),
        (stores.ShufflesPages, OrderedGuarantees(scans_are_sorted=False)),
        (stores.RepeatsKeys, OrderedGuarantees(scans_are_distinct=False)),
    ],
)
def test_store_that_keeps_its_guarantees_passes(store, guarantees):
    for seed in seeds(15):
        timeouts, clients = (0, 0.02, 0.3)[seed % 3], (3, 30)[seed % 2]
        history = simulate(store, guarantees, seed, 400, clients, timeout_probability=timeouts)
        assert list_signatures(history) == set(), seed


@pytest.mark.sampled(every=3)
@pytest.mark.randomized
@pytest.mark.parametrize(
    "guarantees", tiered_params([WITH_REVISIONS, BY_KEY], gate=[BY_KEY]), ids=["revisions", "by key"]
)
@pytest.mark.parametrize(
    "store, skipped, signature",
    [
        (stores.CreatesTwice, (), "condition-ignored/put:if-absent"),
        (stores.MatchesMissingKeys, ("delete:if-version",), "missing-key-matched/put:if-version"),
        (stores.RefusesRightVersions, ("delete:if-version",), "wrong-refusal/put:if-version"),
        (stores.SkipsKeysBetweenPages, ("scan:after",), "key-omitted/scan:paged"),
        (stores.IncludesEnd, ("scan:prefix",), "key-out-of-range/scan:range"),
        (stores.IgnoresLimits, (), "limit-exceeded/scan:limit"),
        (stores.ShufflesPages, (), "keys-unsorted/scan"),
        (stores.RepeatsKeys, (), "key-repeated/scan"),
        (stores.ListsWrongVersions, ("scan:keys-only",), "wrong-version/scan"),
    ],
)
def test_bug_has_one_signature(store, skipped, signature, guarantees):
    """The history has to be so long that the bug also shows in a request without other options."""
    history = simulate(store, guarantees, operations=4000, skipped=("transaction", *skipped), timeout_probability=0)
    assert list_signatures(history) == {signature}


@pytest.mark.randomized
@pytest.mark.parametrize(
    "store, guarantees, signature",
    [
        (stores.AppliesHalfOfCompactedTransactions, WITH_REVISIONS, "refused-update-happened/transaction:old"),
        (stores.HidesOwnWrites, BY_KEY, "own-write-missed/transaction"),
        (stores.IgnoresOldRevisions, WITH_REVISIONS, "wrong-entry/get:old"),
        (stores.ReusesRevisions, WITH_REVISIONS, "revision-reused"),
        (stores.CountsPagesOnly, WITH_REVISIONS, "wrong-count/scan:limit"),
        (stores.CountsPagesOnly, ATOMIC, "wrong-count/scan:limit"),
        (stores.TruncatesValues, BY_KEY, "value-from-nowhere/get"),
        (stores.LosesWrites, BY_KEY, "lost-update"),
        (stores.LagsInGets, WITH_REVISIONS, "stale-read"),
        (stores.LagsInScans, WITH_REVISIONS, "key-omitted/scan"),
    ],
)
def test_bug_is_found(store, guarantees, signature):
    assert any(signature in list_signatures(simulate(store, guarantees, seed, 300)) for seed in range(30))


def test_one_bug_does_not_hide_another():
    class Store(stores.CreatesTwice, stores.MatchesMissingKeys, stores.SkipsKeysBetweenPages):
        pass

    rules = {signature.partition("/")[0] for signature in list_signatures(simulate(Store, BY_KEY))}
    assert rules >= {"condition-ignored", "missing-key-matched", "key-omitted"}


def test_turning_off_a_kind_avoids_its_bug():
    assert list_signatures(simulate(stores.MatchesMissingKeys, BY_KEY, skipped=["key:missing"])) == set()


@pytest.mark.parametrize("is_atomic, expected", [(False, set()), (True, {"not-atomic/scan"})])
def test_only_an_atomic_scan_has_to_be_a_snapshot(is_atomic, expected):
    scan = 0, 9, "scan", {}, {"entries": [["b", 2, None]], "atomic": is_atomic}
    assert list_signatures(build_history(scan, put(1, "a", 1), put(3, "b", 2))) == expected


@pytest.mark.parametrize("revision, expected", [(5, {"key-omitted/get"}), (6, set()), (1000, set())])
def test_unknown_update_needs_a_gap(revision, expected):
    unknown = 2, 3, "delete", {"key": "a"}, None
    history = build_history(put(0, "a", 1, revision=5), unknown, get(4, "a", None, revision=revision))
    assert list_signatures(history) == expected


def test_unknown_transaction_that_was_seen_has_to_be_complete():
    unknown = 2, 3, "transaction", {"then": [{"f": "put", "key": key, "value": 1} for key in "ab"]}, None
    reads = get(4, "a", 1, version=7, revision=9), get(6, "b", None, revision=9)
    assert list_signatures(build_history(put(0, "c", 1, revision=2), unknown, *reads)) == {"key-omitted/get"}


@pytest.mark.parametrize(
    "reads, rule, is_allowed_to_lag",
    [
        ([get(4, "a", None), get(100, "a", 1)], "stale-read", True),
        ([get(100, "a", None)], "lost-update", False),
        ([get(100, "b", 2, "n2"), get(102, "a", None, "n2"), get(104, "a", 1)], "updates-diverged", False),
    ],
)
def test_wrong_get_has_a_fate(reads, rule, is_allowed_to_lag):
    history = build_history(put(0, "a", 1), put(2, "b", 2), *reads)
    verdict = check(history, make_model("ordered"))
    assert (verdict.rule, verdict.fate.key) == (rule, "r/")
    assert "r/a" in verdict.fate.headline
    assert list_signatures(history, Ordered(allows_stale_reads=True)) == (set() if is_allowed_to_lag else {rule})


def test_search_that_reaches_its_limit_is_undecided(monkeypatch):
    monkeypatch.setattr(linearization, "MAX_SEARCH_STEPS", 1)
    puts = [(index, 50 + index, "put", {"key": "a", "value": index}, {}) for index in range(20)]
    assert check(build_history(*puts, get(90, "a", None)), make_model("ordered")).verdict == "unknown"


@pytest.mark.thorough
def test_counts_do_not_multiply_the_orders_of_different_keys(monkeypatch):
    monkeypatch.setattr(linearization, "MAX_SEARCH_STEPS", 1)
    events = Simulation(1, BY_KEY, skipped=("value", "transaction")).iter_events(12_500, 10)
    assert check(History.from_events(events), make_model("ordered")).verdict == "valid"


def test_file_needs_no_options(tmp_path):
    events = list(Simulation(store=stores.LagsInGets()).iter_events(150))
    path = tmp_path / "history.jsonl"
    path.write_text("\n".join(map(json.dumps, events)))
    history = History.open(path)
    assert infer_model_name(history) == "ordered"
    assert list_signatures(history) == list_signatures(History.from_events(events)) != set()


@pytest.mark.parametrize(
    "f, request_, response, message",
    [
        ("get", None, {}, "Expected `object`"),
        ("get", {}, {}, "`key` belongs"),
        ("get", {"key": "a"}, {"entrys": []}, "unknown field `entrys`"),
        ("put", {"key": "a", "value": 1, "if": {}}, {}, "needs one of"),
        ("transaction", {"then": [{"f": "get", "key": "a"}]}, {}, "one response for each step"),
    ],
)
def test_malformed_operation_is_rejected(f, request_, response, message):
    with pytest.raises(HistoryError, match=message):
        check(build_history((0, 1, f, request_, response)), make_model("ordered"))


@pytest.mark.parametrize("later, rule", [([], "unacknowledged-update-vanished"), ([put(60, "a", 3)], "stale-or-lost")])
def test_get_that_lacks_a_listed_entry_is_the_wrong_response(later, rule):
    puts = [(value, 5 + value, "put", {"key": "a", "value": value}, None) for value in (1, 2)]
    scan = 10, 11, "scan", {}, {"entries": [["a", None, "e"]]}
    verdict = check(build_history(*puts, scan, get(50, "a", None), *later), make_model("ordered"))
    assert (verdict.rule, verdict.first_impossible["invoke_index"]) == (rule, 50)
    assert 10 in [op["invoke_index"] for op in verdict.core]


@pytest.mark.parametrize(
    "operations, value, is_disputed",
    [
        ([(2, 3, "delete", {"key": "a"}, None), (4, 5, "scan", {}, {})], 1, True),
        ([(2, 3, "put", {"key": "a", "value": 2, "if": {"exists": False}}, None)], 2, False),
    ],
)
def test_proof_includes_the_later_response_that_it_needs(operations, value, is_disputed):
    verdict = check(build_history(put(0, "a", 1), *operations, get(50, "a", value)), make_model("ordered"))
    assert verdict.core[-1]["invoke_index"] == 50
    assert ("or a later response is wrong" in verdict.explanation) == is_disputed


def test_unsorted_listing_has_one_signature_whatever_selects_its_keys():
    response = {"entries": [["c", 2, None], ["b", 1, None]]}
    scans = (4, 5, "scan", {"after": "a"}, response), (6, 7, "scan", {"limit": 5}, response)
    assert list_signatures(build_history(put(0, "b", 1), put(2, "c", 2), *scans)) == {"keys-unsorted/scan"}


@pytest.mark.randomized
@pytest.mark.parametrize("has_lenient_search", [True, False])
def test_wrong_get_is_blamed_after_many_timeouts(monkeypatch, has_lenient_search):
    monkeypatch.setattr(linearization, "MAX_SEARCH_STEPS", 1)
    if not has_lenient_search:
        monkeypatch.setattr(linearization._Race, "_lenient_search", None)
    calls = [("put", {"key": "a", "value": 0}, {})]
    for number in range(1, 20):
        # Without the lenient search, only the guards keep the round easy.
        guard = {"key": "b" if has_lenient_search else "a", "exists": False}
        then, otherwise = ([{"f": "put", "key": "a", "value": value}] for value in (number, -number))
        otherwise = otherwise if has_lenient_search or number == 1 else []
        calls.append(("transaction", {"guards": [guard], "then": then, "else": otherwise}, None))
    calls.append(("get", {"key": "a"}, {"entries": []}))
    events = [
        {"process": process, "type": type_, "f": f, "key": "r/", "value": value}
        for process, (f, request, response) in enumerate(calls)
        for type_, value in (("invoke", request), ("info" if response is None else "ok", response))
    ]
    verdict = check(History.from_events(events), Ordered())
    assert (verdict.verdict, verdict.rule, verdict.first_impossible["f"]) == ("invalid", "stale-or-lost", "get")


@pytest.mark.parametrize("guarantees", [ATOMIC, BY_KEY])
def test_lenient_search_refutes_no_correct_round(monkeypatch, guarantees):
    def run_lenient_search(race, steps):
        return OrderSearch(race._accesses, race._initial, repeats_unknown=True).run(steps)

    monkeypatch.setattr(linearization._Race, "run", run_lenient_search)
    for seed in seeds(30):
        history = simulate(stores.MemoryStore, guarantees, seed, 400, timeout_probability=0.3)
        assert check(history, Ordered()).verdict != "invalid"
