"""Tests that each invariant is violated by a node with one specific bug, and that the violation names that bug.

An invariant that no run has ever violated proves nothing. `tests/raftnode/test_core_properties.py` shows the opposite
direction: under the same checker, a correct node violates none of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode import configuration, elections
from splitbrain.raftnode.machine import KEY_VALUE, execute_command
from splitbrain.raftnode.messages import (
    Answer,
    AppendEntries,
    Arrived,
    Change,
    Configuration,
    Effect,
    Entry,
    Event,
    Limits,
    Member,
    Persist,
    Put,
    RequestVote,
)
from splitbrain.raftnode.replica import CANDIDATE, Core, truncate_log
from splitbrain.raftnode.safety_rules import RAFT, Rules
from tests.support.harness.invariant_fixtures import (
    create_checked_cluster,
    find_random_violations,
    find_violation,
    get_invariant_checker,
    tamper_with_steps,
    tick_all_nodes,
)
from tests.support.raftnode.buggy_builds import buggy_build
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import MemoryCluster
from tests.support.raftnode.scenario_runner import run_scenario

WRONG_STATE_MESSAGE = "has applied entry"


def buggy_rules(bug: str) -> Rules:
    return buggy_build(bug).rules


# --- Buggy rules under random schedules ---


# Most invariants are checked in several places. The part of the message identifies the check that must fire.
@pytest.mark.parametrize(
    "rule, message_part, rules",
    [
        ("leader-completeness", "without what is committed up to", buggy_rules("vote-for-stale-log")),
        pytest.param(
            "state-machine-safety",
            "that differs from the committed log",
            buggy_rules("commit-past-match"),
            marks=pytest.mark.thorough,
        ),
        ("state-machine-safety", "truncates its log", buggy_rules("truncates-on-reorder")),
        ("log-matching", "differs from another log", buggy_rules("no-prev-check")),
        ("commit-on-quorum", "which is on the disk of", buggy_rules("leader-counts-unsynced-self")),
        ("commit-on-quorum", "by counting, as leader of", buggy_rules("commits-older-term")),
        (
            "commit-on-quorum",
            "no leader has committed it",
            replace(RAFT, compute_follower_commit_index=lambda _commit, matched_index, _last: matched_index),
        ),
        ("commit-not-late", "has committed 0 only", replace(RAFT, may_commit=lambda *_: False)),
        ("match-is-true", "whose log differs up to there", buggy_rules("ack-past-check")),
        ("match-is-true", "which already has index", buggy_rules("next-below-match")),
        ("match-is-true", "believes that", buggy_rules("truncates-on-reorder")),
        ("promise-kept", "acknowledges index", buggy_rules("no-prev-check")),
        ("form", "is committed", buggy_rules("applies-on-append")),
        pytest.param(
            "match-is-true",
            "its disk does not have it",
            buggy_rules("stale-persist-counts"),
            marks=pytest.mark.thorough,
        ),
        ("one-vote-a-term", "has voted for", buggy_rules("vote-twice")),
        ("one-vote-a-term", "and now for none", buggy_rules("vote-cleared-by-step-down")),
        pytest.param("form", "after one of term", buggy_rules("keeps-tail-after-conflict"), marks=pytest.mark.thorough),
        ("same-state", WRONG_STATE_MESSAGE, buggy_rules("apply-skips-one")),
        ("terms-rule", "and stays in term", buggy_rules("ignores-higher-term")),
        ("terms-rule", "sends a message of term", buggy_rules("obeys-older-term")),
        ("prevote-quorum", "pre-votes of its last round", buggy_rules("quorum-half")),
        ("vote-withheld", "its pre-vote, and heard from", buggy_rules("prevote-ignores-live-leader")),
        pytest.param(
            "vote-withheld",
            "its vote, and heard from",
            replace(RAFT, has_heard_from_leader_recently=lambda *arguments: arguments[-1]),
            marks=pytest.mark.thorough,
        ),
        ("vote-quorum", "votes reached it", buggy_rules("quorum-half")),
        ("read-safety", "was committed when the read arrived", buggy_rules("follower-read-no-wait")),
        ("read-safety", "was committed when the read arrived", buggy_rules("read-before-noop")),
        ("exactly-once", "the result of a different entry", buggy_rules("reply-by-index")),
        (
            "exactly-once",
            "was overwritten; it is committed",
            replace(RAFT, is_entry_that_client_proposed=lambda *_: False),
        ),
    ],
)
def test_buggy_rule_violates_the_matching_invariant(rule: str, message_part: str, rules: Rules) -> None:
    violation = find_violation(rule, message_part, rules=rules)
    assert violation.node in {"n1", "n2", "n3", "n4", "n5"}
    assert violation.message.startswith(f"{violation.node} ")
    assert str(violation) == f"{rule}: {violation.message}"


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "bug, rule, cause, explanation",
    [
        (
            "leader-counts-unsynced-self",
            "commit-on-quorum",
            "own-copy",
            "counts its own copy, which is not on its disk",
        ),
        ("leader-counts-itself-twice", "commit-on-quorum", "one-too-few", "one copy too few"),
        ("quorum-half", "prevote-quorum", "too-few", "too few for a majority"),
        ("votes-counted-by-message", "prevote-quorum", "repeated-vote", "a vote that comes twice counts once"),
        ("read-before-noop", "read-safety", "new-leader", "must commit an entry of its own term before it answers"),
        ("follower-read-no-wait", "read-safety", "not-applied", "as a follower it must wait until it has applied"),
        ("obeys-older-term", "terms-rule", "obeys-earlier", "it must ignore AppendEntries of an earlier term"),
        ("ignores-higher-term", "terms-rule", "ignores-higher-term", "it must adopt a higher term"),
        ("no-prev-check", "promise-kept", "gap", "it must reject entries that leave a gap"),
        ("vote-for-stale-log", "leader-completeness", "shorter-log", "its log is shorter"),
        ("apply-skips-one", "same-state", "entry-left-out", "an entry was left out"),
        ("nondeterministic-apply", "same-state", "another-order", "it has applied entries out of log order"),
        pytest.param(
            "ack-past-check",
            "state-machine-safety",
            "not-compared",
            "its leader has compared the logs up to",
            marks=pytest.mark.thorough,
        ),
    ],
)
def test_violation_names_and_explains_its_probable_cause(bug: str, rule: str, cause: str, explanation: str) -> None:
    assert find_violation(rule, explanation, rules=buggy_rules(bug)).cause == cause


@pytest.mark.thorough
def test_same_schedules_give_the_same_violations() -> None:
    rules = buggy_rules("truncates-on-reorder")
    first, second = ([str(violation) for violation in islice(find_random_violations(rules=rules), 6)] for _ in range(2))
    assert first == second
    assert len(first) == 6


def test_pre_vote_that_raises_the_term_violates_prevote_leaves_no_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    original_handler = elections.on_request_vote

    def adopt_term_of_pre_vote(core: Core, now: int, message: RequestVote) -> None:
        if message.pre and message.term > core.term:
            elections.become_follower(core, now, message.term, "", "a pre-candidate has a higher term")
        original_handler(core, now, message)

    monkeypatch.setattr(elections, "on_request_vote", adopt_term_of_pre_vote)
    find_violation("prevote-leaves-no-trace", "although no message requires that term")


def test_nondeterministic_state_machine_violates_same_state() -> None:
    call_count = 0

    def corrupt_fifth_command(data: dict[str, Any], command: Any, index: int) -> Answer:
        nonlocal call_count
        call_count += 1
        return execute_command(data, Put(command.key, [call_count]) if call_count == 5 else command, index)

    find_violation("same-state", WRONG_STATE_MESSAGE, machine=replace(KEY_VALUE, execute_command=corrupt_fifth_command))


@pytest.mark.thorough
@pytest.mark.parametrize("message_part", [WRONG_STATE_MESSAGE, "a correct state machine gives"])
def test_request_applied_twice_violates_exactly_once_in_the_state_or_the_response(message_part: str) -> None:
    find_violation("exactly-once", message_part, machine=buggy_build("no-dedup").machine)


# --- Directed runs for bugs that random schedules do not reach ---


def test_pre_vote_of_an_earlier_round_violates_prevote_quorum() -> None:
    """Reproduces tikv/raft-rs#83; see thesis 9.6."""
    cluster = tick_all_nodes(create_checked_cluster(3, rules=buggy_rules("prevote-old-round")))
    cluster.tick("n1")
    cluster.deliver_all(only_to=["n2", "n3"])
    delayed_grants = [packet for packet in cluster.network if packet.to == "n1"]
    cluster.network.clear()
    cluster.tick("n1")
    with pytest.raises(InvariantViolation, match=r"^prevote-quorum: n1 starts an election in term 1 after 1 pre-votes"):
        cluster.deliver(delayed_grants[0])


def test_duplicated_vote_that_counts_twice_violates_vote_quorum() -> None:
    """Reproduces ktoso/akka-raft#45."""
    cluster = tick_all_nodes(create_checked_cluster(5, rules=buggy_rules("votes-counted-by-message"), pre_vote=False))
    cluster.tick("n1")
    cluster.deliver_all(only_to=["n2"])
    (vote,) = (packet for packet in cluster.network if packet.to == "n1")
    cluster.network.append(vote)
    with pytest.raises(InvariantViolation, match=r"^vote-quorum: n1 leads term 1 of 5 nodes, but 2 votes reached it"):
        cluster.deliver_all(only_to=["n1"])


def test_leader_that_names_no_leader_violates_leader_is_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    become_leader = elections._become_leader

    def become_leader_without_recording_it(core: Core, now: int) -> None:
        become_leader(core, now)
        core.leader = ""

    monkeypatch.setattr(elections, "_become_leader", become_leader_without_recording_it)
    with pytest.raises(InvariantViolation, match=r"^leader-is-itself: n1 leads term 1, follows '', voted for 'n1'"):
        create_checked_cluster(3).elect("n1")


def test_two_leaders_in_one_term_violate_election_safety() -> None:
    """Each half has its own configuration, so both elections have a quorum and no other invariant is violated."""
    checker = LazyInvariantWatch()
    first_half = MemoryCluster(["n1", "n2"], Limits(), watcher=checker)
    second_half = MemoryCluster(["n3", "n4"], Limits(), watcher=checker)
    first_half.elect("n1")
    with pytest.raises(InvariantViolation, match=r"^election-safety: n3 leads term 1, which n1 leads") as caught:
        second_half.elect("n3")
    assert (caught.value.rule, caught.value.node) == ("election-safety", "n3")


def run_membership_change(change: Change) -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.submit("n1", change)
    for _ in range(5):
        cluster.heartbeat("n1")
    assert cluster.replies, "the change got no response"


def test_direct_change_of_the_voters_violates_joint_consensus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(configuration, "build_joint_configuration", lambda _current, target: target)
    with pytest.raises(InvariantViolation, match=r"^joint-consensus: n1 .* changes the voters without a joint one"):
        run_membership_change(Change(remove=("n3",)))


def test_success_of_an_incomplete_membership_change_violates_change_made(monkeypatch: pytest.MonkeyPatch) -> None:
    target_configuration = configuration.build_target_configuration

    def ignore_removals(current: Configuration, change: Change) -> Configuration:
        return target_configuration(current, msgspec.structs.replace(change, remove=()))

    monkeypatch.setattr(configuration, "build_target_configuration", ignore_removals)
    with pytest.raises(InvariantViolation, match=r"^change-made: n1 answers Change"):
        run_membership_change(Change(voters=(Member("n2", "new:1"),), remove=("n3",)))


def test_transfer_vote_request_without_timeout_now_violates_transfer_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a request would get votes from nodes that still hear from their leader (thesis 3.10)."""
    request_votes = elections._request_votes

    def request_votes_as_transfer(core: Core, term: int, *, pre: bool, transfer: bool = False) -> None:
        request_votes(core, term, pre=pre, transfer=transfer or not pre)

    monkeypatch.setattr(elections, "_request_votes", request_votes_as_transfer)
    with pytest.raises(InvariantViolation, match=r"^transfer-told: n1 requests votes in term 1"):
        create_checked_cluster(3).elect("n1")


def test_leader_that_truncates_its_log_violates_leader_append_only() -> None:
    def truncate_log_and_admit(command: Any, _current: Any) -> Any:
        core = cluster.nodes["n1"].core
        truncate_log(core, core.log.last_index)
        return command

    cluster = create_checked_cluster(3, rules=replace(RAFT, prepare_command_for_log=truncate_log_and_admit))
    cluster.elect("n1")
    with pytest.raises(InvariantViolation, match=r"^leader-append-only: n1 leads term 1 and truncates .* index 1 on"):
        cluster.submit("n1", Put("x", 1))


def test_late_commit_of_an_entry_that_the_new_leader_lacks_violates_leader_completeness() -> None:
    """Node n2 is elected with a stale log, and only then does n1 learn that its own entry is on a majority."""
    rules = buggy_rules("vote-for-stale-log")
    cluster = create_checked_cluster(3, rules=rules, pre_vote=False, sticky=False, check_quorum=0)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all(only_to=["n3"])
    delayed_acknowledgements = [packet for packet in cluster.network if (packet.source, packet.to) == ("n3", "n1")]
    cluster.network.clear()
    cluster.cut("n2", "n1")
    cluster.tick("n2")
    for node in ("n3", "n2"):
        cluster.deliver_all(only_to=[node])
    with pytest.raises(
        InvariantViolation, match=r"^leader-completeness: n1 commits index 2 in term 1; n2 leads term 2"
    ):
        cluster.deliver(delayed_acknowledgements[-1])


@pytest.mark.parametrize(
    "rule, message_part, corrupt",
    [
        ("monotonic", "falls from commit 1 to 0", lambda core: setattr(core, "commit", 0)),
        ("monotonic", "falls from applied 1 to 0", lambda core: setattr(core, "applied", 0)),
        ("monotonic", "falls from term 1 to 0", lambda core: setattr(core, "term", 0)),
        ("form", "in a log that ends at 1", lambda core: setattr(core, "commit", 7)),
        ("form", "changes its log without persisting it", lambda core: core.log.cut(1)),
        ("terms-rule", "although no message requires that term", lambda core: setattr(core, "term", 9)),
        ("terms-rule", "follows n3 in term 1, which n1 leads", lambda core: setattr(core, "leader", "n3")),
        ("one-vote-a-term", "has voted for n1 in term 1, and now for n2", lambda core: setattr(core, "vote", "n2")),
        ("one-vote-a-term", "candidate in term 1 and has voted for n1", lambda core: setattr(core, "role", CANDIDATE)),
    ],
)
def test_step_that_corrupts_a_follower_violates_the_matching_invariant(
    rule: str, message_part: str, corrupt: Callable[[Core], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    tamper_with_steps(monkeypatch, "n2", lambda core, _event, _effects: corrupt(core))

    def run_step_of_n2() -> None:
        if rule == "terms-rule":
            cluster.tick("n2")
        else:
            cluster.step("n2", Arrived())

    with pytest.raises(InvariantViolation, match=message_part) as caught:
        run_step_of_n2()
    assert (caught.value.rule, caught.value.node) == (rule, "n2")


def test_step_that_skips_a_persist_number_violates_form(monkeypatch: pytest.MonkeyPatch) -> None:
    def count_extra_persist(core: Core, _event: Event, effects: list[Effect]) -> None:
        if any(isinstance(effect, Persist) for effect in effects):
            core.issued += 1

    cluster = create_checked_cluster(3)
    tamper_with_steps(monkeypatch, "n1", count_extra_persist)
    with pytest.raises(InvariantViolation, match=r"^form: n1 issues persist 2 after 0; a step may issue only one"):
        cluster.elect("n1")


def test_persist_that_omits_appended_entries_violates_form(monkeypatch: pytest.MonkeyPatch) -> None:
    def drop_entries_from_persist(_core: Core, _event: Event, effects: list[Effect]) -> None:
        if effects and isinstance(effects[0], Persist):
            effects[0] = Persist(effects[0].number, effects[0].hard_state, effects[0].first)

    cluster = create_checked_cluster(3)
    tamper_with_steps(monkeypatch, "n2", drop_entries_from_persist)
    with pytest.raises(InvariantViolation, match=r"^form: n2 writes entries 1\.\.0 of a log 0\.\.1"):
        cluster.elect("n1")


def test_unrequested_vote_in_the_first_step_violates_terms_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    tamper_with_steps(monkeypatch, "n2", lambda core, _event, _effects: setattr(core, "vote", "n3"))
    with pytest.raises(InvariantViolation, match=r"^terms-rule: n2 votes for n3 in term 0, which did not ask for it"):
        tick_all_nodes(create_checked_cluster(3))


@pytest.mark.parametrize(
    "entry_term, message",
    [
        (3, "form: n2 has an entry of term 3 in term 1"),
        (0, "form: n2 has an entry of term 0 at index 2 after one of term 1"),
    ],
)
def test_entry_with_a_future_or_falling_term_violates_form(entry_term: int, message: str) -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    append = AppendEntries(1, "n1", 1, 1, (Entry(entry_term, Put("x", 1)),), 0, 1)
    with pytest.raises(InvariantViolation, match=f"^{message}"):
        cluster.step("n2", Arrived((append,)))


def test_leader_that_counts_an_acknowledgement_of_an_earlier_term_violates_terms_rule() -> None:
    cluster = create_checked_cluster(5, rules=buggy_rules("reply-of-old-term"))
    cluster.elect("n1")
    cluster.isolate("n1", "n2")
    for value in range(3):
        cluster.submit("n1", Put("x", value))
    cluster.deliver_all(only_to=["n2"])
    delayed_acknowledgement = cluster.network[-1]
    cluster.network.clear()
    cluster.elect("n3")
    cluster.heal()
    for _ in range(3):
        cluster.heartbeat("n3")
    cluster.isolate("n2")
    cluster.elect("n1")
    with pytest.raises(InvariantViolation, match=r"is in term \d+, and obeys messages of an earlier one") as caught:
        cluster.step("n1", Arrived((delayed_acknowledgement.message,)))
    assert (caught.value.rule, caught.value.cause, caught.value.node) == ("terms-rule", "obeys-earlier", "n1")


# --- Correct behaviour that could be mistaken for a violation ---


def test_leader_may_commit_an_entry_that_is_not_on_its_own_disk() -> None:
    """A majority of other nodes is enough (thesis 10.2.1), so the leader may even lose the entry in a crash."""
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.lagging.add("n1")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all()
    assert (cluster.nodes["n1"].core.commit, cluster.nodes["n1"].core.durable) == (2, 1)
    cluster.restart("n1")
    assert len(cluster.nodes["n1"].entries) == 1
    get_invariant_checker(cluster).run_full_check()


def test_disk_of_a_crashed_follower_counts_towards_the_quorum() -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.isolate("n3")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all(only_to=["n2"])
    cluster.crash("n2")
    cluster.deliver_all()
    assert cluster.nodes["n1"].core.commit == 2
    get_invariant_checker(cluster).run_full_check()


def test_later_leader_may_overwrite_an_acknowledged_but_uncommitted_entry() -> None:
    cluster = create_checked_cluster(5)
    cluster.elect("n1")
    cluster.isolate("n1", "n2")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all()
    cluster.elect("n3")
    cluster.heal()
    for _ in range(3):
        cluster.heartbeat("n3")
    assert cluster.nodes["n2"].core.log.term_at(2) == 2
    cluster.restart("n2")
    get_invariant_checker(cluster).run_full_check()


def test_checker_accepts_nodes_that_start_with_preset_logs() -> None:
    script = "# Preset logs.\n> cluster 3\n> preset n1 1,2 2\n> preset n2 1 1\n> preset n3 1 1\n> elect n1\n> log\n"
    assert "n3: 1@1 2@2 3@3" in run_scenario(script)


def test_voter_without_leases_may_vote_while_other_voters_back_the_lease() -> None:
    """In this scenario, the lease comes from a round that another voter acknowledged before it was partitioned away."""
    scenario = decode_scenario(Path(__file__).with_name("lease_by_others.json").read_bytes())
    assert simulate(scenario).failure is None
