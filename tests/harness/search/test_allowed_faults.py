"""Tests that a search's coverage counts each distinct fault once, and lists the unused opt-in kinds."""

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.search.fault_coverage import FaultKindSummary, summarize_fault_coverage
from splitbrain.harness.search.history import FaultKindStats, SearchHistory, SearchRunRecord, SearchTotals

UNSYNCED_NAMES, STOPPED_CLOCK = "power:unsynced-names", "compound:stopped-clock"
ZERO_TAILS = "power:zero-tails"
FILE_DAMAGE = ["rot:truncate", "rot:old-block"]


def summarize_empty_run(plan, memory=None):
    return summarize_fault_coverage(
        plan, memory or SearchHistory(), SearchRunRecord(totals=SearchTotals(), attempts=[]), ()
    )


@pytest.mark.parametrize(
    "nodes, faults, expected",
    [
        (3, ("chaos",), [UNSYNCED_NAMES, ZERO_TAILS, *FILE_DAMAGE, STOPPED_CLOCK]),
        (1, ("chaos",), [UNSYNCED_NAMES, ZERO_TAILS]),
        (3, ("chaos", UNSYNCED_NAMES), [ZERO_TAILS, *FILE_DAMAGE, STOPPED_CLOCK]),
        (3, ("chaos", "-power", "-clock", "-rot"), []),
        (3, ("crash",), []),
    ],
)
def test_coverage_lists_opt_in_kinds_that_apply_and_were_not_requested(nodes, faults, expected):
    assert summarize_empty_run(Plan(nodes=nodes, faults=faults)).on_request == expected


def test_single_node_has_one_kind_for_all_targets():
    kinds = allowed_variants_by_fault_type(Plan(nodes=1, faults=("chaos",)))
    assert (kinds["kill"], kinds["snapshot"]) == (["kill:one"], ["snapshot:all"])
    assert kinds["clock"] == [f"clock:{kind}-one" for kind in ("rate", "jump", "freeze", "strobe")]
    assert len(allowed_variants_by_fault_type(Plan(nodes=3, faults=("chaos",)))["kill"]) == 6


def test_tries_on_single_node_count_under_any_equivalent_name():
    memory = SearchHistory(
        kinds={"kill:all": FaultKindStats(tries=2), "kill:leader": FaultKindStats(tries=1, failures=1)}
    )
    coverage = summarize_empty_run(Plan(nodes=1, faults=("crash", "kill")), memory)
    assert [kind for kind in coverage.kinds if kind.fault_type == "kill"] == [FaultKindSummary("kill:one", 0, 3, 1)]
