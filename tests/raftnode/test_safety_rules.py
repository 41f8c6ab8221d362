"""Tests each function of `Rules` against a table of arguments and expected results, including boundary cases."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from itertools import combinations, product
from typing import Any

import pytest

from splitbrain.raftnode.messages import (
    Append,
    Batch,
    Cas,
    Command,
    Configuration,
    Delete,
    Entry,
    Identity,
    Noop,
    Put,
    Register,
    Txn,
)
from splitbrain.raftnode.safety_rules import RAFT, Rules, majority_size, max_value_reached_by_quorum
from tests.support.raftnode.buggy_builds import BUGGY_RULES

MS = 1_000_000
THREE_VOTERS = (("a", "b", "c"),)
JOINT = (("c", "d", "e"), ("a", "b", "c"))
ONE_VOTER, TWO_VOTERS = Configuration(("a",)), Configuration(("a", "b"))


def noop_entry(term: int) -> Entry:
    return Entry(term, Noop())


TABLES: dict[str, list[tuple[tuple[Any, ...], Any]]] = {
    # Thesis 5.1.2: (entries and bytes since the last snapshot, limits of both). An entry limit of 0 means on request
    # only.
    "is_snapshot_due": [
        ((9, 99, 10, 100), False),
        ((10, 0, 10, 100), True),
        ((1, 100, 10, 100), True),
        ((1000, 1000, 0, 100), False),
    ],
    # Section 7: (last index of the durable snapshot, last index of the snapshot that is being written).
    "last_index_to_compact": [((0, 20), 0), ((20, 40), 20), ((40, 40), 40)],
    # Figure 13, step 5: (last included index, commit index).
    "should_install_snapshot": [((20, 19), True), ((20, 20), False), ((20, 21), False)],
    # Figure 13, step 6: (local term at the last included index or None, last included term).
    "should_keep_log_after_snapshot": [((3, 3), True), ((2, 3), False), ((4, 3), False), ((None, 3), False)],
    # Figure 13, offset; thesis 5.1: digests.
    "is_same_snapshot": [(("ab", "ab"), True), (("ab", "ac"), False)],
    # Section 7: (indexed configurations, last included index).
    "configuration_to_store_in_snapshot": [
        (([(0, ONE_VOTER)], 20), (0, ONE_VOTER)),
        (([(0, ONE_VOTER), (20, TWO_VOTERS)], 19), (0, ONE_VOTER)),
        (([(0, ONE_VOTER), (20, TWO_VOTERS)], 20), (20, TWO_VOTERS)),
        (([(7, ONE_VOTER), (20, TWO_VOTERS)], 30), (20, TWO_VOTERS)),
    ],
    # Figure 13, step 8.
    "applied_index_after_restore": [((1,), 1), ((20,), 20)],
    # Section 5.2: a majority of the full cluster.
    "quorum": [((1,), 1), ((2,), 2), ((3,), 2), ((4,), 3), ((5,), 3), ((6,), 4), ((7,), 4)],
    # Section 5.4.1: (candidate's last term and index, voter's last term and index). The term decides first.
    "is_log_up_to_date": [
        ((0, 0, 0, 0), True),
        ((1, 1, 0, 0), True),
        ((0, 0, 1, 1), False),
        ((2, 5, 2, 5), True),
        ((2, 6, 2, 5), True),
        ((2, 4, 2, 5), False),
        ((3, 1, 2, 9), True),
        ((2, 9, 3, 1), False),
    ],
    # Section 5.2: (current vote, candidate). A repeated request gets the same vote.
    "may_vote": [(("", "n1"), True), (("n1", "n1"), True), (("n2", "n1"), False)],
    # Thesis 4.2.3: (last contact with a leader, now, minimum election timeout, is a pre-vote).
    "has_heard_from_leader_recently": [
        ((1_000 * MS, 1_000 * MS, 300 * MS, False), True),
        ((1_000 * MS, 1_000 * MS, 300 * MS, True), True),
        ((1_000 * MS, 1_300 * MS - 1, 300 * MS, False), True),
        ((1_000 * MS, 1_300 * MS, 300 * MS, False), False),
        ((1_000 * MS, 1_300 * MS, 300 * MS, True), False),
        ((-(1 << 62), 0, 300 * MS, False), False),
    ],
    # Figure 2 and section 5.2: (vote, local term, new term).
    "vote_after_term_change": [(("n1", 3, 3), "n1"), (("n1", 3, 4), ""), (("", 3, 3), ""), (("", 3, 4), "")],
    # Thesis 9.6: (round of the grant, current round).
    "is_vote_for_current_election": [((4, 4), True), ((3, 4), False)],
    # Section 5.2: (quorum, voter sets, grants per voter). A joint configuration needs both sets (thesis 4.3).
    "has_vote_quorum": [
        ((majority_size, THREE_VOTERS, {}), False),
        ((majority_size, THREE_VOTERS, {"a": 1}), False),
        ((majority_size, THREE_VOTERS, {"a": 3}), False),
        ((majority_size, THREE_VOTERS, {"a": 1, "c": 1}), True),
        ((majority_size, THREE_VOTERS, {"a": 1, "x": 1, "y": 1}), False),
        ((majority_size, JOINT, {"a": 1, "b": 1}), False),
        ((majority_size, JOINT, {"c": 1, "d": 1, "e": 1}), False),
        ((majority_size, JOINT, {"b": 1, "c": 1, "d": 1}), True),
        ((majority_size, (), {"a": 1}), False),
    ],
    # Thesis 4.3. Learners never count (4.2.1).
    "list_voter_groups_needing_majority": [
        ((Configuration(),), ()),
        ((Configuration(("a", "b")),), (("a", "b"),)),
        ((Configuration(("a", "b"), (), ("c",)),), (("a", "b"),)),
        ((Configuration(("c", "d"), ("a", "b"), ("e",)),), (("c", "d"), ("a", "b"))),
    ],
    # Thesis 4.1: (indexed configurations, commit index).
    "active_configuration": [
        (([(0, ONE_VOTER)], 9), (0, ONE_VOTER)),
        (([(0, ONE_VOTER), (4, TWO_VOTERS)], 3), (4, TWO_VOTERS)),
        (([(0, ONE_VOTER), (4, TWO_VOTERS)], 4), (4, TWO_VOTERS)),
    ],
    # Thesis 4.1: (indexed configurations, first truncated index).
    "configurations_after_truncation": [
        (([(0, ONE_VOTER), (4, TWO_VOTERS)], 5), [(0, ONE_VOTER), (4, TWO_VOTERS)]),
        (([(0, ONE_VOTER), (4, TWO_VOTERS)], 4), [(0, ONE_VOTER)]),
        (([(0, ONE_VOTER), (4, TWO_VOTERS), (6, ONE_VOTER)], 6), [(0, ONE_VOTER), (4, TWO_VOTERS)]),
        (([(0, ONE_VOTER), (4, TWO_VOTERS)], 1), [(0, ONE_VOTER)]),
    ],
    # Thesis 4.1: (commit index, first index of the term, index of the configuration, a change is in progress).
    "membership_change_error": [
        ((7, 5, 3, False), None),
        ((5, 5, 5, False), None),
        ((4, 5, 3, False), "term-not-committed"),
        ((7, 5, 8, False), "change-under-way"),
        ((7, 5, 3, True), "change-under-way"),
    ],
    # Thesis 4.2.1: (start of the round, now, election timeout).
    "is_learner_caught_up": [
        ((0, 100 * MS, 300 * MS), True),
        ((0, 300 * MS, 300 * MS), False),
        ((5 * MS, 5 * MS, 1), True),
    ],
    # Thesis 4.2.2: (node, indexed configurations, commit index).
    "may_campaign": [
        (("a", [(0, Configuration())], 0), False),
        (("a", [(0, Configuration(("a", "b")))], 0), True),
        (("c", [(0, Configuration(("a", "b"), (), ("c",)))], 0), False),
        (("b", [(0, TWO_VOTERS), (4, ONE_VOTER)], 3), True),
        (("b", [(0, TWO_VOTERS), (4, ONE_VOTER)], 4), False),
        (("a", [(0, TWO_VOTERS), (4, ONE_VOTER)], 4), True),
        (("b", [(0, Configuration()), (4, TWO_VOTERS)], 0), True),
        (("b", [(0, TWO_VOTERS), (3, Configuration(("a",), ("a", "b"))), (4, ONE_VOTER)], 3), True),
    ],
    # Thesis 4.2.2: (leader, active configuration, its index, commit index).
    "is_leader_removal_committed": [
        (("b", ONE_VOTER, 4, 4), True),
        (("b", ONE_VOTER, 4, 3), False),
        (("a", ONE_VOTER, 4, 4), False),
        (("b", Configuration(("a",), ("a", "b")), 4, 4), False),
    ],
    # Figure 2, persistent state: (recorded incarnation or 0, reported incarnation).
    "has_same_data_directory": [((0, 5), True), ((5, 5), True), ((5, 6), False), ((5, 0), False), ((0, 0), True)],
    # (Known incarnation of the leader, reported incarnation, local origin, leader's origin), with 0 for unknown.
    "may_follow_leader": [
        ((5, 5, 1, 2), True),
        ((5, 0, 1, 0), True),
        ((5, 6, 1, 1), True),
        ((5, 6, 1, 2), False),
        ((5, 6, 0, 0), False),
        ((0, 6, 1, 1), True),
        ((0, 6, 0, 1), True),
        ((0, 6, 1, 2), False),
        ((0, 6, 1, 0), False),
    ],
    # Thesis 6.2, hashicorp/raft#503: (last response of a majority, last response of the local disk).
    "last_time_quorum_and_disk_replied": [
        ((5 * MS, 9 * MS), 5 * MS),
        ((9 * MS, 5 * MS), 5 * MS),
        ((7 * MS, 7 * MS), 7 * MS),
    ],
    # Thesis 3.10: (target's match index, leader's last index).
    "may_send_timeout_now": [((4, 5), False), ((5, 5), True), ((0, 0), True)],
    # Thesis 3.10: (sender's term, local term, the sender is the current leader).
    "accepts_timeout_now": [
        ((3, 3, True), True),
        ((3, 3, False), False),
        ((2, 3, True), False),
        ((2, 3, False), False),
    ],
    # Thesis 6.4.1: (time the round was sent, time it was acknowledged).
    "lease_start": [((5 * MS, 9 * MS), 5 * MS), ((7 * MS, 9 * MS), 7 * MS)],
    # Thesis 6.4.1: (start, vote hold, drift in parts per million). The margin is a twentieth of the vote hold.
    "lease_end": [
        ((1_000 * MS, 300 * MS, 0), 1_285 * MS),
        ((1_000 * MS, 300 * MS, 100_000), 1_255 * MS),
        ((1_000 * MS, 300 * MS, 600_000), 1_105 * MS),
    ],
    # (Now, end of the lease, a leadership transfer has started).
    "may_read_by_lease": [((4, 5, False), True), ((5, 5, False), False), ((4, 5, True), False), ((6, 5, True), False)],
    # The vote hold that the node may have promised before it restarted.
    "time_to_refuse_votes_after_restart": [((0,), 0), ((300 * MS,), 300 * MS)],
    # (Minimum election timeout, votes are withheld at all, lease drift or 0 without leases).
    "patience": [((300 * MS, True, 1), 300 * MS), ((300 * MS, True, 0), 0), ((300 * MS, False, 1), 0)],
    # (Vote hold that the voter reports, leader's own vote hold).
    "voter_no_vote_period": [((150 * MS, 300 * MS), 150 * MS), ((0, 300 * MS), 0)],
    # Figure 2: (kind of message, persists issued, the step changed something). A duplicate waits like the original.
    "disk_write_required_before_send": [
        ((kind, issued, dirty), issued + dirty)
        for kind, issued, dirty in product(("vote", "acknowledgement", "refusal", "question"), (0, 4), (False, True))
    ],
    # (Last index of a persist, first truncated index).
    "durable_index_after_truncation": [((9, 4), 3), ((3, 4), 3), ((2, 4), 2), ((5, 1), 0)],
    # Receiver 3: (new entries, conflicting suffix of the log).
    "entries_after_conflict": [
        (((noop_entry(3),), (noop_entry(2),)), (noop_entry(3),)),
        (((noop_entry(3),), (noop_entry(2), noop_entry(2))), (noop_entry(3),)),
        (((noop_entry(3), noop_entry(3)), (noop_entry(2),)), (noop_entry(3), noop_entry(3))),
    ],
    # End of section 5.3: (local term at prev_index or None, first index of that term, last index).
    "conflict_hint": [((2, 4, 9), (4, 2)), ((None, 0, 9), (10, 0)), ((None, 0, 0), (1, 0)), ((1, 1, 1), (1, 1))],
    # Section 5.1: (reply's term, local term). A higher term has already made the leader step down.
    "is_reply_term_current": [((4, 4), True), ((3, 4), False)],
    # Section 5.3, thesis 4.2.2 and 4.3: (quorum, voter sets, match indexes, leader).
    "highest_index_stored_by_quorum": [
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 0, "c": 0}, "a"), 0),
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 3, "c": 0}, "a"), 3),
        ((majority_size, THREE_VOTERS, {"a": 0, "b": 5, "c": 5}, "a"), 5),
        ((majority_size, (("a", "b", "c", "d"),), {"a": 8, "b": 2, "c": 2, "d": 1}, "a"), 2),
        ((majority_size, (("a",),), {"a": 7}, "a"), 7),
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 3, "c": 0, "x": 9, "y": 9}, "a"), 3),
        ((majority_size, JOINT, {"a": 6, "b": 6, "c": 1, "d": 4, "e": 0}, "a"), 1),
        ((majority_size, JOINT, {"a": 6, "b": 6, "c": 5, "d": 4, "e": 0}, "a"), 4),
        ((majority_size, (("b", "c"),), {"a": 9, "b": 4, "c": 2}, "a"), 2),
    ],
    # Section 5.3: (applied index, last index to apply).
    "indexes_to_apply": [((0, 0), range(0)), ((0, 1), range(1, 2)), ((3, 6), range(4, 7)), ((3, 4), range(4, 5))],
    # Thesis 6.2: (last contact, now, limit). A limit of 0 disables the check.
    "may_remain_leader": [
        ((1_000 * MS, 1_000 * MS, 600 * MS), True),
        ((1_000 * MS, 1_600 * MS - 1, 600 * MS), True),
        ((1_000 * MS, 1_600 * MS, 600 * MS), False),
        ((0, 1 << 62, 0), True),
    ],
    # Section 5.1: (reply's term, local term).
    "reply_forces_step_down": [((2, 1), True), ((1, 1), False), ((0, 1), False)],
    # Figure 2, AppendEntries, receiver 1: (leader's term, local term).
    "accepts_leader_term": [((1, 1), True), ((2, 1), True), ((1, 2), False)],
    # Figure 3, leader completeness: (term of a committed entry, or None if it is compacted; the leader's term there).
    "leader_has_committed_entry": [((3, 3), True), ((3, 4), False), ((4, 3), False), ((None, 4), True), ((0, 0), True)],
    # Receiver 2: (local term at prev_index, which is None without an entry and 0 at index 0; prev_term).
    "previous_entry_matches": [
        ((0, 0), True),
        ((3, 3), True),
        ((2, 3), False),
        ((3, 2), False),
        ((None, 0), False),
        ((None, 3), False),
    ],
    # Receiver 3: (local term at an index, term of the new entry).
    "has_term_conflict": [((2, 2), False), ((2, 3), True), ((3, 2), True)],
    # Section 5.3: (prev_index, number of entries, last index). Later entries are not acknowledged.
    "last_index_to_acknowledge": [((0, 0, 0), 0), ((4, 3, 7), 7), ((4, 0, 9), 4), ((4, 3, 9), 7)],
    # Receiver 5: (leader's commit index, last verified index, last index).
    "compute_follower_commit_index": [((5, 7, 7), 5), ((9, 7, 7), 7), ((9, 4, 9), 4), ((0, 7, 7), 0)],
    # (Match index, rejected prev_index, hint). The result is at most the rejected index, and above the match index.
    "next_index_after_rejection": [
        ((0, 10, 7), 7),
        ((0, 10, 11), 10),
        ((0, 10, 1), 1),
        ((0, 1, 1), 1),
        ((6, 10, 3), 7),
        ((9, 10, 3), 10),
    ],
    # Thesis 10.2.1: (leader's durable index, leader's last index).
    "leader_match_index": [((0, 0), 0), ((3, 5), 3), ((5, 5), 5)],
    # Section 5.4.2: (entry's term or None, leader's term).
    "may_commit": [((4, 4), True), ((2, 4), False), ((None, 4), False), ((0, 4), False)],
    # Figure 2, all servers: (commit index, last index).
    "last_index_to_apply": [((0, 5), 0), ((3, 5), 3), ((5, 5), 5)],
    # Thesis 6.4, steps 1 and 2: (commit index, first index of the term).
    "read_index": [((3, 4), 4), ((4, 4), 4), ((9, 4), 9)],
    # Step 3: (quorum, voter sets, acknowledged rounds including the leader's, required round).
    "is_read_confirmed_by_quorum": [
        ((majority_size, (("a",),), {"a": 5}, 5), True),
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 4, "c": 4}, 5), False),
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 5, "c": 4}, 5), True),
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 0, "c": 6}, 5), True),
        ((majority_size, THREE_VOTERS, {"a": 5, "b": 4, "c": 4, "x": 5}, 5), False),
        ((majority_size, JOINT, {"a": 5, "b": 5, "c": 4, "d": 5, "e": 4}, 5), False),
        ((majority_size, JOINT, {"a": 5, "b": 5, "c": 5, "d": 5, "e": 4}, 5), True),
    ],
    # Step 4: (applied index, read index).
    "has_applied_up_to_read_index": [((3, 4), False), ((4, 4), True), ((5, 4), True)],
    # Thesis 6.3: (term in which the request was appended, term of the entry that was applied at its index).
    "is_entry_that_client_proposed": [((2, 2), True), ((2, 3), False), ((3, 2), False)],
}


@pytest.mark.parametrize(
    "rule,arguments,expected",
    [(rule, arguments, expected) for rule, rows in TABLES.items() for arguments, expected in rows],
)
def test_rule_matches_its_table(rule: str, arguments: tuple[Any, ...], expected: Any) -> None:
    assert getattr(RAFT, rule)(*arguments) == expected


def test_every_rule_has_a_table() -> None:
    assert {*TABLES, "prepare_command_for_log", "log_entries_for_command", "pending_write_outcome_on_step_down"} == {
        field.name for field in fields(Rules)
    }


@pytest.mark.parametrize("rule", TABLES)
def test_table_has_more_than_one_result(rule: str) -> None:
    assert len({repr(expected) for _, expected in TABLES[rule]}) > 1


@pytest.mark.parametrize(
    "rule,buggy",
    [(rule, buggy) for rules in BUGGY_RULES.values() for rule, buggy in rules.items() if rule in TABLES],
    ids=[name for name, rules in BUGGY_RULES.items() if set(rules) <= set(TABLES)],
)
def test_table_detects_buggy_rules(rule: str, buggy: Callable[..., Any]) -> None:
    assert any(buggy(*arguments) != expected for arguments, expected in TABLES[rule])


@pytest.mark.parametrize(
    "command", [Noop(), Register(), Put("k", 1), Delete("k"), Cas("k", 1, 2), Cas("k", None, 2), Append("k", 1)]
)
def test_admit_returns_the_command_without_reading_data(command: Any) -> None:
    def fail_on_read(key: str) -> Any:
        raise AssertionError(f"{key} was looked at before the log")

    assert RAFT.prepare_command_for_log(command, fail_on_read) is command


@pytest.mark.parametrize(
    "command", [Put("a", 1), Batch((Put("a", 1), Put("b", 2))), Txn((), (Put("a", 1), Put("b", 2)))]
)
def test_every_command_is_one_entry(command: Command) -> None:
    """Section 5.3: "Each log entry stores a state machine command"."""
    entry = Entry(3, command, Identity("s1", 1))
    assert RAFT.log_entries_for_command(entry) == (entry,)


def test_deposed_leader_gives_waiting_clients_no_outcome() -> None:
    """Section 5.4.2: the next leader decides whether an uncommitted entry is committed."""
    assert RAFT.pending_write_outcome_on_step_down() is None


@pytest.mark.parametrize("voters", range(1, 8))
def test_any_two_majorities_share_a_voter_and_no_smaller_number_would_do(voters: int) -> None:
    """Any two majorities overlap, which section 5.2 relies on.

    "The majority rule ensures that at most one candidate can win the election for a particular term".
    """

    def do_all_overlap(size: int) -> bool:
        groups = [set(group) for group in combinations(range(voters), size)]
        return all(one & other for one in groups for other in groups)

    quorum: Callable[[int], int] = RAFT.quorum
    assert do_all_overlap(quorum(voters))
    assert not do_all_overlap(quorum(voters) - 1)
    assert voters - quorum(voters) == (voters - 1) // 2  # The number of nodes that may fail.


def test_joint_quorum_overlaps_every_old_and_every_new_quorum() -> None:
    """Thesis 4.3 requires separate majorities.

    "agreement (for elections and entry commitment) requires majorities from both the old and new configurations".
    """
    nodes = "abcde"
    groups = [set(group) for size in range(6) for group in combinations(nodes, size)]

    def quorums(voter_sets: tuple[tuple[str, ...], ...]) -> list[set[str]]:
        return [
            group
            for group in groups
            if max_value_reached_by_quorum(majority_size, voter_sets, dict.fromkeys(group, 1)) == 1
        ]

    both, new, old = quorums(JOINT), quorums(JOINT[:1]), quorums(JOINT[1:])
    assert all(one & other for side in (new, old) for one in both for other in side)
    assert any(not one & other for one in new for other in old), "else nothing would be gained by a joint configuration"


def test_of_any_two_logs_one_is_at_least_as_up_to_date() -> None:
    """Section 5.4.1 orders all logs, so one of any two candidates can always get the other's vote."""
    logs = [(term, index) for term in range(4) for index in range(4)]
    for one in logs:
        for other in logs:
            forward, backward = RAFT.is_log_up_to_date(*one, *other), RAFT.is_log_up_to_date(*other, *one)
            assert forward or backward
            assert (forward and backward) == (one == other)
