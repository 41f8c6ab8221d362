"""Tests the matcher of failures, and the catalog of anomalies behind it."""

import pytest

from splitbrain.harness.diagnosis.anomalies import ANOMALY_TYPES, get_anomaly_type
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import (
    Failure,
    Match,
    find_group_signature,
    list_other_forms,
    match_failure,
    needs_conditions,
)

SAME, POSSIBLE, OUTSIDE, DIFFERENT = Match


@pytest.mark.parametrize(
    "one, other, forward, backward",
    [
        ("stale-read", "stale-read/leader", SAME, POSSIBLE),
        ("stale-read", "stale-reads", DIFFERENT, DIFFERENT),
        ("stale-read/follower", "stale-read/deposed-leader", SAME, POSSIBLE),
        ("stale-read/follower", "stale-read/leader", DIFFERENT, DIFFERENT),
        ("stale-read/restarted", "stale-read/leader", DIFFERENT, DIFFERENT),
        ("stale-read/leader", "stale-read/new-leader", POSSIBLE, POSSIBLE),
        ("stale-read/follower", "stale-or-lost", POSSIBLE, POSSIBLE),
        ("stale-read", "lost-update", DIFFERENT, DIFFERENT),
        ("stale-read", "updates-diverged", DIFFERENT, DIFFERENT),
        ("lost-update", "lost-update/after-crash", SAME, POSSIBLE),
        ("lost-update/after-crash", "revision-reused/restarted", POSSIBLE, POSSIBLE),
        ("lost-update", "updates-diverged", POSSIBLE, POSSIBLE),
        ("lost-update", "update-happened-twice", DIFFERENT, DIFFERENT),
        ("key-omitted/scan", "key-omitted/scan:paged", POSSIBLE, POSSIBLE),
        ("condition-ignored/put:if-absent", "condition-ignored/put:if-value", DIFFERENT, DIFFERENT),
        ("exit/signal 6", "exit/signal 6/bad index", SAME, POSSIBLE),
        ("exit/signal 6", "exit/signal 11", DIFFERENT, DIFFERENT),
        ("exit/signal 6/bad term", "exit/signal 6/bad index", DIFFERENT, DIFFERENT),
        ("exit/signal 6/bad index", "log/bad index", SAME, SAME),
        ("exit/bad index", "liveness/reads/bad index", SAME, SAME),
        ("exit/bad index in apply", "log/bad index", POSSIBLE, POSSIBLE),
        ("exit/bad index in apply", "exit/bad index in load", DIFFERENT, DIFFERENT),
        ("exit", "log/bad index", DIFFERENT, DIFFERENT),
        ("broken-invariant/sum: low", "broken-invariant/count: low", DIFFERENT, DIFFERENT),
    ],
)
def test_signatures_match_only_within_their_store(one, other, forward, backward):
    for store in ("", "kv: "):
        assert match_failure(Failure(store + one), Failure(store + other)) is forward
        assert match_failure(Failure(store + other), Failure(store + one)) is backward
        assert match_failure(Failure(store + one), Failure(f"db: {other}")) is DIFFERENT


def test_power_cut_is_more_than_a_kill():
    kill, power = (Failure("lost-update", ConditionSet(faults=(name,))) for name in ("kill", "power"))
    assert (match_failure(kill, power), match_failure(power, kill)) == (SAME, OUTSIDE)


def test_only_a_crash_with_a_function_needs_no_conditions():
    assert not any(map(needs_conditions, ["kv: exit/signal 11/in cut", "log/bad index/in kv::cut"]))
    assert all(
        map(
            needs_conditions,
            ["exit/signal 11/at kv+0x1", "kv: exit/signal 6/bad index", "log/bad index", "exit/status 3 is bad"],
        )
    )
    assert all(map(needs_conditions, ["exit", "exit/signal 6", "exit/status 1", "liveness/reads/EOF", "log-matching"]))


def test_other_forms_of_a_loss_are_its_signs():
    assert "kv: stale-or-lost" in list_other_forms("kv: lost-update/after-crash")
    assert not list_other_forms("kv: stale-read/follower")


def test_other_forms_are_related_and_never_worse():
    for name in (*ANOMALY_TYPES, "stale-read/leader", "key-omitted/scan", "condition-ignored/put:if-value"):
        for form in list_other_forms(name):
            assert match_failure(Failure(name), Failure(form)) is POSSIBLE
            assert get_anomaly_type(form).severity >= get_anomaly_type(name).severity


def test_undecided_read_joins_a_loss_only_without_stale_reads():
    signatures = {"stale-or-lost", "lost-update/after-crash"}
    assert find_group_signature("stale-or-lost", signatures) == "lost-update/after-crash"
    assert find_group_signature("stale-or-lost", {*signatures, "stale-read/leader"}) == "stale-or-lost"


def test_special_case_follows_its_plain_form_into_another_group():
    signatures = ["value-replaced-twice/after-crash", "value-replaced-twice", "condition-ignored/put:if-value"]
    assert {find_group_signature(signature, signatures) for signature in signatures} == {signatures[-1]}
