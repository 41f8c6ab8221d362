"""Tests the comparison of replicas: they may lag after the faults, but a lasting difference is a violation."""

import json
import re
from pathlib import Path

import pytest

from splitbrain.harness.adapters import skeleton
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_failure
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.replica_comparison import ReplicaComparison, select_nodes_to_compare
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.text.findings import format_finding_as_line
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND

NODES = ("n1", "n2", "n3")
STATE = {"a": 1, "b": [1, 2]}
RECOVERY_SECONDS = 10
UPDATES = [("write", "a", 7), ("append", "b", 1), ("cas", "a", [7, 1]), ("txn", "", [["append", "b", 2]])]
HISTORY = [
    {"process": 0, "type": type_, "f": f, "key": key, "value": value, "t": 2 * number + (type_ == "ok")}
    for number, (f, key, value) in enumerate(UPDATES)
    for type_ in ("invoke", "ok")
]


def run_comparison(state_of_n3, step_seconds=1, **options):
    """Returns the finished comparison and how long it took. `state_of_n3` is a function of the time."""
    seconds = 0
    comparison = ReplicaComparison(
        NODES,
        lambda node: state_of_n3(seconds) if node == "n3" else STATE,
        STATE,
        0,
        RECOVERY_SECONDS * SECOND,
        read_history=lambda: HISTORY,
        **options,
    )
    while True:
        comparison.run_round(seconds * SECOND)
        if comparison.summary is not None:
            return comparison, seconds
        seconds += step_seconds


@pytest.mark.parametrize(
    "state_of_n3, summary, seconds",
    [
        (lambda _: {"deleted": None, **STATE}, "the replicas of n1, n2 and n3 agree on 3 keys", 0),
        (lambda seconds: STATE if seconds >= 9 else {}, "the replicas of n1, n2 and n3 agree on 2 keys", 9),
        (lambda seconds: {"a": -seconds}, "the replicas could not be compared, because they kept changing", 30),
        (lambda _: None, "the replicas of n1 and n2 agree on 2 keys; `local_state` failed for n3", 3),
    ],
)
def test_agreeing_lagging_or_unreadable_replicas_are_not_a_violation(state_of_n3, summary, seconds):
    comparison, elapsed_seconds = run_comparison(state_of_n3)
    assert (comparison.finding, comparison.summary, elapsed_seconds) == (None, summary, seconds)


def test_stall_of_the_harness_does_not_make_a_difference_stable():
    assert run_comparison(lambda seconds: STATE if seconds > 11 else {}, step_seconds=11)[0].finding is None


def test_stable_difference_names_the_key_and_the_values():
    comparison, _ = run_comparison(lambda seconds: {"b": [1, 3]} if seconds >= 4 else {})
    assert comparison.finding.node == "n3"
    assert comparison.finding.lines == [
        "the replicas differ in key 'a'",
        "n3 has no value",
        "n1 and n2 have 1",
        "they also differ in 1 other key",
        "all faults had healed, and the difference did not change for 10 s",
    ]


def test_long_values_are_shown_where_they_differ(monkeypatch):
    monkeypatch.setitem(STATE, "b", list(range(1000)))
    comparison, _ = run_comparison(lambda _: {"a": 1, "b": [number for number in range(1000) if number != 500]})
    assert ",499,501," in comparison.finding.lines[1]
    assert ",499,500," in comparison.finding.lines[2]


def test_excused_nodes_are_not_compared():
    log = create_empty_run_log(Plan(nodes=5), (Fault("rot-1", "rot", "rot", ("n1",), {}, 0, 1),))
    log.faults.steps.append(FaultProgress("rot-1", "installed", 0, {"nodes": ["n1"]}))
    log.nodes.refused_starts, log.final.unresponsive_nodes = ["n2"], [("register", "n3")]
    assert select_nodes_to_compare(log, unhealed=()) == ["n4", "n5"]
    assert select_nodes_to_compare(log, unhealed={"n1"}) == []
    log.schedule += (Fault("members-1", "members", "members", ("n4",), {}, 0, 1),)
    log.faults.steps.append(FaultProgress("members-1", "installed", 0, {"nodes": ["n4"]}))
    assert select_nodes_to_compare(log, unhealed=()) == []


# Only the leader serves clients, so the history cannot reveal a follower with wrong data.
ADAPTER_METHODS = """
    def read(self, node, key):
        if node.number != 1:
            raise NotDone("not the leader")
        return http_request(node, "GET", f"/{key}").json["value"]

    def local_state(self, node):
        return dict(http_request(node, "GET", "/log/0").json)
"""
PLANTED_BUGS = """                    threading.Thread(target=lambda: values["missing"]).start() if not log else None
                    append_to_log(key, "0" if ADDRESS == NODES[2] else value)
"""


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize("is_buggy", [True, False])
def test_diverging_follower_and_dying_thread_are_found_in_a_real_store(tmp_path, is_buggy):
    source = Path(skeleton.__file__).parent
    store = (source / "store.py").read_text()
    if is_buggy:
        store = store.replace(" " * 20 + "append_to_log(key, value)\n", PLANTED_BUGS)
    (tmp_path / "store.py").write_text(store)
    (tmp_path / "adapter.py").write_text((source / "adapter.py").read_text() + ADAPTER_METHODS)
    plan = Plan(
        system=str(tmp_path / "adapter.py"),
        nodes=3,
        faults=(),
        seconds=10.0,
        rate=20.0,
        recovery_seconds=3.0 if is_buggy else 20.0,
        skip_adapter_check=True,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress())
    folder = Path(result.run)
    if not is_buggy:
        assert compute_violation_signatures(result.findings) == ()
        assert "the replicas of n1, n2 and n3 agree" in (folder / "cluster.jsonl").read_text()
        return
    assert compute_violation_signatures(result.findings) == ("replicas", "log/KeyError #/at store.<lambda>")
    assert re.match(
        r"safety: replicas: the replicas differ in key '/\S+'; n3 has 0; n1 and n2 have \d+", result.reasons[0]
    )
    report = (folder / "report.html").read_text()
    assert "n3 has 0." in report
    assert "logged an error" in report
    assert json.loads((folder / "run.json").read_text())["phase"] == "reported"


def test_local_state_that_returns_a_status_is_not_compared():
    comparison = ReplicaComparison(NODES, lambda node: {"role": node}, ["r0", "a1"], 0, SECOND)
    for seconds in range(5):
        comparison.run_round(seconds * SECOND)
    assert comparison.finding is None
    assert "returns no key that the clients used" in comparison.summary


def test_intermittently_unreadable_replica_cannot_hide_its_difference():
    comparison, _ = run_comparison(lambda seconds: None if seconds % 4 == 3 else {**STATE, "a": 2})
    assert comparison.finding.node == "n3"


def test_replica_that_is_behind_may_catch_up_in_the_overtime():
    comparison, _ = run_comparison(lambda seconds: STATE if seconds > 50 else {"a": 7}, lag_timeout_ns=70 * SECOND)
    assert (comparison.finding, comparison.is_complete, comparison.longest_lag_ns) == (None, True, 50 * SECOND)


@pytest.mark.parametrize(
    "state, signature, seconds",
    [
        ({}, "replicas/lag", 70),
        ({"a": "7", "b": "1"}, "replicas/lag", 70),
        pytest.param({"a": 7, "b": [1, 2]}, "replicas", 70, id="a skipped write, or a lagging shard"),
        pytest.param({**STATE, "digest": "x9"}, "replicas", 70, id="an opaque value"),
        pytest.param({"a": 1, "b": [2]}, "replicas", 10, id="a hole"),
        pytest.param({"a": 5, "b": [1]}, "replicas", 10, id="a value that nobody wrote"),
    ],
)
def test_only_a_replica_in_an_earlier_state_is_called_lagging(state, signature, seconds):
    comparison, elapsed_seconds = run_comparison(lambda _: state, lag_timeout_ns=70 * SECOND)
    failure, line = identify(comparison.finding), format_finding_as_line(comparison.finding)
    assert (failure.signature, comparison.finding.node, elapsed_seconds) == (signature, "n3", seconds)
    assert ("recovery_timeout_seconds" in line) == (seconds == 70)
    assert line.startswith("safety") == (signature == "replicas")
    assert match_failure(Failure("replicas"), failure) is Match.SAME
    assert match_failure(Failure("updates-diverged"), failure) is Match.POSSIBLE


@pytest.mark.slow
@pytest.mark.thorough
def test_follower_that_stops_replicating_is_called_lagging_in_a_real_store(tmp_path):
    source, apply = Path(skeleton.__file__).parent, " " * 20 + "append_to_log(key, value)\n"
    stall = apply.rstrip() + " if ADDRESS != NODES[2] or len(log) < 9 else None\n"
    (tmp_path / "store.py").write_text((source / "store.py").read_text().replace(apply, stall))
    (tmp_path / "adapter.py").write_text((source / "adapter.py").read_text() + ADAPTER_METHODS)
    options = {"seconds": 10.0, "rate": 20.0, "recovery_seconds": 1.0, "skip_adapter_check": True}
    plan = Plan(system=str(tmp_path / "adapter.py"), nodes=3, faults=(), out=str(tmp_path), **options)
    assert compute_violation_signatures(run_plan(plan, SilentProgress()).findings) == ("replicas/lag",)
