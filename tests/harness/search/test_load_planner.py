"""Tests which load chaos draws, and how the search counts kinds of request."""

from collections import Counter

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.checker import Verdict
from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.config.plan import Plan, SearchChoices, Steering, make_plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.search.history import RequestKindStats, SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.search.load_planner import choose_load_variation
from splitbrain.harness.search.request_coverage import (
    count_request_tries,
    list_suspect_requests,
)
from splitbrain.harness.search.run_record import summarize_faults_tried_in_run
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import UNWRITTEN_VALUE
from tests.support.harness.plans import plan_varied_load

PLAN = Plan(faults=("chaos",), nodes=3)
NO_STEERING = Steering()
BEGUN = SearchHistory(totals=SearchTotals(runs=1))


def draw(plan, history=BEGUN, steering=NO_STEERING, count=40):
    plans = [replace(plan, seed=seed) for seed in range(count)]
    return [
        make_plan(plan, choices=SearchChoices(load=choose_load_variation(plan, history, steering))) for plan in plans
    ]


def list_varied_fields(plan):
    return {name for drawn in draw(plan) for period in drawn.load_periods for name in msgspec.to_builtins(period)}


@pytest.mark.parametrize(
    "option,fields",
    [("rate", {"rate_scale", "idle_seconds"}), ("concurrency", {"clients"}), ("workloads", {"resting_workloads"})],
)
def test_a_given_option_stays_fixed(option, fields):
    assert list_varied_fields(PLAN) - list_varied_fields(replace(PLAN, explicit_fields=(option,))) == fields


def test_none_keeps_the_load_steady():
    assert plan_varied_load(PLAN, ["none"]) == PLAN


def test_only_a_new_search_opens_fast_and_without_faults():
    (first,), (later,) = draw(PLAN, SearchHistory(), count=1), draw(PLAN, count=1)
    assert first.load_periods[0].rate_scale > 1
    assert generate_scenario(first).faults[0].at >= 3 * SECOND
    assert generate_scenario(later).faults[0].at < SECOND


def test_the_drawn_load_is_stored_and_is_not_what_the_user_requested():
    plan = plan_varied_load(PLAN, ["all", "opening", "-cas"])
    assert decode_scenario(encode_scenario(generate_scenario(plan))).plan == plan
    assert plan.as_requested() == PLAN.as_requested()


def test_the_most_tried_kinds_are_omitted_most_and_untried_ones_never():
    plan = replace(PLAN, adapter_requests=("a", "b", "c", "d", "new"))
    tries = {"a": 1, "b": 2, "c": 3, "d": 4, "cas": 1000}  # `cas` has an untried variant.
    history = replace(BEGUN, requests={kind: RequestKindStats(count) for kind, count in tries.items()})
    omitted = Counter(kind for drawn in draw(plan, history, count=200) for kind in drawn.omitted_requests)
    assert omitted.keys() == set("abcd")
    assert omitted["d"] > 1.3 * omitted["a"]


def test_a_search_history_without_requests_continues():
    history = msgspec.json.decode(b'{"version": 1, "totals": {"runs": 3}}', type=SearchHistory)
    history.add_run(SearchRunRecord(SearchTotals(runs=1), [], request_tries={"cas": 7}, suspect_requests=["cas"]))
    assert history.requests == {"cas": RequestKindStats(tries=7, failures=1)}


@pytest.mark.parametrize("rejection", ["cas-mismatch", "cas-refused"])
def test_served_requests_are_counted_and_the_wrong_one_is_suspect(rejection):
    events = []
    for f, value, completion in [
        ("cas", [UNWRITTEN_VALUE, 1], {"type": "ok"}),
        ("cas", [5, 2], {"type": "fail", "error": [rejection, 1]}),
        ("write", 3, {"type": "info", "error": ["timeout", ""]}),
        ("read", None, {"type": "ok", "request_kinds": ["read:cursor"]}),
    ]:
        shared = {"workload": "register", "f": f, "value": value, "op": str(len(events))}
        events += [{**shared, "i": len(events), "type": "invoke"}, {**shared, "i": len(events) + 1, **completion}]
    assert count_request_tries(events) == {"cas": 2, "cas:missing-key": 1, "read": 1, "read:cursor": 1}
    assert list_suspect_requests(PLAN, events, [None, {"invoke_index": 0}]) == ["cas:missing-key"]


@pytest.mark.parametrize("failed_workload, suspects", [("register", ["cas"]), ("append", [])])
def test_a_request_that_shows_only_a_symptom_is_not_suspect(failed_workload, suspects):
    log = create_empty_run_log(PLAN, ())
    cas = {"workload": "register", "f": "cas", "value": [1, 2], "op": "c1", "t": 1}
    log.history = [{**cas, "i": 0, "type": "invoke"}, {**cas, "i": 1, "type": "ok"}]
    verdicts = {"register": Verdict(verdict="invalid", model="cas-register", first_impossible={"invoke_index": 0})}
    finding = Finding(Outcome.VIOLATION, Check.HISTORY, subject=failed_workload)
    analysis = RunAnalysis(Outcome.VIOLATION, [finding], verdicts, [], None)
    assert summarize_faults_tried_in_run(log, analysis, "", None).suspect_requests == suspects


def test_an_avoided_kind_is_always_omitted():
    assert {plan.omitted_requests for plan in draw(PLAN, steering=Steering(avoided=(("requests", "cas"),)))} == {
        ("cas",)
    }


def test_an_opening_that_cannot_be_fast_takes_little_time_from_the_faults():
    (plan,) = draw(replace(PLAN, rate=100), SearchHistory(), count=1)
    assert plan.opening_seconds == 1


def test_a_kept_kind_is_never_omitted():
    plan, history = replace(PLAN, adapter_requests=("k",)), replace(BEGUN, requests={"k": RequestKindStats(9)})
    assert any(drawn.omitted_requests for drawn in draw(plan, history))
    assert not any(drawn.omitted_requests for drawn in draw(plan, history, Steering(kept_requests=("k",))))
