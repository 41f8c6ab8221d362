"""Compares `QuotaSearch` with `OrderSearch`, which the oracle judges. Small rounds alone would never reach it."""

from collections import Counter
from random import Random

import pytest

from benchmarks.ordered_histories import Simulation
from splitbrain.checker import History
from splitbrain.checker.ordered.accesses import RoundAccesses
from splitbrain.checker.ordered.anomalies import Anomalies
from splitbrain.checker.ordered.calls import decode_calls, split_into_rounds
from splitbrain.checker.ordered.order_search import OrderSearch
from splitbrain.checker.ordered.quota_search import QuotaSearch
from splitbrain.checker.ordered.real_time import list_linked_accesses
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees
from tests.support.checker.ordered_operations import build_history, list_signatures, put
from tests.support.checker.small_ordered_histories import SmallHistory
from tests.support.sampling import seeds


def iter_rounds_with_quotas(history):
    for rows in split_into_rounds(history).values():
        round_ = RoundAccesses(decode_calls(history, rows), Anomalies(()))
        accesses, _ = list_linked_accesses(round_)
        if not round_.has_revisions and any(access.quota for access in accesses):
            yield accesses, round_.states.initial


def compare_searches(accesses, initial, seed):
    expected = OrderSearch(accesses, initial).run(5000)
    search, verdict = QuotaSearch(accesses, initial), "unknown"
    while verdict == "unknown":
        verdict = search.run(7)
    assert expected in {verdict, "unknown"}, f"seed {seed}"
    assert search.run(7) == verdict
    return expected


def test_searches_agree_on_damaged_histories():
    verdicts = Counter()
    for seed in seeds(5000):
        history = SmallHistory(seed)
        history.damage()
        rounds = iter_rounds_with_quotas(History.from_events(history.events))
        verdicts.update(compare_searches(*each, seed) for each in rounds)
    assert min(verdicts["valid"], verdicts["invalid"]) > 20, verdicts


@pytest.mark.thorough
def test_searches_agree_while_quotas_rise_until_they_cannot_be_met():
    verdicts = Counter()
    for seed in seeds(20):
        random = Random(seed)
        guarantees = OrderedGuarantees(scans_are_fresh=seed % 4 > 0)
        events = Simulation(seed, guarantees, skipped=("value", "transaction")).iter_events(400, 6)
        for accesses, initial in iter_rounds_with_quotas(History.from_events(events)):
            loose = [each for each in accesses if each.quota and each.quota.least < len(each.quota.masks)]
            for access in random.sample(loose, len(loose)):
                quota = access.quota
                access.quota = quota._replace(least=quota.least + 1)
                verdict = compare_searches(accesses, initial, seed)
                verdicts[verdict] += 1
                if verdict != "valid":
                    access.quota = quota
    assert min(verdicts["valid"], verdicts["invalid"]) > 10, verdicts


def test_searches_agree_on_a_previous_entry_outside_the_deleted_range():
    delete = 4, 5, "delete-range", {"prefix": "a", "previous": True}, {"entries": [["a", 1, None], ["b", 2, None]]}
    history = build_history(put(0, "a", 1), put(2, "b", 2), delete)
    assert [compare_searches(*each, 0) for each in iter_rounds_with_quotas(history)] == ["valid"]
    assert list_signatures(history) == {"key-out-of-range/delete-range:previous"}
