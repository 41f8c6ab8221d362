"""Tests the pass criteria: a run that has tested too little is inconclusive, and nothing hides a violation."""

from __future__ import annotations

import itertools
import re
from unittest.mock import patch

import msgspec
import pytest

from splitbrain.checker import Verdict
from splitbrain.harness.analysis import analyze
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria, find_criteria_needing_longer_run
from splitbrain.harness.analysis.raft.invariants import RaftCheck
from splitbrain.harness.analysis.run_option_warnings import iter_run_option_warnings
from splitbrain.harness.cluster import Fault, FaultProgress, OperationAttempt, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import OUTCOMES, Finding, worst_outcome
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.record.client_errors import FailedOperation
from splitbrain.harness.record.fault_history import has_live_leader, is_membership_restored
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import (
    Ending,
    Faults,
    FinalReads,
    Times,
)
from splitbrain.harness.reports.text.findings import format_findings_as_lines
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

NODES = ("n1", "n2", "n3", "n4", "n5")
PLAN = Plan()
KINDS = tuple((name, f) for name in PLAN.workloads for f in WORKLOADS[name].kinds)


def make_passing_log() -> RunLog:
    """Returns the log of a run that meets all pass criteria."""
    schedule = generate_schedule(
        1, ("partition", "kill"), Plan(nodes=len(NODES)).topology, 3 * SECOND, 27 * SECOND, version=1
    )
    log = RunLog(
        plan=PLAN,
        schedule=schedule,
        faults=Faults(types=("partition", "kill")),
        times=Times(baseline_end_ns=3 * SECOND, faults_end_ns=27 * SECOND),
        final=FinalReads(read_count=12),
        ending=Ending(completed=True),
    )
    tenth = SECOND // 10
    log.operations.completions = [(at * tenth, name, f, "ok") for at in range(1, 280) for name, f in KINDS]
    log.nodes.elections = [(-tenth, "n1", 1)]
    for fault in schedule:
        resolved = {"leader": log.nodes.elections[-1][1], "nodes": [log.nodes.elections[-1][1]]}
        log.faults.steps += [
            FaultProgress(fault.id, "requested", fault.at),
            FaultProgress(fault.id, "installed", fault.at, resolved),
            FaultProgress(fault.id, "bitten", fault.at + tenth),
            FaultProgress(fault.id, "healed", fault.until),
            FaultProgress(fault.id, "heal-shown", fault.until + tenth),
        ]
        if fault.family == "kill":
            log.nodes.elections.append((fault.at + 5 * tenth, "n2", len(log.nodes.elections) + 1))
    return log


def collect_findings(log: RunLog, verdicts: dict[str, Verdict], raft: RaftCheck) -> list[Finding]:
    with (
        patch.object(analyze, "_check_histories", lambda *_: verdicts),
        patch.object(analyze, "check_raft_events", lambda _: raft),
    ):
        return analyze.analyze_run(log).findings


def decide_outcome(
    log: RunLog, verdicts: dict[str, tuple[str, str]] | None = None, raft: RaftCheck | None = None
) -> tuple[str, str]:
    checker_verdicts = {
        name: Verdict(verdict=verdict, explanation=explanation, reason=explanation)
        for name, (verdict, explanation) in (verdicts or {}).items()
    }
    findings = collect_findings(log, checker_verdicts, raft or RaftCheck())
    return worst_outcome(finding.outcome for finding in findings), "\n".join(format_findings_as_lines(findings))


def test_run_that_meets_all_criteria_passes() -> None:
    assert decide_outcome(make_passing_log())[0] == "pass"


def test_pass_without_faults_says_that_there_were_none() -> None:
    log = make_passing_log()
    log.schedule, log.faults.types, log.faults.steps = (), (), []
    assert decide_outcome(log) == (
        "pass",
        "linearizable; the run had no faults, and the store was tested enough",
    )


def test_faults_that_never_take_effect_are_inconclusive() -> None:
    log = make_passing_log()
    log.faults.steps = [step for step in log.faults.steps if step.phase == "requested"]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "partition-1 (halves, leader in the minority) took effect: required evidence, observed none\n" in reasons


def test_every_fault_must_take_effect_and_heal() -> None:
    for fault, phase in itertools.product(make_passing_log().schedule, ("bitten", "heal-shown")):
        log = make_passing_log()
        log.faults.steps = [step for step in log.faults.steps if (step.fault, step.phase) != (fault.id, phase)]
        outcome, reasons = decide_outcome(log)
        assert outcome == "inconclusive"
        assert fault.id in reasons


def test_only_criteria_for_more_load_or_faults_are_about_depth() -> None:
    log = make_passing_log()
    log.faults.steps = [step for step in log.faults.steps if step.phase in {"requested", "installed", "healed"}]
    log.operations.completions = [each for each in log.operations.completions if each[2] != "cas"]
    log.final.read_count = 0
    depth = {finding.subject: finding.is_about_depth for finding in collect_findings(log, {}, RaftCheck())}
    fault = "partition-1 (halves, leader in the minority)"
    assert depth[f"{fault} took effect"]
    assert depth["register cas operations answered under faults"]
    assert not depth[f"{fault} recovered"]
    assert not depth["final reads after healing"]


def test_gap_in_node_events_is_inconclusive() -> None:
    message = "events of n2 may be missing, since they were not read in time: use a lower --rate"
    assert decide_outcome(make_passing_log(), raft=RaftCheck(nodes_with_gaps=["n2"])) == ("inconclusive", message)


def test_run_without_successful_operations_is_inconclusive() -> None:
    log = make_passing_log()
    log.operations.completions = [(end, workload, f, "info") for end, workload, f, _ in log.operations.completions]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "register write operations answered before the faults: required at least 5, observed 0" in reasons
    assert "not tested enough: append operations answered before the faults" in reasons


def fail_writes(log, error, since, until):
    """Turns the register writes of a period into failures with that error."""
    for index, (end, workload, f, _) in enumerate(log.operations.completions):
        if (workload, f) == ("register", "write") and since < end <= until:
            log.operations.completions[index] = end, workload, f, "info"
            log.operations.failed.append(FailedOperation(end, workload, f, (OperationAttempt("n1", error=error),)))


@pytest.mark.parametrize("error, advice", [("timeout", ["use a lower --rate"]), ("permission denied", [])])
def test_lower_rate_is_advised_only_for_timeouts_during_the_baseline(error, advice):
    log = make_passing_log()
    fail_writes(log, error, 0, log.times.baseline_end_ns)
    (missed,) = (criterion for criterion in evaluate_pass_criteria(log) if not criterion.met)
    assert missed.advice.splitlines() == advice


def test_higher_rate_is_advised_only_if_too_few_operations_were_sent():
    log = make_passing_log()
    log.operations.completions = log.operations.completions[::7]
    assert "use a higher --rate" in decide_outcome(log)[1]
    log = make_passing_log()
    fail_writes(log, "timeout", log.times.baseline_end_ns, log.times.faults_end_ns)
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "--rate" not in reasons
    assert "use fewer --faults" in reasons


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_operation_must_succeed_under_faults(kind: tuple[str, str]) -> None:
    log = make_passing_log()
    log.operations.completions = [
        completion
        for completion in log.operations.completions
        if completion[1:3] != kind or completion[0] <= log.times.baseline_end_ns
    ]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert f"not tested enough: {' '.join(dict.fromkeys(kind))} operations answered under faults" in reasons


def test_failed_operations_do_not_count_as_successes_under_faults() -> None:
    log = make_passing_log()
    log.operations.completions = [
        (at, workload, f, "fail" if f == "write" and at > log.times.baseline_end_ns else type_)
        for at, workload, f, type_ in log.operations.completions
    ]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "register write operations answered under faults" in reasons


def test_unsupported_fault_is_inconclusive() -> None:
    log = make_passing_log()
    refused = next(fault for fault in log.schedule if fault.family == "partition")
    log.faults.steps = [step for step in log.faults.steps if step.fault != refused.id]
    log.faults.steps += [FaultProgress(refused.id, phase, refused.at) for phase in ("requested", "refused")]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert refused.id in reasons


def test_leader_kills_without_elections_are_inconclusive() -> None:
    log = make_passing_log()
    log.nodes.elections = log.nodes.elections[:1]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "elections after kills of the leader" in reasons


def test_election_in_an_old_term_does_not_count() -> None:
    log = make_passing_log()
    log.nodes.elections = [(at, node, 1) for at, node, _ in log.nodes.elections]
    assert decide_outcome(log)[0] == "inconclusive"


def list_leader_kills(log: RunLog) -> list[Fault]:
    return [fault for fault in log.schedule if fault.family == "kill" and fault.targets == ("leader",)]


def test_elections_long_after_a_kill_do_not_count_for_that_kill() -> None:
    """Partitions force elections too, and such an election must not count for a kill."""
    log = make_passing_log()
    kills = list_leader_kills(log)
    assert len(kills) > 1
    log.nodes.elections = [(-1, "n1", 1), *((fault.until + 4 * SECOND, "n1", 2 + at) for at, fault in enumerate(kills))]
    log.faults.steps = [
        msgspec.structs.replace(step, resolved={"leader": "n1", "nodes": ["n1"]}) for step in log.faults.steps
    ]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert (
        f"elections after kills of the leader: required at least 1, observed 0 after {len(kills)} such kills" in reasons
    )


def test_kill_of_a_substitute_does_not_count_as_a_leader_kill() -> None:
    log = make_passing_log()
    substitute = {"leader": "n1", "nodes": ["n5"], "stands_in_for_leader": "n5"}
    log.faults.steps = [msgspec.structs.replace(step, resolved=substitute) for step in log.faults.steps]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "elections after kills of the leader: required at least 1, observed none: no kill hit the leader" in reasons


@pytest.mark.parametrize("election_offset_seconds", [-0.02, 0.02])
def test_election_counts_for_a_stop_only_if_it_follows_the_signal(election_offset_seconds: float) -> None:
    """The fault waits a second for its target, sends SIGTERM, and is recorded as installed 0.1 s after that."""
    log = make_passing_log()
    fault = msgspec.structs.replace(list_leader_kills(log)[0], family="stop", kind="stop")
    resolved = {"leader": "n1", "nodes": ["n1"]}
    log.schedule = (fault,)
    log.faults.steps = [
        FaultProgress(fault.id, "requested", fault.at - SECOND, resolved),
        FaultProgress(fault.id, "installed", fault.at + SECOND // 10, resolved, {"signal_seconds": 0.1}),
    ]
    log.nodes.elections = [(-1, "n1", 1), (fault.at + round(election_offset_seconds * SECOND), "n2", 2)]
    is_met_by_name = {criterion.name: criterion.met for criterion in evaluate_pass_criteria(log)}
    assert is_met_by_name["elections after kills of the leader"] == (election_offset_seconds > 0)


def test_half_of_the_killed_leaders_must_be_replaced() -> None:
    log = make_passing_log()
    kills = list_leader_kills(log)
    for count in range(len(kills) + 1):
        log = make_passing_log()
        log.nodes.elections = [(-1, "n1", 1)]
        log.faults.steps = [
            msgspec.structs.replace(step, resolved={"leader": "n1", "nodes": ["n1"]}) for step in log.faults.steps
        ]
        log.nodes.elections += [(fault.at + 1, "n1", 2 + at) for at, fault in enumerate(kills[:count])]
        (criterion,) = [
            criterion
            for criterion in evaluate_pass_criteria(log)
            if criterion.name == "elections after kills of the leader"
        ]
        assert criterion.met == (count >= max(1, len(kills) // 2))


def test_reads_must_succeed_during_partitions() -> None:
    log = make_passing_log()
    partitions = [(fault.at, fault.until) for fault in log.schedule if fault.family == "partition"]
    log.operations.completions = [
        completion
        for completion in log.operations.completions
        if not any(start_ns < completion[0] <= end_ns for start_ns, end_ns in partitions)
    ]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "reads answered while the network was cut" in reasons


def test_attainable_criteria_name_the_fault_type_that_they_need() -> None:
    assert find_criteria_needing_longer_run(make_passing_log()) == {}
    log = make_passing_log()
    log.nodes.elections = log.nodes.elections[:1]
    assert [(criterion.name, family) for criterion, family in find_criteria_needing_longer_run(log).items()] == [
        ("elections after kills of the leader", "kill"),
        ("leaders replaced while they slept or were cut off", "partition"),
    ]
    log.faults.types = ("partition", "kill", "pause")
    assert list(find_criteria_needing_longer_run(log).values()) == ["pause", "kill", "partition"]
    partitions = [(fault.at, fault.until) for fault in log.schedule if fault.family == "partition"]
    log = make_passing_log()
    log.operations.completions = [
        completion
        for completion in log.operations.completions
        if not any(start_ns < completion[0] <= end_ns for start_ns, end_ns in partitions)
    ]
    assert list(find_criteria_needing_longer_run(log).values()) == ["partition"]


def test_no_criteria_are_attainable_if_the_run_cannot_pass() -> None:
    """More faults cannot make up for a fault without effect, nor for a baseline with too few operations."""
    log = make_passing_log()
    log.nodes.elections = log.nodes.elections[:1]
    assert find_criteria_needing_longer_run(log)
    log.faults.steps.append(FaultProgress(log.schedule[0].id, "not-bitten", 5 * SECOND))
    assert find_criteria_needing_longer_run(log) == {}
    log = make_passing_log()
    log.nodes.elections = log.nodes.elections[:1]
    log.operations.completions = [
        completion for completion in log.operations.completions if completion[0] > log.times.baseline_end_ns
    ]
    assert find_criteria_needing_longer_run(log) == {}


def test_latest_leader_is_live_until_it_is_killed() -> None:
    log = make_passing_log()
    assert has_live_leader(log)
    (*_, last) = (fault for fault in log.schedule if fault.family == "kill")
    log.faults.steps.append(FaultProgress(last.id, "installed", 28 * SECOND, {"nodes": [log.nodes.elections[-1][1]]}))
    assert not has_live_leader(log)
    log.nodes.elections.append((29 * SECOND, "n2", 99))
    assert has_live_leader(log)
    log.faults.steps.append(FaultProgress(last.id, "installed", 30 * SECOND, {"nodes": ["n2"]}))
    assert not has_live_leader(log)
    log.nodes.elections.append((31 * SECOND, "n2", 99))  # A store without terms reports the same term again.
    assert has_live_leader(log)


def mark_not_reached(log: RunLog, *names: str) -> RunLog:
    """Changes the log so that the triggers of these faults never fired."""
    log.schedule = tuple(
        msgspec.structs.replace(fault, at=Trigger(on="cut", nth=9)) if fault.id in names else fault
        for fault in log.schedule
    )
    log.faults.steps = [step for step in log.faults.steps if step.fault not in names]
    log.faults.steps += [FaultProgress(name, "not-reached", log.times.faults_end_ns) for name in names]
    return log


def test_unreached_fault_is_ignored_if_another_of_its_type_started() -> None:
    """Chaos schedules more triggered faults than can start."""
    kills = [fault.id for fault in make_passing_log().schedule if fault.family == "kill"]
    assert len(kills) > 2
    log = mark_not_reached(make_passing_log(), *kills[1:])
    message = "linearizable; every fault that started took effect and recovered, and the store was tested enough"
    assert decide_outcome(log) == ("pass", message)
    (criterion,) = [criterion for criterion in evaluate_pass_criteria(log) if "that started" in criterion.name]
    assert (criterion.name, criterion.met) == ("kill faults that started", True)
    outcome, reasons = decide_outcome(mark_not_reached(make_passing_log(), *kills))
    assert outcome == "inconclusive"
    message = f"kill faults that started: required at least 1, observed 0 of {len(kills)}; not reached: kill-1 "
    assert f"{message}(kill followers at cut 9) and {len(kills) - 1} more" in reasons
    assert len(reasons.splitlines()) == 1


def test_at_least_one_timed_leader_kill_must_start() -> None:
    """The first kill targets followers. If it takes half of the run to heal, no leader is ever killed."""
    leaders = [fault.id for fault in list_leader_kills(make_passing_log())]
    assert len(leaders) > 1
    for started_count in (0, 1):
        log = make_passing_log()
        late = leaders[started_count:]
        log.faults.steps = [step for step in log.faults.steps if step.fault not in late]
        log.faults.steps += [FaultProgress(fault_id, "not-reached", log.times.faults_end_ns) for fault_id in late]
        outcome, reasons = decide_outcome(log)
        assert outcome == ("pass" if started_count else "inconclusive")
        missed = "elections after kills of the leader: required at least 1, observed none: no kill hit the leader"
        assert (missed in reasons) == (not started_count)


def test_unreached_fault_does_not_prevent_a_liveness_violation() -> None:
    log = mark_not_reached(make_passing_log(), "partition-2")
    log.final.unread_keys = ["r4"]
    outcome, reasons = decide_outcome(log)
    assert outcome == "violation"
    assert reasons.startswith("liveness: ")


def test_election_after_a_kill_without_end_time_counts_until_the_faults_end() -> None:
    log = make_passing_log()
    log.schedule = tuple(msgspec.structs.replace(fault, until=Trigger(on="cut")) for fault in log.schedule)
    log.faults.steps = [step for step in log.faults.steps if step.phase != "healed"]
    assert "elections after kills" not in decide_outcome(log)[1]


def make_log_without_baseline() -> RunLog:
    """Returns the log of a short run without a baseline, as a seed search makes them."""
    log = make_passing_log()
    log.times.baseline_end_ns = 0
    log.operations.completions = [
        (5, "register", "read", "ok"),
        (6, "append", "append", "ok"),
        (7, "append", "read", "fail"),
    ]
    log.nodes.elections = []
    return log


def test_without_baseline_each_workload_needs_one_success() -> None:
    assert decide_outcome(make_log_without_baseline())[0] == "pass"
    log = make_log_without_baseline()
    log.operations.completions = log.operations.completions[::2]
    assert decide_outcome(log) == (
        "inconclusive",
        "not tested enough: append operations answered: required at least 1, observed 0",
    )


def test_without_baseline_one_fault_must_take_effect_and_all_must_heal() -> None:
    log = make_log_without_baseline()
    first = log.schedule[0].id
    log.faults.steps = [step for step in log.faults.steps if step.phase != "bitten" or step.fault == first]
    message = "linearizable; every fault recovered, and the store was tested enough"
    assert decide_outcome(log) == ("pass", message)
    log.faults.steps = [step for step in log.faults.steps if step.phase != "bitten"]
    message = "not tested enough: faults that took effect: required at least 1, observed 0; use another --seed"
    assert decide_outcome(log) == ("inconclusive", message)
    log = make_log_without_baseline()
    log.faults.steps = [step for step in log.faults.steps if (step.fault, step.phase) != (first, "heal-shown")]
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert first in reasons


def test_requested_fault_type_without_a_scheduled_fault_is_inconclusive() -> None:
    log = make_passing_log()
    log.faults.types = ("partition", "kill", "pause")
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "pause faults" in reasons


def test_run_without_final_reads_is_inconclusive() -> None:
    log = make_passing_log()
    log.final.read_count = 0
    assert decide_outcome(log)[0] == "inconclusive"


def test_unread_key_is_a_liveness_violation_unless_the_harness_stalled() -> None:
    log = make_passing_log()
    log.final.unread_keys = ["r4"]
    outcome, reasons = decide_outcome(log)
    assert outcome == "violation"
    assert "liveness" in reasons
    log.machine.worst_stall_ns = 3 * SECOND
    assert decide_outcome(log)[0] == "inconclusive"


@pytest.mark.parametrize(
    "phase, expected_outcome, message",
    [
        ("heal-failed", "infrastructure", "could not be ended: no such link"),
        ("heal-not-shown", "inconclusive", "observed none: the cluster did not recover from it in time (no such link)"),
    ],
)
def test_unhealed_fault_prevents_a_liveness_violation(phase: str, expected_outcome: str, message: str) -> None:
    for fault in make_passing_log().schedule:
        log = make_passing_log()
        log.final.unread_keys = ["r4"]
        log.faults.steps = [
            FaultProgress(step.fault, phase, step.at, evidence={"reason": "no such link"})
            if (step.fault, step.phase) == (fault.id, "heal-shown")
            else step
            for step in log.faults.steps
        ]
        outcome, reasons = decide_outcome(log)
        assert outcome == expected_outcome
        assert message in reasons
        assert fault.id in reasons.splitlines()[0]
        assert "liveness" not in reasons


def test_failed_heal_is_reported_even_if_all_reads_succeeded() -> None:
    log = make_passing_log()
    last = log.faults.steps.pop()
    log.faults.steps.append(FaultProgress(last.fault, "heal-failed", last.at))
    assert decide_outcome(log)[0] == "infrastructure"


@pytest.mark.parametrize("check, expected_outcome", [("exit", "infrastructure"), ("assertion", "violation")])
def test_failure_that_ended_the_run_prevents_a_liveness_violation(check: str, expected_outcome: str) -> None:
    log = make_passing_log()
    log.final.unread_keys = ["r4"]
    log.findings = [Finding(expected_outcome, check, evidence="n3: assertion failed: two leaders")]
    outcome, reasons = decide_outcome(log)
    assert outcome == expected_outcome
    assert "liveness" not in reasons
    assert "final reads after healing" in reasons


@pytest.mark.parametrize("unread_keys, error", [(["r4"], "no leader"), ([], "still loading")])
def test_liveness_violation_quotes_the_error_of_the_missing_reads(unread_keys: list[str], error: str) -> None:
    log = make_passing_log()
    log.final.unread_keys, log.final.unresponsive_nodes = unread_keys, [("register", "n4")]
    log.recovery.start_ns = 28 * SECOND
    for count, seconds, f, node, message in [
        (3, 10, "read", "n4", "during a fault"),
        (3, 29, "write", "n4", "read-only"),
        (2, 29, "read", "n1", "no leader"),
        (1, 29, "read", "n4", "still loading"),
    ]:
        attempt = OperationAttempt(node, error=message)
        log.operations.failed += count * [FailedOperation(seconds * SECOND, "register", f, (attempt,))]
    assert f"the most frequent error: {error};" in decide_outcome(log)[1]
    assert ("1 of 12 final reads" in decide_outcome(log)[1]) == bool(unread_keys)


def test_unresponsive_node_is_a_liveness_violation_unless_the_harness_stalled() -> None:
    log = make_passing_log()
    log.final.unresponsive_nodes = [("register", "n4")]
    outcome, reasons = decide_outcome(log)
    assert outcome == "violation"
    assert "n4 served no read of register" in reasons
    log.machine.worst_stall_ns = 3 * SECOND
    outcome, reasons = decide_outcome(log)
    assert outcome == "inconclusive"
    assert "required 1 of each workload answered or redirected by each, observed n4 answered none" in reasons


def test_safety_violation_outranks_all_other_findings() -> None:
    log = make_passing_log()
    log.faults.steps = []
    log.findings = [Finding("infrastructure", "exit", evidence="n3 died")]
    log.ending.interrupted = True
    verdicts = {"register": ("unknown", "out of time"), "append": ("invalid", "element 4 was lost")}
    outcome, reasons = decide_outcome(log, verdicts)
    assert outcome == "violation"
    assert reasons.startswith("safety: append is not linearizable: element 4 was lost")


def test_eventually_consistent_workload_is_not_called_linearizable() -> None:
    log = RunLog(
        plan=msgspec.structs.replace(PLAN, workloads=("g-set",)),
        schedule=(),
        times=Times(baseline_end_ns=0, faults_end_ns=0),
        ending=Ending(completed=True),
    )
    lacking = Verdict(verdict="invalid", explanation="it lacks 7")
    findings = collect_findings(log, {"g-set": lacking}, RaftCheck())
    assert format_findings_as_lines(findings)[0] == "safety: g-set is not eventually consistent: it lacks 7"
    assert {finding.promise for finding in findings if finding.is_violation} == {"eventually consistent"}
    assert format_findings_as_lines([analyze._pass_finding(log, None)])[0].startswith("eventually consistent; ")


def test_any_success_counts_during_partitions_if_the_workload_never_reads() -> None:
    log = make_passing_log()
    log.plan = msgspec.structs.replace(PLAN, workloads=("unique-ids",))
    log.operations.completions = [
        (at, "unique-ids", "generate", type_) for at, _, _, type_ in log.operations.completions
    ]
    assert decide_outcome(log)[0] == "pass"


def test_failed_assertion_outranks_an_exit_caused_by_the_host() -> None:
    log = make_passing_log()
    log.findings = [Finding("infrastructure", "exit", evidence="n3 died without having been killed")]
    assert decide_outcome(log)[0] == "infrastructure"
    log.findings.append(Finding("violation", "assertion", evidence="n3: assertion failed: two leaders"))
    assert decide_outcome(log)[0] == "violation"


def test_undecided_check_is_inconclusive() -> None:
    assert decide_outcome(make_passing_log(), {"register": ("unknown", "out of time")})[0] == "inconclusive"


@pytest.mark.parametrize("outcomes", list(itertools.product(OUTCOMES, repeat=3)))
def test_worst_outcome_does_not_depend_on_the_order(outcomes: tuple[str, ...]) -> None:
    assert worst_outcome(outcomes) == OUTCOMES[min(OUTCOMES.index(value) for value in outcomes)]
    assert worst_outcome([]) == "inconclusive"


def test_plan_with_too_few_operations_gets_a_warning_with_advice() -> None:
    assert not [*iter_run_option_warnings(Plan(), ())]
    (warning,) = iter_run_option_warnings(Plan(rate=4.0, seconds=10.0), ())
    assert "4 operations per second for 10 s are too few" in warning
    assert warning.endswith("use --rate 20 or more, or --time 50 or longer")
    assert not [
        *iter_run_option_warnings(Plan(rate=10.0, seconds=10.0), ()),
        *iter_run_option_warnings(Plan(rate=4.0, seconds=25.0), ()),
    ]
    assert not [*iter_run_option_warnings(Plan(rate=0, seconds=10.0), ())], "a closed loop sends as many as it can"


@pytest.mark.parametrize(
    "is_chaos, evidence, expected",
    [
        (True, {"reason": "any text", "targets_down": True}, "pass"),
        (True, {"reason": "permission denied"}, "inconclusive"),
        (False, {"reason": "any text", "targets_down": True}, "inconclusive"),
    ],
)
def test_only_chaos_ignores_a_fault_whose_targets_were_down(is_chaos, evidence, expected) -> None:
    log = make_passing_log()
    if is_chaos:
        log.times.baseline_end_ns = 0
    fault = log.schedule[0]
    log.faults.steps = [step for step in log.faults.steps if step.fault != fault.id or step.phase == "requested"]
    log.faults.steps.append(FaultProgress(fault.id, "failed", fault.until, evidence=evidence))
    assert decide_outcome(log)[0] == expected


def test_kills_that_spare_the_leader_get_a_warning_except_in_chaos() -> None:
    plan = Plan(faults=("kill",))
    kills = [msgspec.structs.replace(fault, targets=("one",)) for fault in generate_scenario(plan).faults]
    (warning,) = iter_run_option_warnings(plan, kills)
    assert warning.startswith("no kill in this run aims at the leader")
    assert not [*iter_run_option_warnings(Plan(faults=("chaos",)), kills)]


def test_plan_too_short_for_its_faults_gets_a_warning_with_a_sufficient_time() -> None:
    plan = Plan(faults=("partition", "power", "pause"), seconds=5.0, seed=3)
    (warning,) = iter_run_option_warnings(plan, ())
    match = re.fullmatch(r"5 s are too short for (.+) faults: use --time (\d+) or longer", warning)
    assert match
    assert "pause" in match[1]
    assert not [*iter_run_option_warnings(msgspec.structs.replace(plan, seconds=float(match[2])), ())]
    slow = msgspec.structs.replace(plan, seconds=30.0, time_scale=10.0)
    both = [*iter_run_option_warnings(msgspec.structs.replace(slow, rate=3.0), ())]
    assert "30 s are too short for" in both[0], "no other node could take over in time"
    advised_seconds = [int(warning.removesuffix(" or longer").rpartition("--time ")[2]) for warning in both]
    assert advised_seconds[0] <= advised_seconds[1], "the last advice must remove all warnings"


@pytest.mark.parametrize("family", ["members", "replace"])
def test_membership_is_not_restored_until_the_heal_is_confirmed(family: str) -> None:
    """This happens after Ctrl-C, for example. Fewer disks than a majority may then hold a committed entry."""
    log = make_passing_log()
    first = log.schedule[0]
    log.schedule = (msgspec.structs.replace(first, family=family), *log.schedule[1:])
    assert is_membership_restored(log)
    log.faults.steps = [step for step in log.faults.steps if (step.fault, step.phase) != (first.id, "heal-shown")]
    assert not is_membership_restored(log)
