"""Tests that the full checks run regularly, and notice corruption that the incremental checks cannot see."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from splitbrain.harness.sim.invariants.invariant_checker import MIN_CHANGES_BETWEEN_FULL_CHECKS
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.raftnode.messages import Entry, Noop, Put, Register
from splitbrain.raftnode.replica import LEADER, Core
from splitbrain.raftnode.storage import Recovered
from tests.support.harness.invariant_fixtures import create_cluster_led_by_n1, get_invariant_checker


def overwrite_entry_without_its_digest(core: Core) -> None:
    core.log._entries[1] = Entry(1, Put("x", "another"))


def raise_term_of_first_entry(core: Core) -> None:
    core.log._entries[0] = Entry(2, Noop())


def truncate_committed_entries(core: Core) -> None:
    core.log.cut(2)


def force_leader_role(core: Core) -> None:
    core.role = LEADER


def truncate_log_and_reset_commit(core: Core) -> None:
    core.log.cut(2)
    core.commit = 0


def turn_stored_integer_into_float(core: Core) -> None:
    core.state.data["x"] = 1.0


def reset_next_index_of_n2(core: Core) -> None:
    core.progress["n2"].next = 1


def reverse_session_order(core: Core) -> None:
    core.state.sessions = dict(reversed(core.state.sessions.items()))


WRONG_STATE_MESSAGE = "same-state: n3 has applied up to 5 and differs from a correct state machine"


@pytest.mark.parametrize(
    "node, corrupt, message",
    [
        ("n2", force_leader_role, "election-safety: n2 leads term 1, which n1 is known to lead"),
        (
            "n2",
            overwrite_entry_without_its_digest,
            "log-matching: n2 differs from another log at or before index 2 of term 1",
        ),
        ("n1", raise_term_of_first_entry, "form: n1 has an entry of term 1 at index 2 after one of term 2"),
        ("n2", truncate_committed_entries, "state-machine-safety: n2 has committed different entries up to index 5"),
        ("n1", truncate_log_and_reset_commit, "leader-completeness: n1 leads term 1 without committed index 2"),
        ("n1", reset_next_index_of_n2, "match-is-true: n1 would send index 1 next to n2, which already has index 5"),
        ("n3", turn_stored_integer_into_float, WRONG_STATE_MESSAGE),
        ("n3", reverse_session_order, WRONG_STATE_MESSAGE),
    ],
)
def test_full_check_reports_corruption_outside_any_step(
    node: str, corrupt: Callable[[Core], None], message: str
) -> None:
    cluster = create_cluster_led_by_n1()
    checker = get_invariant_checker(cluster)
    for command in (Put("x", 1), Register(), Register()):
        cluster.submit("n1", command)
        cluster.deliver_all()
    cluster.heartbeat("n1")
    checker.run_full_check()
    corrupt(cluster.nodes[node].core)
    with pytest.raises(InvariantViolation) as caught:
        checker.run_full_check()
    assert str(caught.value) == message


def test_full_check_reports_inconsistent_disks_and_commits_missing_from_a_majority() -> None:
    checker = get_invariant_checker(create_cluster_led_by_n1())
    checker.run_full_check()
    n2, n3 = checker.shadow.nodes["n2"], checker.shadow.nodes["n3"]
    del n2.disk_digests[2:]
    del n2.disk_entries[1:]
    del n3.disk_digests[2:]
    with pytest.raises(InvariantViolation, match=r"^form: n3 has 2 entries on disk and 1 digests"):
        checker.run_full_check()
    del n3.disk_entries[1:]
    with pytest.raises(InvariantViolation, match=r"^promise-kept: .* have committed 2; a majority of disks has 1"):
        checker.run_full_check()


def test_full_check_reports_a_match_index_beyond_the_follower_disk() -> None:
    cluster = create_cluster_led_by_n1()
    checker = get_invariant_checker(cluster)
    cluster.cut("n1", "n2")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all()
    checker.run_full_check()
    cluster.nodes["n1"].core.progress["n2"].match = 3
    with pytest.raises(InvariantViolation, match=r"^match-is-true: n1 believes that n2 has its log up to index 3"):
        checker.run_full_check()


def test_full_check_runs_automatically_after_enough_state_changes() -> None:
    cluster = create_cluster_led_by_n1()
    checker = get_invariant_checker(cluster)
    checker.run_full_check()
    overwrite_entry_without_its_digest(cluster.nodes["n2"].core)
    changes_before = checker.change_count

    def submit_many_writes() -> None:
        for _ in range(2 * MIN_CHANGES_BETWEEN_FULL_CHECKS):
            cluster.submit("n1", Put("x", 1))
            cluster.deliver_all()

    with pytest.raises(InvariantViolation, match=r"^log-matching"):
        submit_many_writes()
    change_count = checker.change_count - changes_before
    assert MIN_CHANGES_BETWEEN_FULL_CHECKS <= change_count < 2 * MIN_CHANGES_BETWEEN_FULL_CHECKS


def test_full_check_reports_a_restart_that_the_checker_was_not_notified_of() -> None:
    cluster = create_cluster_led_by_n1()
    node = cluster.nodes["n2"]
    node.core = cluster._recover_core("n2", Recovered(node.hard_state, tuple(node.entries), None, 2))
    with pytest.raises(InvariantViolation, match=r"^form: n2 has started or died without being reported"):
        get_invariant_checker(cluster).run_full_check()
