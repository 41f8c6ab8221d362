"""Tests that each cause of the anomalies in a run gets a finding, so that no cause hides another."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import History, Verdict, check
from splitbrain.harness.analysis import history_findings
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.consistency import check_workload_history
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import find_group_signature
from splitbrain.harness.diagnosis.findings import sort_root_causes_first
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.storage.file_damage import REFUSED_START
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS, find_violated_rule
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.invariants import InvariantWorkload, Read, Update
from splitbrain.workloads.workload import Workload
from tests.support.harness.scripted_run import record_crash


def make_history(text: str, workload: str = "register") -> list[dict[str, Any]]:
    """Builds a history of sequential operations from a short notation.

    In "w5@1 r5@2/b R5@3", n1 accepts a write of 5, n2 returns 5 for key b, and n3 returns 5 for a final read.
    """
    events = []
    for number, word in enumerate(text.split()):
        (token, _, node), key = word.partition("/")[0].partition("@"), word.partition("/")[2] or "a"
        value: Any = int(token[1:]) if token[0] == "w" else [int(digit) for digit in token[1:]]
        if workload == "register" and token[0] != "w":
            (value,) = value
        common = {"process": number, "workload": workload, "key": key, "final": token[0] == "R"}
        common["f"] = ("write" if workload == "register" else "append") if token[0] == "w" else "read"
        start_ns = (number + 1) * SECOND
        events += [
            {**common, "type": "invoke", "t": start_ns, "value": value if token[0] == "w" else None},
            {**common, "type": "ok", "t": start_ns + SECOND // 2, "value": value, "node": f"n{node}"},
        ]
    return [{**event, "i": index} for index, event in enumerate(events)]


@pytest.mark.parametrize(
    "workload, notation, signatures",
    [
        ("register", "w1@1 w2@1 r1@2 r1@3 R2@1 R2@2", {"stale-read/follower"}),
        ("register", "w1@1 w2@1 r1@2 r1@2 r1@3 r1@1 R2@1 R2@2", {"stale-read/follower", "stale-read/leader"}),
        ("register", "w1@1 w2@1 r1@2 r1@3 R1@2 R1@3", {"lost-update"}),
        ("append", "w1@1 r@2 w2@1/b w3@1/b r3@1/b R1@1 R1@2 R3@1/b R3@2/b", {"stale-read/follower", "lost-update"}),
        ("register", "w1@1 w2@1 r1@2 w1@1/b r7@1/b R2@1 R2@2", {"stale-read/follower", "value-from-nowhere"}),
        pytest.param(
            "register",
            "w1@1 w2@1 r1@2 r2@2 w3@1 r2@2 w4@1/b r4@2/b r2@2 r3@1 w5@1 R5@2",
            {"stale-read/follower", "stale-or-lost"},
            id="a follower lags, and later skips a write",
        ),
        pytest.param("register", "w1@1 w2@1 r1@2 r2@1 w3@1 R3@2", {"stale-or-lost"}, id="an overwrite hides a skip"),
        pytest.param("register", "w1@1 w2@1 r1@2 r2@2 w3@1 R3@2", {"stale-read/follower"}, id="it caught up"),
        pytest.param(
            "register", "w2@1 w3@1 r2@2 w4@1/b r4@2/b r2@2 r3@2", {"stale-read/follower"}, id="keys lag independently"
        ),
    ],
)
def test_each_independent_cause_gets_its_own_finding(workload: str, notation: str, signatures: set[str]) -> None:
    log = create_empty_run_log(Plan(workloads=(workload,), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.nodes.elections, log.ending.completed = (
        make_history(notation, workload),
        [(-SECOND, "n1", 1)],
        True,
    )
    analysis = analyze_run(log)
    assert set(compute_violation_signatures(analysis.findings)) == signatures
    violations = [finding for finding in analysis.findings if finding.outcome == "violation"]
    assert len({finding.evidence for finding in violations}) == len(violations) == len(signatures)


@pytest.mark.parametrize(
    "elected_at_seconds, role",
    [(2.4, "leader"), (2.6, "new-leader"), (3.2, "new-leader"), (3.9, "new-leader"), (4.1, "follower")],
)
def test_stale_read_near_an_election_is_attributed_to_a_new_leader(elected_at_seconds: float, role: str) -> None:
    """The stale read lasts from 3 s to 3.5 s."""
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.ending.completed = make_history("w1@1 w2@1 r1@2 R2@1 R2@2"), True
    log.nodes.elections = [(-SECOND, "n1", 1), (round(elected_at_seconds * SECOND), "n2", 2)]
    assert compute_violation_signatures(analyze_run(log).findings) == (f"stale-read/{role}",)


@pytest.mark.parametrize("node, rule", [("n1", "stale-or-lost"), ("n2", "stale-read")])
def test_overwrite_of_an_ordered_key_hides_a_skip(node: str, rule: str) -> None:
    events = make_history(f"w1@1 w2@1 r1@2 r2@{node[1]} w3@1 R3@2")
    for event in events:
        if event["f"] == "write":
            f, request, response = "put", {"key": "k", "value": event["value"]}, {}
        else:
            f, request, response = "get", {"key": "k"}, {"entries": [["k", event["value"], None]]}
        event.update(workload="ordered", f=f, value=request if event["type"] == "invoke" else response)
    log = create_empty_run_log(Plan(workloads=("ordered",), system="my_store.py", nodes=3, faults=()), ())
    log.history = events
    assert compute_violation_signatures(analyze_run(log).findings) == (rule,)


def test_leader_is_new_until_an_update_has_succeeded() -> None:
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    log.history = make_history("w1@1 w2@1 r2@1 r2@1 r1@2 R2@1 R2@2")
    log.nodes.elections = [(-SECOND, "n1", 1), (3 * SECOND, "n2", 2)]
    assert compute_violation_signatures(analyze_run(log).findings) == ("stale-read/new-leader",)


def test_leader_that_a_compound_fault_has_restarted_is_not_healthy() -> None:
    fault = Fault("compound-1", "compound", "all-disks-fail", ("all",), {}, 0, 1)
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3), (fault,))
    log.history, log.nodes.elections = make_history("w1@1 w2@1 r1@1 R2@1 R2@2"), [(-SECOND, "n1", 1)]
    log.faults.steps = [
        FaultProgress(fault.id, FaultPhase.STEP, 3 * SECOND, {}, {**evidence, "nodes": ["n1"]})
        for evidence in ({"step": 1, "effect": "killed", "text": "n1 was killed"}, {"undoes": 1})
    ]
    assert compute_violation_signatures(analyze_run(log).findings) == ("stale-read/restarted",)


def test_leader_whose_resignation_is_reported_late_is_not_healthy() -> None:
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    log.history = make_history("w1@1 w2@1 r1@1 R2@1 R2@2")
    log.nodes.elections, log.nodes.resignations = [(-SECOND, "n1", 1)], [(round(3.6 * SECOND), "n1")]
    assert compute_violation_signatures(analyze_run(log).findings) == ("stale-read/deposed-leader",)


def test_leader_is_not_blamed_for_disagreeing_with_a_lagging_follower_on_concurrent_writes() -> None:
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    history = make_history("w1@1/b w2@1/b r1@2/b r2@1/b w1@1 w2@1 r1@2 r2@1 w3@1 R3@1 R3@2")
    history[9], history[10] = {**history[10], "i": 9, "t": history[9]["t"]}, {**history[9], "i": 10}
    log.history, log.nodes.elections = history, [(-SECOND, "n1", 1)]
    assert compute_violation_signatures(analyze_run(log).findings) == ("stale-read/follower",)


@pytest.mark.parametrize(
    "rule, index, expected",
    [("G-single-realtime", 2, "stale-or-lost"), ("stale-read", 4, "stale-or-lost"), ("stale-read", 2, "stale-read")],
)
def test_untraced_cycle_or_final_read_is_not_called_stale(rule: str, index: int, expected: str) -> None:
    log = create_empty_run_log(Plan(faults=()), ())
    log.history = make_history("w1@1 r0@1 R0@1")
    verdict = Verdict(verdict="invalid", rule=rule, first_impossible={"invoke_index": index})
    (finding,) = history_findings.convert_verdict_to_findings(log, "register", verdict)
    assert finding.rule == expected


def test_error_in_the_classifier_does_not_hide_the_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_findings, "classify_invalid_keys", None)
    log = create_empty_run_log(Plan(workloads=("register",), faults=()), ())
    log.history = make_history("w1@1 w2@1 r1@2 R2@1 R2@2")
    assert [finding.outcome for finding in analyze_run(log).findings] == ["violation", "infrastructure"]


def test_corrected_responder_changes_the_message_but_not_the_signature() -> None:
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    history = make_history("w1@1 w2@1 r1@2 w3@1 r2@2 w4@1 r3@1 R4@1 R4@2")
    log.history = [{**event, "op": f"op-{index // 2}"} for index, event in enumerate(history)]
    log.nodes.elections, log.ending.completed = [(-SECOND, "n1", 1)], True
    uncorrected = analyze_run(log).findings
    assert any("the read of a at n1 missed" in finding.evidence for finding in uncorrected)
    log.operations.responders = {"op-6": ""}
    corrected = analyze_run(log).findings
    assert any("at a node missed" in finding.evidence for finding in corrected)
    assert compute_violation_signatures(corrected) == compute_violation_signatures(uncorrected)


@pytest.mark.parametrize("promise", ["sequential", "sessions", "stale reads"])
def test_model_that_allows_stale_reads_does_not_hide_an_invented_value(promise: str) -> None:
    """The result must not depend on which of the two keys becomes invalid first."""
    for notation in ("w1@1 w2@1 r1@2 r7@1/b", "r7@1/b w1@1 w2@1 r1@2"):
        verdict = check_workload_history("register", make_history(notation), promise, check)
        assert (verdict.verdict, verdict.rule, verdict.key) == ("invalid", "value-from-nowhere", "b")


@pytest.mark.parametrize(
    "notation, signatures",
    [
        ("w1@1 w2@1 r1@2 w1@1/b r7@1/b R2@1 R2@2", {"value-from-nowhere"}),
        ("w1@1 w2@1 w1@1/b r7@1/b R2@1 R1@2", {"value-from-nowhere", "stale-or-lost"}),
    ],
)
def test_allowed_stale_read_is_not_reported_next_to_another_anomaly(notation: str, signatures: set[str]) -> None:
    """The promise "stale reads" allows stale reads until the faults have healed, but not among the final reads."""
    plan = Plan(workloads=("register",), system="my_store.py", nodes=3, faults=(), promises="stale reads")
    log = create_empty_run_log(plan, ())
    log.history, log.nodes.elections, log.ending.completed = make_history(notation), [(-SECOND, "n1", 1)], True
    assert set(compute_violation_signatures(analyze_run(log).findings)) == signatures


def test_most_severe_anomaly_comes_first_in_any_order_of_workloads() -> None:
    """The run has a stale read of a register, and later a lost append."""
    stale, lost = make_history("w1@1 w2@1 r1@3 R2@1 R2@3"), make_history("w1@1/l w2@1/l r1@2/l R1@1/l R1@2/l", "append")
    events = [*stale, *({**event, "process": event["process"] + 100, "i": event["i"] + 1000} for event in lost)]
    for workloads in (("register", "append"), ("append", "register")):
        log = create_empty_run_log(Plan(workloads=workloads, system="my_store.py", nodes=3, faults=()), ())
        log.history, log.nodes.elections, log.ending.completed = events, [(-SECOND, "n1", 1)], True
        findings = analyze_run(log).findings
        first, second, *_ = sort_root_causes_first(findings)
        assert (first.rule, first.subject, second.rule) == ("lost-update", "append", "stale-read")
        assert compute_violation_signatures(findings) == ("lost-update", "stale-read/follower")
        assert "which shows a lost update" in first.evidence
        assert find_violated_rule(findings) == RULE_DESCRIPTIONS["done-stays-done"]


def test_transactions_that_replace_the_same_version_are_a_missed_update() -> None:
    """Elle calls this anomaly a lost update, but no acknowledged data is lost."""
    events: list[dict[str, Any]] = []
    for process, element in ((1, 5), (2, 6)):
        common = {"process": process, "workload": "txn-list-append", "f": "txn", "key": "txn", "t": process}
        events.append({**common, "type": "invoke", "value": [["r", "x", None], ["append", "x", element]]})
    events += [
        {**event, "type": "ok", "t": SECOND, "node": "n1", "value": [["r", "x", []], event["value"][1]]}
        for event in events
    ]
    last = {"process": 3, "workload": "txn-list-append", "f": "txn", "key": "txn", "final": True, "t": 2 * SECOND}
    events += [
        {**last, "type": "invoke", "value": [["r", "x", None]]},
        {**last, "type": "ok", "t": 3 * SECOND, "node": "n2", "value": [["r", "x", [5, 6]]]},
    ]
    log = create_empty_run_log(Plan(workloads=("txn-list-append",), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.ending.completed = [{**event, "i": index} for index, event in enumerate(events)], True
    findings = analyze_run(log).findings
    assert compute_violation_signatures(findings) == ("missed-update",)
    assert find_violated_rule(findings) is RULE_DESCRIPTIONS["isolated"]


def test_workload_that_fails_first_is_reported_first() -> None:
    early, late = make_history("w1@1 w2@1 r1@2 r1@3 R12@1 R12@2", "append"), make_history("w1@1 w2@1 r1@2 R2@1 R2@2")
    events = [*early, *({**event, "t": event["t"] + 60 * SECOND, "process": event["process"] + 50} for event in late)]
    log = create_empty_run_log(Plan(workloads=("register", "append"), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.ending.completed = [{**event, "i": index} for index, event in enumerate(events)], True
    analysis = analyze_run(log)
    assert [finding.subject for finding in analysis.findings if finding.is_violation] == ["append"]
    assert [finding.subject for finding in analysis.symptoms] == ["register"]


@pytest.mark.parametrize(
    "damaged_at_seconds, reaction, outcomes",
    [(1, "the node stopped", ["inconclusive"]), (1, REFUSED_START, []), (4, "the node stopped", [])],
)
def test_damage_is_noted_only_if_a_node_ran_with_it_before_the_violation(
    damaged_at_seconds: int, reaction: str, outcomes: list[str]
) -> None:
    fault = Fault("rot-1", "rot", "rot", ("one",), {}, 0, 1)
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3), (fault,))
    log.history = make_history("w1@1 w2@1 r1@2 R2@1 R2@2")
    damage = {"damage": "flipped a bit", "file": "wal", "byte": 0, "resembles_lost_write": False}
    log.faults.steps = [
        FaultProgress("rot-1", FaultPhase.TOOK_EFFECT, damaged_at_seconds * SECOND, {"nodes": ["n2"]}, damage),
        FaultProgress("rot-1", FaultPhase.HEAL_CONFIRMED, 5 * SECOND, {}, {"reaction": reaction, "repair": "undone"}),
    ]
    violation, *notes = analyze_run(log).findings
    assert violation.rule == "stale-read"
    assert [(note.check, note.outcome) for note in notes] == [("control", outcome) for outcome in outcomes]


@pytest.mark.parametrize(
    "kill_seconds, signature", [(2.7, "lost-update/after-crash"), (9, "lost-update"), (0.5, "lost-update")]
)
def test_signature_of_a_loss_says_whether_a_node_had_gone_down(kill_seconds: float, signature: str) -> None:
    log = create_empty_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.ending.completed = make_history("w1@1 w2@1 R1@1 R1@2"), True
    record_crash(log, "n3", round(kill_seconds * SECOND))
    assert set(compute_violation_signatures(analyze_run(log).findings)) == {signature, "exit/status 0"}


@pytest.mark.parametrize("workload", ["register", "ordered"])
@pytest.mark.parametrize("kill_seconds, signature", [(1.7, "lost-update"), (2.7, "lost-update/after-crash")])
def test_crash_between_the_old_value_and_the_lost_update_does_not_count(
    workload: str, kill_seconds: float, signature: str
) -> None:
    log = create_empty_run_log(Plan(workloads=(workload,), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.ending.completed = make_history("w1@1 w2@1 R1@1"), True
    for event in log.history if workload == "ordered" else ():
        if event["f"] == "write":
            f, request, response = "put", {"key": "k", "value": event["value"]}, {}
        else:
            f, request, response = "get", {"key": "k"}, {"entries": [["k", event["value"], None]]}
        event.update(workload="ordered", f=f, value=request if event["type"] == "invoke" else response)
    record_crash(log, "n3", round(kill_seconds * SECOND))
    assert set(compute_violation_signatures(analyze_run(log).findings)) == {signature, "exit/status 0"}


def analyze_with_crash(history: list[dict[str, Any]], crash_seconds: float) -> dict[str, float]:
    """Returns the time of each signature that remains, in seconds."""
    plan = Plan(workloads=(history[0]["workload"],), system="my_store.py", nodes=1, faults=())
    log = create_empty_run_log(plan, ())
    log.history, log.ending.completed = history, True
    record_crash(log, "n1", round(crash_seconds * SECOND))
    violations = [finding for finding in analyze_run(log).findings if finding.is_violation and finding.check != "exit"]
    return {compute_violation_signatures([finding])[0]: finding.at_ns / SECOND for finding in violations}


def test_losses_with_and_without_a_crash_keep_their_own_names() -> None:
    history = make_history("w1@1 w2@1 r2@1 w3@1/b w4@1/b R4@1/b R2@1", "append")
    assert analyze_with_crash(history, 4.7) == {"lost-update": 3.5, "lost-update/after-crash": 6.5}


def test_loss_that_showed_before_a_crash_is_no_loss_after_it() -> None:
    assert analyze_with_crash(make_history("w1@1 w2@1 r2@1 r2@1 R2@1", "append"), 3.7) == {"lost-update": 3.5}


@pytest.mark.parametrize("are_concurrent", [False, True])
@pytest.mark.parametrize("rest", ["w4@1 R4@1", "R3@1", "R2@1", "w4@1 w5@1 R4@1"])
def test_wrong_cas_before_any_fault_is_not_blamed_on_a_later_crash(rest: str, *, are_concurrent: bool) -> None:
    history = make_history(f"w1@1 w2@1 w3@1 w1@1/b w2@1/b {rest} R1@1/b")
    for event in history[2:6]:
        event.update(f="cas", value=[1, event["value"]])
    if are_concurrent:
        history[3:5] = {**history[4], "i": 3, "t": history[3]["t"]}, {**history[3], "i": 4, "t": history[4]["t"]}
    seconds = analyze_with_crash(history, history[-4]["t"] / SECOND - 0.1)
    early_groups = {find_group_signature(signature, seconds) for signature in seconds if seconds[signature] == 3.5}
    assert early_groups
    assert "lost-update/after-crash" in seconds.keys() - early_groups


@pytest.mark.parametrize("first, signature", [("r@2", "stale-read/follower"), ("r1@2", "stale-read/leader")])
def test_follower_that_reads_locally_explains_why_the_leader_is_behind_it(first, signature):
    log = create_empty_run_log(Plan(workloads=("append",), system="my_store.py", nodes=3, faults=()), ())
    log.history = make_history(f"w1@1 {first} r1@2 w2@1 r12@2 r1@1 R12@1 R12@2", "append")
    log.history[7]["type"] = "info"
    log.nodes.elections, log.ending.completed = [(-SECOND, "n1", 1)], True
    assert set(compute_violation_signatures(analyze_run(log).findings)) == {signature}


def require_no_owner(owner: str) -> None:
    assert not owner, f"{owner} holds the lock"


def require_no_owner_without_template(owner: str) -> None:
    message = f"{owner} holds the lock"
    if owner:
        raise AssertionError(message)


@pytest.mark.parametrize("invariant, owner", [(require_no_owner, "alice"), (require_no_owner_without_template, "17")])
def test_signature_of_a_broken_invariant_is_its_message_without_the_values(invariant: Any, owner: str) -> None:
    workload = Workload.from_invariants(InvariantWorkload("owners", Update("take"), Read("owner", invariant=invariant)))
    read = {"process": 0, "f": "owner", "key": "a"}
    history = History.from_events([read | {"type": "invoke", "value": None}, read | {"type": "ok", "value": owner}])
    verdict = check(history, workload.judge())
    findings = history_findings.convert_verdict_to_findings(create_empty_run_log(Plan(), ()), "owners", verdict)
    assert compute_violation_signatures(list(findings)) == ("broken-invariant/# holds the lock",)
