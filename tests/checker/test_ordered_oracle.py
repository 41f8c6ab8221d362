"""Compares the model `ordered` with a naive oracle, on whole histories."""

from collections import Counter

import pytest

from splitbrain.checker import Budget, History, check
from splitbrain.checker.ordered.model import Ordered
from tests.support.checker import ordered_oracle
from tests.support.checker.small_ordered_histories import SmallHistory
from tests.support.sampling import REPETITION

BATCH_SIZE = 10_000


def check_events(events, consistency):
    model = Ordered(allows_stale_reads=consistency == "stale reads", read_after_write=consistency == "read-after-write")
    history = History.from_events({**event, "i": index} for index, event in enumerate(events))
    return check(history, model, Budget(seconds=None), require_success=False)


def compare_with_oracle(seed):
    history = SmallHistory(seed)
    is_damaged = history.chance(0.66)
    if is_damaged:
        history.damage()
    events, consistency = history.events, history.consistency
    is_valid = ordered_oracle.is_valid(events, consistency)
    assert is_valid or is_damaged, f"seed {seed}: the oracle accuses a correct store"
    verdict = check_events(events, consistency)
    assert verdict.verdict == ("valid" if is_valid else "invalid"), f"seed {seed}: {verdict.verdict} {verdict.reason}"
    if not is_valid:
        processes = {op["process"] for op in verdict.core}
        core = [event for event in events if event["process"] in processes]
        assert not ordered_oracle.is_valid(core, consistency), f"seed {seed}: the counterexample is valid"
        assert check_events(core, consistency).verdict == "invalid", f"seed {seed}: the counterexample passes"
    return verdict.verdict


@pytest.mark.randomized
@pytest.mark.parametrize(
    "seeds",
    [
        range(500),
        pytest.param(range(500, 2_500), marks=pytest.mark.thorough),
        *(pytest.param(range(start, start + BATCH_SIZE), marks=REPETITION) for start in range(0, 100_000, BATCH_SIZE)),
    ],
    ids=lambda seeds: f"{seeds.start}-{seeds.stop}",
)
def test_checker_agrees_with_the_oracle(seeds):
    verdicts = Counter(map(compare_with_oracle, seeds))
    assert 0.25 < verdicts["invalid"] / len(seeds) < 0.42, verdicts


def test_delete_without_a_count_is_no_read_even_if_its_range_is_empty():
    compare_with_oracle(17488)
