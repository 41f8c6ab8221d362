"""A pass is earned: whatever was not shown makes a run inconclusive, and nothing hides a violation."""

from __future__ import annotations

import itertools
import re

import msgspec
import pytest

from splitbrain.checker import Verdict
from splitbrain.harness.analysis import analyze
from splitbrain.harness.analysis.client_errors import FailedOperation
from splitbrain.harness.analysis.findings import OUTCOMES, Finding, broken_guarantees, worst_outcome
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria, plan_warnings, unmet_attainable_criteria
from splitbrain.harness.analysis.raft.invariants import RaftCheck
from splitbrain.harness.analysis.run_log import RunLog, has_live_leader, is_membership_restored
from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress, OperationAttempt, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.faults.lifecycle import ALL_TARGETS_DOWN
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.reports.format_findings import format_reasons as in_words
from splitbrain.workloads.catalog import WORKLOADS

NODES = ("n1", "n2", "n3", "n4", "n5")
PLAN = Plan()
KINDS = tuple((name, f) for name in PLAN.workloads for f in WORKLOADS[name].kinds)


def observed() -> RunLog:
    """A run in which everything happened that a pass asks for."""
    schedule = generate_schedule(1, ("partition", "kill"), NODES, 3 * NANOSECONDS, 27 * NANOSECONDS)
    seen = RunLog(
        plan=PLAN,
        schedule=schedule,
        fault_types=("partition", "kill"),
        baseline_end_ns=3 * NANOSECONDS,
        faults_end_ns=27 * NANOSECONDS,
        final_read_count=12,
        completed=True,
    )
    tenth = NANOSECONDS // 10
    seen.completions = [(at * tenth, name, f, "ok") for at in range(1, 280) for name, f in KINDS]
    seen.elections = [(-tenth, "n1", 1)]
    for fault in schedule:
        resolved = {"leader": seen.elections[-1][1], "nodes": [seen.elections[-1][1]]}
        seen.fault_steps += [
            FaultProgress(fault.id, "requested", fault.at),
            FaultProgress(fault.id, "installed", fault.at, resolved),
            FaultProgress(fault.id, "bitten", fault.at + tenth),
            FaultProgress(fault.id, "healed", fault.until),
            FaultProgress(fault.id, "heal-shown", fault.until + tenth),
        ]
        if fault.family == "kill":
            seen.elections.append((fault.at + 5 * tenth, "n2", len(seen.elections) + 1))
    return seen


def outcome(
    seen: RunLog, verdicts: dict[str, tuple[str, str]] | None = None, raft: RaftCheck | None = None
) -> tuple[str, str]:
    given = {
        name: Verdict(verdict=word, explanation=said, reason=said) for name, (word, said) in (verdicts or {}).items()
    }
    found = analyze._findings(seen, raft or RaftCheck(), evaluate_pass_criteria(seen), given)
    return worst_outcome(each.outcome for each in found), "\n".join(in_words(found))


def test_a_run_in_which_everything_was_seen_passes() -> None:
    assert outcome(observed())[0] == "pass"


def test_a_pass_without_faults_does_not_claim_any() -> None:
    seen = observed()
    seen.schedule, seen.fault_types, seen.fault_steps = (), (), []
    assert outcome(seen) == ("pass", "linearizable; the run had no faults, and every coverage requirement was met")


def test_with_a_nemesis_that_does_nothing_no_run_passes() -> None:
    seen = observed()
    seen.fault_steps = [step for step in seen.fault_steps if step.phase == "requested"]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "partition-1 (halves, leader in the minority) took effect: required evidence, observed none\n" in reasons


def test_each_single_fault_must_have_been_shown_to_bite_and_to_heal() -> None:
    for fault, phase in itertools.product(observed().schedule, ("bitten", "heal-shown")):
        seen = observed()
        seen.fault_steps = [step for step in seen.fault_steps if (step.fault, step.phase) != (fault.id, phase)]
        name, reasons = outcome(seen)
        assert name == "inconclusive"
        assert fault.id in reasons


def test_a_run_whose_events_have_a_gap_earns_no_pass() -> None:
    told = "events of n2 may be missing, since they were not read in time: use a lower --rate"
    assert outcome(observed(), raft=RaftCheck(nodes_with_gaps=["n2"])) == ("inconclusive", told)


def test_clients_that_never_get_an_ok_make_no_pass() -> None:
    seen = observed()
    seen.completions = [(end, name, f, "info") for end, name, f, _ in seen.completions]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "register write operations answered before the faults: required at least 5, observed 0" in reasons
    assert "not earned: append operations answered before the faults" in reasons


def fail_writes(log, error, since, until):
    """Turns the register writes of a period into failures with that error."""
    for index, (end, workload, f, _) in enumerate(log.completions):
        if (workload, f) == ("register", "write") and since < end <= until:
            log.completions[index] = end, workload, f, "info"
            log.failed.append(FailedOperation(end, workload, f, (OperationAttempt("n1", error=error),)))


@pytest.mark.parametrize("error, advice", [("timeout", ["use a lower --rate"]), ("permission denied", [])])
def test_a_lower_rate_is_advised_only_for_timeouts_in_a_healthy_cluster(error, advice):
    log = observed()
    fail_writes(log, error, 0, log.baseline_end_ns)
    (missed,) = (requirement for requirement in evaluate_pass_criteria(log) if not requirement.met)
    assert missed.advice.splitlines() == advice


def test_a_higher_rate_is_advised_only_if_too_few_operations_were_sent():
    log = observed()
    log.completions = log.completions[::7]
    assert "use a higher --rate" in outcome(log)[1]
    log = observed()
    fail_writes(log, "timeout", log.baseline_end_ns, log.faults_end_ns)
    name, reasons = outcome(log)
    assert name == "inconclusive"
    assert "--rate" not in reasons
    assert "use fewer --faults" in reasons


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_operation_must_have_been_answered_under_faults(kind: tuple[str, str]) -> None:
    seen = observed()
    seen.completions = [each for each in seen.completions if each[1:3] != kind or each[0] <= seen.baseline_end_ns]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert f"not earned: {' '.join(dict.fromkeys(kind))} operations answered under faults" in reasons


def test_refusals_are_no_answers_under_faults() -> None:
    seen = observed()
    seen.completions = [
        (at, name, f, "fail" if f == "write" and at > seen.baseline_end_ns else type_)
        for at, name, f, type_ in seen.completions
    ]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "register write operations answered under faults" in reasons


def test_a_fault_that_the_cluster_refused_is_missed() -> None:
    seen = observed()
    refused = next(fault for fault in seen.schedule if fault.family == "partition")
    seen.fault_steps = [step for step in seen.fault_steps if step.fault != refused.id]
    seen.fault_steps += [FaultProgress(refused.id, phase, refused.at) for phase in ("requested", "refused")]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert refused.id in reasons


def test_with_no_election_where_the_leader_was_killed_no_run_passes() -> None:
    seen = observed()
    seen.elections = seen.elections[:1]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "elections after kills of the leader" in reasons


def test_an_election_in_an_old_term_is_no_election() -> None:
    seen = observed()
    seen.elections = [(at, node, 1) for at, node, _ in seen.elections]
    assert outcome(seen)[0] == "inconclusive"


def leader_kills(seen: RunLog) -> list[Fault]:
    return [fault for fault in seen.schedule if fault.family == "kill" and fault.targets == ("leader",)]


def test_elections_that_others_forced_do_not_count_as_successions_of_killed_leaders() -> None:
    """Partitions force elections, too: before, one of those stood for each kill."""
    seen = observed()
    kills = leader_kills(seen)
    assert len(kills) > 1
    seen.elections = [(-1, "n1", 1), *((fault.until + 4 * NANOSECONDS, "n1", 2 + at) for at, fault in enumerate(kills))]
    seen.fault_steps = [
        msgspec.structs.replace(step, resolved={"leader": "n1", "nodes": ["n1"]}) for step in seen.fault_steps
    ]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert (
        f"elections after kills of the leader: required at least 1, observed 0 after {len(kills)} such kills" in reasons
    )


def test_a_node_that_stands_in_for_the_leader_is_no_killed_leader() -> None:
    seen = observed()
    stands_in = {"leader": "n1", "nodes": ["n5"], "stands_in_for_leader": "n5"}
    seen.fault_steps = [msgspec.structs.replace(step, resolved=stands_in) for step in seen.fault_steps]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "elections after kills of the leader: required at least 1, observed none: no kill hit the leader" in reasons


def test_half_of_the_killed_leaders_must_have_been_succeeded() -> None:
    seen = observed()
    kills = leader_kills(seen)
    for count in range(len(kills) + 1):
        seen = observed()
        seen.elections = [(-1, "n1", 1)]
        seen.fault_steps = [
            msgspec.structs.replace(step, resolved={"leader": "n1", "nodes": ["n1"]}) for step in seen.fault_steps
        ]
        seen.elections += [(fault.at + 1, "n1", 2 + at) for at, fault in enumerate(kills[:count])]
        (asked,) = [each for each in evaluate_pass_criteria(seen) if each.name == "elections after kills of the leader"]
        assert asked.met == (count >= max(1, len(kills) // 2))


def test_reads_must_have_been_answered_while_the_network_was_cut() -> None:
    seen = observed()
    cuts = [(fault.at, fault.until) for fault in seen.schedule if fault.family == "partition"]
    seen.completions = [each for each in seen.completions if not any(a < each[0] <= b for a, b in cuts)]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "reads answered while the network was cut" in reasons


def test_what_a_longer_run_can_bring_is_named_with_the_family_of_faults_that_it_takes() -> None:
    assert unmet_attainable_criteria(observed()) == {}
    seen = observed()
    seen.elections = seen.elections[:1]
    assert [(floor.name, family) for floor, family in unmet_attainable_criteria(seen).items()] == [
        ("elections after kills of the leader", "kill"),
        ("leaders replaced while they slept or were cut off", "partition"),
    ]
    seen.fault_types = ("partition", "kill", "pause")
    assert list(unmet_attainable_criteria(seen).values()) == ["pause", "kill", "partition"]
    cuts = [(fault.at, fault.until) for fault in seen.schedule if fault.family == "partition"]
    seen = observed()
    seen.completions = [each for each in seen.completions if not any(a < each[0] <= b for a, b in cuts)]
    assert list(unmet_attainable_criteria(seen).values()) == ["partition"]


def test_nothing_is_still_to_come_where_a_pass_is_out_of_reach() -> None:
    """A fault that did not take effect cannot be made good by others, nor can a calibration that is over."""
    seen = observed()
    seen.elections = seen.elections[:1]
    assert unmet_attainable_criteria(seen)
    seen.fault_steps.append(FaultProgress(seen.schedule[0].id, "not-bitten", 5 * NANOSECONDS))
    assert unmet_attainable_criteria(seen) == {}
    seen = observed()
    seen.elections = seen.elections[:1]
    seen.completions = [each for each in seen.completions if each[0] > seen.baseline_end_ns]
    assert unmet_attainable_criteria(seen) == {}


def test_who_was_elected_last_leads_until_it_is_killed() -> None:
    seen = observed()
    assert has_live_leader(seen)
    (*_, last) = (fault for fault in seen.schedule if fault.family == "kill")
    seen.fault_steps.append(FaultProgress(last.id, "installed", 28 * NANOSECONDS, {"nodes": [seen.elections[-1][1]]}))
    assert not has_live_leader(seen)
    seen.elections.append((29 * NANOSECONDS, "n2", 99))
    assert has_live_leader(seen)
    seen.fault_steps.append(FaultProgress(last.id, "installed", 30 * NANOSECONDS, {"nodes": ["n2"]}))
    assert not has_live_leader(seen)
    seen.elections.append((31 * NANOSECONDS, "n2", 99))  # a store without terms
    assert has_live_leader(seen)


def not_reached(seen: RunLog, *names: str) -> RunLog:
    """The same run, in which what these faults waited for did not come."""
    seen.schedule = tuple(
        msgspec.structs.replace(fault, at=Trigger(on="cut", nth=9)) if fault.id in names else fault
        for fault in seen.schedule
    )
    seen.fault_steps = [step for step in seen.fault_steps if step.fault not in names]
    seen.fault_steps += [FaultProgress(name, "not-reached", seen.faults_end_ns) for name in names]
    return seen


def test_a_fault_whose_moment_did_not_come_is_passed_over_as_long_as_one_of_its_family_came() -> None:
    """A storm draws more than can come."""
    kills = [fault.id for fault in observed().schedule if fault.family == "kill"]
    assert len(kills) > 2
    seen = not_reached(observed(), *kills[1:])
    shown = "linearizable; every fault that started took effect and recovered, and every coverage requirement was met"
    assert outcome(seen) == ("pass", shown)
    (told,) = [floor for floor in evaluate_pass_criteria(seen) if "that started" in floor.name]
    assert (told.name, told.met) == ("kill faults that started", True)
    name, reasons = outcome(not_reached(observed(), *kills))
    assert name == "inconclusive"
    words = f"kill faults that started: required at least 1, observed 0 of {len(kills)}; not reached: kill-1 "
    assert f"{words}(kill followers at cut 9) and {len(kills) - 1} more" in reasons
    assert len(reasons.splitlines()) == 1


def test_kills_of_leaders_that_a_slow_machine_had_no_time_for_are_missed_unless_one_came() -> None:
    """The first kill is of followers: where it takes half of the run to heal, no leader is killed any more."""
    leaders = [fault.id for fault in leader_kills(observed())]
    assert len(leaders) > 1
    for came in (0, 1):
        seen = observed()
        late = leaders[came:]
        seen.fault_steps = [step for step in seen.fault_steps if step.fault not in late]
        seen.fault_steps += [FaultProgress(name, "not-reached", seen.faults_end_ns) for name in late]
        name, reasons = outcome(seen)
        assert name == ("pass" if came else "inconclusive")
        missed = "elections after kills of the leader: required at least 1, observed none: no kill hit the leader"
        assert (missed in reasons) == (not came)


def test_a_cluster_that_does_not_answer_breaks_liveness_also_where_a_fault_was_not_reached() -> None:
    seen = not_reached(observed(), "partition-2")
    seen.unread_keys = ["r4"]
    name, reasons = outcome(seen)
    assert name == "violation"
    assert reasons.startswith("liveness: ")


def test_the_election_that_a_kill_forced_may_come_until_the_end_of_the_faults_where_no_time_ends_it() -> None:
    seen = observed()
    seen.schedule = tuple(msgspec.structs.replace(fault, until=Trigger(on="cut")) for fault in seen.schedule)
    seen.fault_steps = [step for step in seen.fault_steps if step.phase != "healed"]
    assert "elections after kills" not in outcome(seen)[1]


def hunt() -> RunLog:
    """A short run without a calibration, as a search makes them by the thousand."""
    seen = observed()
    seen.baseline_end_ns = 0
    seen.completions = [(5, "register", "read", "ok"), (6, "append", "append", "ok"), (7, "append", "read", "fail")]
    seen.elections = []
    return seen


def test_without_a_calibration_each_workload_must_have_been_answered_at_all() -> None:
    assert outcome(hunt())[0] == "pass"
    seen = hunt()
    seen.completions = seen.completions[::2]
    assert outcome(seen) == ("inconclusive", "not earned: append operations answered: required at least 1, observed 0")


def test_without_a_calibration_one_fault_must_have_been_shown_to_bite_and_all_to_heal() -> None:
    seen = hunt()
    first = seen.schedule[0].id
    seen.fault_steps = [step for step in seen.fault_steps if step.phase != "bitten" or step.fault == first]
    shown = "linearizable; every fault recovered, and every coverage requirement was met"
    assert outcome(seen) == ("pass", shown)
    seen.fault_steps = [step for step in seen.fault_steps if step.phase != "bitten"]
    told = "not earned: faults that took effect: required at least 1, observed 0; use another --seed"
    assert outcome(seen) == ("inconclusive", told)
    seen = hunt()
    seen.fault_steps = [step for step in seen.fault_steps if (step.fault, step.phase) != (first, "heal-shown")]
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert first in reasons


def test_a_family_that_was_asked_for_but_never_scheduled_is_named() -> None:
    seen = observed()
    seen.fault_types = ("partition", "kill", "pause")
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert "pause faults" in reasons


def test_final_reads_that_were_never_asked_make_no_pass() -> None:
    seen = observed()
    seen.final_read_count = 0
    assert outcome(seen)[0] == "inconclusive"


def test_a_healed_cluster_that_does_not_answer_breaks_liveness_unless_the_machine_itself_stalled() -> None:
    seen = observed()
    seen.unread_keys = ["r4"]
    name, reasons = outcome(seen)
    assert name == "violation"
    assert "liveness" in reasons
    seen.worst_stall_ns = 3 * NANOSECONDS
    assert outcome(seen)[0] == "inconclusive"


@pytest.mark.parametrize(
    "phase, asked, words",
    [
        ("heal-failed", "infrastructure", "could not be ended: no such link"),
        ("heal-not-shown", "inconclusive", "observed none: the cluster did not recover from it in time (no such link)"),
    ],
)
def test_a_cluster_that_was_not_shown_to_be_healed_breaks_no_liveness(phase: str, asked: str, words: str) -> None:
    for fault in observed().schedule:
        seen = observed()
        seen.unread_keys = ["r4"]
        seen.fault_steps = [
            FaultProgress(step.fault, phase, step.at, evidence={"reason": "no such link"})
            if (step.fault, step.phase) == (fault.id, "heal-shown")
            else step
            for step in seen.fault_steps
        ]
        name, reasons = outcome(seen)
        assert name == asked
        assert words in reasons
        assert fault.id in reasons.splitlines()[0]
        assert "liveness" not in reasons


def test_a_heal_that_failed_is_told_though_everything_was_answered() -> None:
    seen = observed()
    last = seen.fault_steps.pop()
    seen.fault_steps.append(FaultProgress(last.fault, "heal-failed", last.at))
    assert outcome(seen)[0] == "infrastructure"


@pytest.mark.parametrize(
    "what, asked", [("trouble", "infrastructure"), ("exit", "infrastructure"), ("assertion", "violation")]
)
def test_whatever_else_kept_the_cluster_from_answering_breaks_no_liveness(what: str, asked: str) -> None:
    seen = observed()
    seen.unread_keys = ["r4"]
    seen.findings = [Finding(asked, what, evidence="n3: assertion failed: two leaders")]
    name, reasons = outcome(seen)
    assert name == asked
    assert "liveness" not in reasons
    assert "final reads after healing" in reasons


def test_a_node_that_answered_no_final_read_earns_no_pass_and_breaks_liveness_only_if_nothing_else_can_have() -> None:
    seen = observed()
    seen.unresponsive_nodes = [("register", "n4")]
    name, reasons = outcome(seen)
    assert name == "violation"
    assert "n4 answered no read of register" in reasons
    seen.worst_stall_ns = 3 * NANOSECONDS
    name, reasons = outcome(seen)
    assert name == "inconclusive"
    assert (
        "final reads at every node: required 1 of each workload answered by each, observed n4 answered none" in reasons
    )


def test_a_safety_violation_is_never_hidden() -> None:
    seen = observed()
    seen.fault_steps = []
    seen.findings = [Finding("infrastructure", "exit", evidence="n3 died")]
    seen.interrupted = True
    verdicts = {"register": ("unknown", "out of time"), "append": ("invalid", "element 4 was lost")}
    name, reasons = outcome(seen, verdicts)
    assert name == "violation"
    assert reasons.startswith("safety: append is not linearizable: element 4 was lost")


def test_workloads_that_ask_for_agreement_in_the_end_are_not_called_linearizable() -> None:
    seen = RunLog(msgspec.structs.replace(PLAN, workloads=("g-set",)), (), 0, 0, completed=True)
    lacking = Verdict(verdict="invalid", explanation="it lacks 7")
    found = analyze._findings(seen, RaftCheck(), [], {"g-set": lacking})
    assert in_words(found)[0] == "safety: g-set is not eventually consistent: it lacks 7"
    assert broken_guarantees(found) == {"not eventually consistent"}
    assert in_words(analyze._findings(seen, RaftCheck(), [], {}))[0].startswith("eventually consistent; ")


def test_of_a_workload_without_reads_any_answer_counts_while_the_network_was_cut() -> None:
    seen = observed()
    seen.plan = msgspec.structs.replace(PLAN, workloads=("unique-ids",))
    seen.completions = [(at, "unique-ids", "generate", type_) for at, _, _, type_ in seen.completions]
    assert outcome(seen)[0] == "pass"


def test_a_node_that_dies_by_itself_is_infrastructure_and_one_whose_assertion_failed_a_violation() -> None:
    seen = observed()
    seen.findings = [Finding("infrastructure", "exit", evidence="n3 died without having been killed")]
    assert outcome(seen)[0] == "infrastructure"
    seen.findings.append(Finding("violation", "assertion", evidence="n3: assertion failed: two leaders"))
    assert outcome(seen)[0] == "violation"


def test_an_undecided_check_is_no_pass() -> None:
    assert outcome(observed(), {"register": ("unknown", "out of time")})[0] == "inconclusive"


@pytest.mark.parametrize("many", list(itertools.product(OUTCOMES, repeat=3)))
def test_the_worst_of_several_outcomes(many: tuple[str, ...]) -> None:
    """Violation > infrastructure > inconclusive > pass, in whatever order they come."""
    assert worst_outcome(many) == OUTCOMES[min(OUTCOMES.index(each) for each in many)]
    assert worst_outcome([]) == "inconclusive"


def test_a_plan_with_too_few_operations_for_a_pass_is_warned_about_with_what_to_change() -> None:
    assert not [*plan_warnings(Plan(), ())]
    (told,) = plan_warnings(Plan(rate=4.0, seconds=10.0), ())
    assert "4 operations per second for 10 s are too few" in told
    assert told.endswith("use --rate 20 or more, or --time 50 or longer")
    assert not [*plan_warnings(Plan(rate=10.0, seconds=10.0), ()), *plan_warnings(Plan(rate=4.0, seconds=25.0), ())]
    assert not [*plan_warnings(Plan(rate=0, seconds=10.0), ())], "a closed loop asks as much as it can"


@pytest.mark.parametrize(
    "is_chaos, reason, expected",
    [
        (True, ALL_TARGETS_DOWN, "pass"),
        (True, "permission denied", "inconclusive"),
        (False, ALL_TARGETS_DOWN, "inconclusive"),
    ],
)
def test_only_chaos_passes_over_a_fault_whose_nodes_were_down(is_chaos, reason, expected) -> None:
    log = observed()
    if is_chaos:
        log.baseline_end_ns = 0
    fault = log.schedule[0]
    log.fault_steps = [step for step in log.fault_steps if step.fault != fault.id or step.phase == "requested"]
    log.fault_steps.append(FaultProgress(fault.id, "failed", fault.until, evidence={"reason": reason}))
    assert outcome(log)[0] == expected


def test_kills_that_spare_the_leader_are_warned_about_except_in_chaos() -> None:
    plan = Plan(faults=("kill",))
    kills = [msgspec.structs.replace(fault, targets=("one",)) for fault in generate_scenario(plan).faults]
    (warning,) = plan_warnings(plan, kills)
    assert warning.startswith("no kill in this run aims at the leader")
    assert not [*plan_warnings(Plan(faults=("chaos",)), kills)]


def test_a_plan_without_time_for_all_its_faults_is_warned_about_with_the_time_that_would_do() -> None:
    plan = Plan(faults=("partition", "power", "pause"), seconds=5.0, seed=3)
    (told,) = plan_warnings(plan, ())
    named = re.fullmatch(r"5 s are too short for (.+) faults: use --time (\d+) or longer", told)
    assert named
    assert "pause" in named[1]
    assert not [*plan_warnings(msgspec.structs.replace(plan, seconds=float(named[2])), ())]
    slow = msgspec.structs.replace(plan, seconds=30.0, time_scale=10.0)
    both = [*plan_warnings(msgspec.structs.replace(slow, rate=3.0), ())]
    assert "30 s are too short for" in both[0], "no other node could take over in time"
    asked = [int(each.removesuffix(" or longer").rpartition("--time ")[2]) for each in both]
    assert asked[0] <= asked[1], "what the last one says helps against all of it"


@pytest.mark.parametrize("family", ["members", "replace"])
def test_who_was_taken_out_and_is_not_back_leaves_the_majority_unknown(family: str) -> None:
    """After Ctrl-C, for example: fewer disks may hold a commit then."""
    seen = observed()
    first = seen.schedule[0]
    seen.schedule = (msgspec.structs.replace(first, family=family), *seen.schedule[1:])
    assert is_membership_restored(seen)
    seen.fault_steps = [step for step in seen.fault_steps if (step.fault, step.phase) != (first.id, "heal-shown")]
    assert not is_membership_restored(seen)
