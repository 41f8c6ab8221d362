"""Each invariant is broken by a node that is wrong in one thing, and its name and sentence say which it is.

An invariant that no run has ever tripped proves nothing; one that the right node trips is none. That the right node
does not is shown by `tests/raftnode/test_core_properties.py`, whose schedules run under the same watch.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace as replaced

from splitbrain.harness.driver.scenario import decode_scenario
from splitbrain.harness.sim.invariants.step_checks import InvariantViolation
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode import configuration, elections
from splitbrain.raftnode.machine import KEY_VALUE, execute_command
from splitbrain.raftnode.messages import (
    Answer,
    AppendEntries,
    Arrived,
    Change,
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
from splitbrain.raftnode.rules import RAFT, Rules
from tests.support.harness.invariant_fixtures import (
    create_checked_cluster,
    find_random_violations,
    find_violation,
    tamper_with_steps,
    tick_all_nodes,
)
from tests.support.raftnode.buggy_builds import buggy_build
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import MemoryCluster
from tests.support.raftnode.scenario_runner import run_scenario

# --- wrong rules, found by random schedules ----------------------------------------------------------------------------------


def never(*_: Any) -> bool:
    return False


LATER = pytest.mark.thorough


@pytest.mark.parametrize(
    "name,sentence,rules",
    [
        ("leader-completeness", "without what is committed up to", buggy_build("vote-for-stale-log").rules),
        pytest.param(
            "state-machine-safety", "commits another log", buggy_build("commit-past-match").rules, marks=LATER
        ),
        ("state-machine-safety", "cuts its log", buggy_build("truncates-on-reorder").rules),
        ("log-matching", "has another log up to", buggy_build("no-prev-check").rules),
        ("commit-on-quorum", "which is on the disk of", buggy_build("leader-counts-unsynced-self").rules),
        ("commit-on-quorum", "by counting, as leader of", buggy_build("commits-older-term").rules),
        (
            "commit-on-quorum",
            "no leader has committed it",
            replace(RAFT, follower_commit=lambda _commit, checked, _last: checked),
        ),
        ("commit-not-late", "has committed 0 only", replace(RAFT, may_commit=never)),
        ("match-is-true", "whose log is another one", buggy_build("ack-past-check").rules),
        ("match-is-true", "next, which has", buggy_build("next-below-match").rules),
        ("match-is-true", "whose disk differs", buggy_build("truncates-on-reorder").rules),
        ("promise-kept", "acknowledges index", buggy_build("no-prev-check").rules),
        ("form", "is committed", buggy_build("applies-on-append").rules),
        pytest.param(
            "match-is-true", "its disk does not have it", buggy_build("stale-persist-counts").rules, marks=LATER
        ),
        ("one-vote-a-term", "has voted for", buggy_build("vote-twice").rules),
        ("one-vote-a-term", "and now for none", buggy_build("vote-cleared-by-step-down").rules),
        ("form", "behind one of term", buggy_build("keeps-tail-after-conflict").rules),
        ("same-state", "has another state than a right machine", buggy_build("apply-skips-one").rules),
        ("terms-rule", "and stays in term", buggy_build("ignores-higher-term").rules),
        ("terms-rule", "speaks as of term", buggy_build("obeys-older-term").rules),
        ("prevote-quorum", "pre-votes of its last round", buggy_build("quorum-half").rules),
        ("vote-withheld", "its pre-vote, and has heard", buggy_build("prevote-ignores-live-leader").rules),
        pytest.param(
            "vote-withheld",
            "its vote, and has heard",
            replace(RAFT, hears_leader=lambda *asked: asked[-1]),
            marks=LATER,
        ),
        ("vote-quorum", "votes reached it", buggy_build("quorum-half").rules),
        ("read-safety", "was committed when it was asked", buggy_build("follower-read-no-wait").rules),
        ("read-safety", "was committed when it was asked", buggy_build("read-before-noop").rules),
        ("exactly-once", "what became of another's entry", buggy_build("reply-by-index").rules),
        ("exactly-once", "was overwritten; it is committed", replace(RAFT, same_entry=never)),
    ],
)
def test_a_wrong_rule_breaks_the_invariant_that_names_it(name: str, sentence: str, rules: Rules) -> None:
    found = find_violation(name, sentence, rules=rules)
    assert found.node in {"n1", "n2", "n3", "n4", "n5"}
    assert found.message.startswith(f"{found.node} ")
    assert str(found) == f"{name}: {found.message}"


@pytest.mark.parametrize(
    "bug, name, cause",
    [
        ("leader-counts-unsynced-self", "commit-on-quorum", "counts its own copy, which is not on its disk yet"),
        ("leader-counts-itself-twice", "commit-on-quorum", "one copy too few"),
        ("quorum-half", "prevote-quorum", "too few for a majority"),
        ("votes-counted-by-message", "prevote-quorum", "one that comes twice counts once"),
        ("read-before-noop", "read-safety", "must commit an entry of its own term before it answers reads"),
        ("follower-read-no-wait", "read-safety", "as a follower it must wait until it has applied that"),
        ("obeys-older-term", "terms-rule", "it must ignore AppendEntries of an earlier term"),
        ("ignores-higher-term", "terms-rule", "it must adopt a higher term"),
        ("no-prev-check", "promise-kept", "it must refuse what does not go on from there"),
        ("vote-for-stale-log", "leader-completeness", "its log is shorter"),
        ("apply-skips-one", "same-state", "an entry was left out"),
        ("nondeterministic-apply", "same-state", "it has applied entries in another order than the log has them"),
        ("ack-past-check", "state-machine-safety", "its leader has compared the logs up to"),
    ],
)
def test_the_sentence_names_the_probable_cause(bug: str, name: str, cause: str) -> None:
    find_violation(name, cause, rules=buggy_build(bug).rules)


def test_the_same_run_breaks_the_same_invariant() -> None:
    rules = buggy_build("truncates-on-reorder").rules
    first, again = ([str(found) for found in islice(find_random_violations(rules=rules), 6)] for _ in range(2))
    assert first == again
    assert len(first) == 6


# --- wrong rooms of the core ------------------------------------------------------------------------------------------------


def test_a_pre_vote_that_raises_the_term_leaves_a_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thesis 9.6: a pre-vote changes nothing at the one who is asked."""
    right = elections.on_request_vote

    def on_request(core: Core, now: int, message: RequestVote) -> None:
        if message.pre and message.term > core.term:
            elections.become_follower(core, now, message.term, "", "a pre-candidate has a higher term")
        right(core, now, message)

    monkeypatch.setattr(elections, "on_request_vote", on_request)
    find_violation("prevote-leaves-no-trace", "no message that may do that")


def test_pre_votes_of_an_earlier_round_do_not_make_a_candidate() -> None:
    """Thesis 9.6, tikv/raft-rs#83: a candidacy follows grants of its own round."""
    cluster = tick_all_nodes(create_checked_cluster(3, rules=buggy_build("prevote-old-round").rules))
    cluster.tick("n1")
    cluster.deliver_all(only_to=["n2", "n3"])
    late = [packet for packet in cluster.network if packet.to == "n1"]
    cluster.network.clear()
    cluster.tick("n1")
    with pytest.raises(
        InvariantViolation, match=r"^prevote-quorum: n1 stands in term 1 after 1 pre-votes of its last round"
    ):
        cluster.deliver(late[0])


def test_a_vote_counts_once_however_often_it_arrives() -> None:
    """ktoso/akka-raft#45."""
    cluster = tick_all_nodes(
        create_checked_cluster(5, rules=buggy_build("votes-counted-by-message").rules, pre_vote=False)
    )
    cluster.tick("n1")
    cluster.deliver_all(only_to=["n2"])
    (vote,) = (packet for packet in cluster.network if packet.to == "n1")
    cluster.network.append(vote)
    with pytest.raises(InvariantViolation, match=r"^vote-quorum: n1 leads term 1 of 5 nodes, but 2 votes reached it"):
        cluster.deliver_all(only_to=["n1"])


def test_a_leader_follows_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    right = elections._become_leader

    def lead(core: Core, now: int) -> None:
        right(core, now)
        core.leader = ""

    monkeypatch.setattr(elections, "_become_leader", lead)
    with pytest.raises(InvariantViolation, match=r"^leader-is-itself: n1 leads term 1, follows '', voted for 'n1'"):
        create_checked_cluster(3).elect("n1")


def test_replicas_that_apply_the_same_have_the_same_state() -> None:
    """Bug 36 of the catalogue: what is applied depends on something that is not in the log."""
    applied = 0

    def by_chance(data: dict[str, Any], command: Any, index: int) -> Answer:
        nonlocal applied
        applied += 1
        return execute_command(data, Put(command.key, [applied]) if applied == 5 else command, index)

    find_violation(
        "same-state", "has another state than a right machine", machine=replace(KEY_VALUE, execute_command=by_chance)
    )


def test_a_request_that_is_applied_twice_is_told_from_a_wrong_state() -> None:
    """Thesis 6.3, first for the state, then for the answer alone."""
    find_violation("exactly-once", "has another state than a right machine", machine=buggy_build("no-dedup").machine)
    find_violation("exactly-once", "a right machine gives", machine=buggy_build("no-dedup").machine)


# --- what cannot be found by chance: one directed run each -------------------------------------------------------------------


def test_two_leaders_of_one_term_break_election_safety() -> None:
    """Two halves with a configuration each: both elections have their majorities, and only the record of leaders sees it."""
    watch = LazyInvariantWatch()
    halves = [MemoryCluster(ids, Limits(), watcher=watch) for ids in (["n1", "n2"], ["n3", "n4"])]
    halves[0].elect("n1")
    with pytest.raises(InvariantViolation, match=r"^election-safety: n3 leads term 1, which n1 leads") as caught:
        halves[1].elect("n3")
    assert (caught.value.name, caught.value.node) == ("election-safety", "n3")


def test_voters_change_by_a_joint_configuration(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thesis 4.3."""
    monkeypatch.setattr(configuration, "enter_joint", lambda _present, target: target)
    with pytest.raises(
        InvariantViolation, match=r"^joint-consensus: n1 .* changes the voters without a joint one before it"
    ):
        changed(Change(remove=("n3",)))


def test_a_change_is_answered_once_it_is_made(monkeypatch: pytest.MonkeyPatch) -> None:
    right = configuration.target_configuration
    monkeypatch.setattr(
        configuration, "target_configuration", lambda present, change: right(present, replaced(change, remove=()))
    )
    with pytest.raises(InvariantViolation, match=r"^change-made: n1 answers Change"):
        changed(Change(voters=(Member("n2", "new:1"),), remove=("n3",)))


def changed(change: Change) -> None:
    """A leader is asked for a change, and everything arrives."""
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.submit("n1", change)
    for _ in range(5):
        cluster.heartbeat("n1")
    assert cluster.replies, "the change was answered"


def test_who_stands_for_a_transfer_was_told_to(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thesis 3.10: such a candidate gets votes of those that hear a leader."""
    right = elections._request_votes

    def ask(core: Core, term: int, *, pre: bool, transfer: bool = False) -> None:
        right(core, term, pre=pre, transfer=transfer or not pre)

    monkeypatch.setattr(elections, "_request_votes", ask)
    with pytest.raises(InvariantViolation, match=r"^transfer-told: n1 asks for votes in term 1"):
        create_checked_cluster(3).elect("n1")


def test_a_leader_that_cuts_its_log_is_found() -> None:
    def admit(command: Any, _present: Any) -> Any:
        truncate_log(cluster.nodes["n1"].core, cluster.nodes["n1"].core.log.last_index)
        return command

    cluster = create_checked_cluster(3, rules=replace(RAFT, admit=admit))
    cluster.elect("n1")
    with pytest.raises(
        InvariantViolation, match=r"^leader-append-only: n1 leads term 1 and cuts its log from index 1 on"
    ):
        cluster.submit("n1", Put("x", 1))


def test_a_late_leader_commits_nothing_that_a_newer_one_lacks() -> None:
    """Stale logs get votes: n2 is elected without what n1 has on a majority, and n1 learns of that majority only then."""
    cluster = create_checked_cluster(
        3, rules=buggy_build("vote-for-stale-log").rules, pre_vote=False, sticky=False, check_quorum=0
    )
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all(only_to=["n3"])
    late = [packet for packet in cluster.network if (packet.source, packet.to) == ("n3", "n1")]
    cluster.network.clear()
    cluster.cut("n2", "n1")
    cluster.tick("n2")
    for name in ("n3", "n2"):
        cluster.deliver_all(only_to=[name])
    with pytest.raises(
        InvariantViolation, match=r"^leader-completeness: n1 commits index 2 in term 1; n2 leads term 2"
    ):
        cluster.deliver(late[-1])


@pytest.mark.parametrize(
    "name,sentence,tamper",
    [
        ("monotonic", "falls from commit 1 to 0", lambda core: setattr(core, "commit", 0)),
        ("monotonic", "falls from applied 1 to 0", lambda core: setattr(core, "applied", 0)),
        ("monotonic", "falls from term 1 to 0", lambda core: setattr(core, "term", 0)),
        ("form", "in a log that ends at 1", lambda core: setattr(core, "commit", 7)),
        ("form", "changes its log without writing it down", lambda core: core.log.cut(1)),
        ("terms-rule", "no message that may do that has that term", lambda core: setattr(core, "term", 9)),
        ("terms-rule", "follows n3 in term 1, which n1 leads", lambda core: setattr(core, "leader", "n3")),
        ("one-vote-a-term", "has voted for n1 in term 1, and now for n2", lambda core: setattr(core, "vote", "n2")),
        ("one-vote-a-term", "stands in term 1 and has voted for n1", lambda core: setattr(core, "role", CANDIDATE)),
    ],
)
def test_a_state_that_no_step_leads_to_is_found(
    name: str, sentence: str, tamper: Callable[[Core], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    tamper_with_steps(monkeypatch, "n2", lambda core, _event, _effects: tamper(core))
    with pytest.raises(InvariantViolation, match=sentence) as caught:
        cluster.tick("n2") if name == "terms-rule" else cluster.step("n2", Arrived())
    assert (caught.value.name, caught.value.node) == (name, "n2")


def test_a_step_writes_once_and_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    def write_again(core: Core, _event: Event, effects: list[Effect]) -> None:
        if any(isinstance(effect, Persist) for effect in effects):
            core.issued += 1

    cluster = create_checked_cluster(3)
    tamper_with_steps(monkeypatch, "n1", write_again)
    with pytest.raises(InvariantViolation, match=r"^form: n1 gives persist 2 after 0; one a step comes first"):
        cluster.elect("n1")


def test_entries_are_written_as_they_stand_in_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    def leave_out(_core: Core, _event: Event, effects: list[Effect]) -> None:
        if effects and isinstance(effects[0], Persist):
            effects[0] = Persist(effects[0].number, effects[0].hard_state, effects[0].first)

    cluster = create_checked_cluster(3)
    tamper_with_steps(monkeypatch, "n2", leave_out)
    with pytest.raises(InvariantViolation, match=r"^form: n2 writes entries 1\.\.0 of a log 0\.\.1"):
        cluster.elect("n1")


def test_a_vote_is_given_to_who_asked_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also in the very first step of a node."""
    tamper_with_steps(monkeypatch, "n2", lambda core, _event, _effects: setattr(core, "vote", "n3"))
    with pytest.raises(InvariantViolation, match=r"^terms-rule: n2 votes for n3 in term 0, which did not ask for it"):
        tick_all_nodes(create_checked_cluster(3))


def obey(term: int, prev: int, prev_term: int, *entries: Entry) -> Arrived:
    return Arrived((AppendEntries(term, "n1", prev, prev_term, entries, 0, 1),))


def test_terms_never_fall_along_a_log_nor_pass_that_of_the_node() -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    with pytest.raises(InvariantViolation, match=r"^form: n2 has an entry of term 3 in term 1"):
        cluster.step("n2", obey(1, 1, 1, Entry(3, Put("x", 1))))
    other = create_checked_cluster(3)
    other.elect("n1")
    with pytest.raises(InvariantViolation, match=r"^form: n2 has an entry of term 0 at index 2 behind one of term 1"):
        other.step("n2", obey(1, 1, 1, Entry(0, Put("x", 1))))


def test_messages_of_an_older_term_change_nothing() -> None:
    """Bug 12: n1 takes what was acknowledged in term 1 for an acknowledgement of term 3."""
    cluster = create_checked_cluster(5, rules=buggy_build("reply-of-old-term").rules)
    cluster.elect("n1")
    cluster.isolate("n1", "n2")
    for number in range(3):
        cluster.submit("n1", Put("x", number))
    cluster.deliver_all(only_to=["n2"])
    late = cluster.network[-1]
    cluster.network.clear()
    cluster.elect("n3")
    cluster.heal()
    for _ in range(3):
        cluster.heartbeat("n3")
    cluster.isolate("n2")
    cluster.elect("n1")
    with pytest.raises(
        InvariantViolation,
        match=r"^terms-rule: n1 is in term \d+, and obeys messages of an earlier one: it must ignore",
    ):
        cluster.step("n1", Arrived((late.message,)))


# --- what is no invariant, though it looks like one -----------------------------------------------------------------------------


def test_a_leader_may_commit_what_its_own_disk_has_not_got_yet() -> None:
    """Thesis 10.2.1: a majority of others suffices. If it crashes then, its disk has not promised anything."""
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.lagging.add("n1")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all()
    assert (cluster.nodes["n1"].core.commit, cluster.nodes["n1"].core.durable) == (2, 1)
    cluster.restart("n1")
    assert len(cluster.nodes["n1"].entries) == 1
    cluster.watcher.run_full_check()


def test_the_disk_of_a_crashed_node_counts() -> None:
    """Its acknowledgement arrives after it has gone."""
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.isolate("n3")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all(only_to=["n2"])
    cluster.crash("n2")
    cluster.deliver_all()
    assert cluster.nodes["n1"].core.commit == 2
    cluster.watcher.run_full_check()


def test_what_was_acknowledged_may_be_cut_by_a_later_leader() -> None:
    """n2 acknowledges to n1 what no majority has; n3 leads without it, and n2 restarts without it."""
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
    cluster.watcher.run_full_check()


def test_figures_of_the_paper_are_given_as_they_are() -> None:
    """A preset log is a life that begins with it; all that it shows is possible."""
    text = "# Of a figure.\n> cluster 3\n> preset n1 1,2 2\n> preset n2 1 1\n> preset n3 1 1\n> elect n1\n> log\n"
    assert "n3: 1@1 2@2 3@3" in run_scenario(text)


def test_a_voter_that_promises_nothing_is_not_accused_of_a_lease_that_others_have_given() -> None:
    """Seed 879 of chaos: the leader's lease came from a round that another voter had answered before it was cut off."""
    scenario = decode_scenario(Path(__file__).with_name("lease_by_others.json").read_bytes())
    assert simulate(scenario).failure is None
