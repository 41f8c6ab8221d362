"""Tests that the checker notices messages that are sent before they are durable, and state that a restart has lost."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.raftnode.messages import (
    AppendReply,
    Arrived,
    Entry,
    HardState,
    Persist,
    Persisted,
    Put,
    RequestVote,
    Send,
    Ticked,
)
from splitbrain.raftnode.safety_rules import (
    ACKNOWLEDGEMENT,
    QUESTION,
    RAFT,
    REFUSAL,
    VOTE,
    disk_write_required_before_send,
)
from splitbrain.raftnode.storage import Recovered
from tests.support.harness.invariant_fixtures import (
    create_checked_cluster,
    create_cluster_led_by_n1,
    find_violation,
    get_invariant_checker,
    tick_all_nodes,
)
from tests.support.raftnode.buggy_builds import buggy_build

# --- Messages that are sent too early ---


@pytest.mark.parametrize(
    "message_kind, message_part",
    [
        (VOTE, "but the vote is not on its disk"),
        (ACKNOWLEDGEMENT, "acknowledges index"),
        (REFUSAL, "while its disk has only term"),
        (QUESTION, "but the vote is not on its disk"),
    ],
)
def test_message_that_does_not_wait_for_its_persist_violates_promise_kept(message_kind: str, message_part: str) -> None:
    def skip_persist_for_one_kind(kind: str, *persists: Any) -> int:
        return 0 if kind == message_kind else disk_write_required_before_send(kind, *persists)

    find_violation(
        "promise-kept", message_part, rules=replace(RAFT, disk_write_required_before_send=skip_persist_for_one_kind)
    )


def test_host_that_sends_before_its_disk_has_synced_violates_release_order() -> None:
    cluster = create_checked_cluster(3, pre_vote=False)
    cluster.step("n1", Ticked())
    cluster.lagging.add("n1")
    cluster.nodes["n1"].persisted = 1 << 40
    with pytest.raises(InvariantViolation, match=r"^release-order: n1 .* depends on persist 1; its disk has 0"):
        cluster.tick("n1")


def test_host_that_reports_a_persist_before_it_is_durable_violates_release_order() -> None:
    cluster = create_checked_cluster(3)
    cluster.lagging.add("n1")
    cluster.tick("n1")
    with pytest.raises(InvariantViolation, match=r"^release-order: n1 .* persist 7 is durable; its disk has 0"):
        cluster.step("n1", Persisted(7))


def test_host_that_reports_persists_out_of_order_violates_form() -> None:
    cluster = create_checked_cluster(3, pre_vote=False)
    cluster.step("n1", Ticked())
    cluster.lagging.add("n1")
    cluster.tick("n1")
    with pytest.raises(InvariantViolation, match=r"^form: n1 has persist 2 reported as durable, but 1 was next"):
        cluster.watcher.on_durable(cluster.nodes["n1"], (Persist(2, HardState(1, "n1")),))


# --- State that a restart has lost ---


def test_restart_without_an_acknowledged_entry_violates_promise_kept() -> None:
    cluster = create_cluster_led_by_n1()
    cluster.crash("n2")
    cluster.nodes["n2"].entries.pop()
    with pytest.raises(InvariantViolation) as caught:
        cluster.restart("n2")
    assert str(caught.value) == (
        "promise-kept: n2 has acknowledged its log up to index 2, and finds a log of 1 entries after a restart"
    )


def test_restart_with_a_different_log_of_the_same_length_violates_promise_kept() -> None:
    cluster = create_cluster_led_by_n1()
    cluster.crash("n2")
    cluster.nodes["n2"].entries[1] = Entry(1, Put("x", "another"))
    with pytest.raises(InvariantViolation, match=r"^promise-kept: n2 has acknowledged .* and finds a different log"):
        cluster.restart("n2")


@pytest.mark.parametrize(
    "recovered_state, message",
    [
        (
            HardState(0, ""),
            "n3 restarts in term 0 after sending messages of term 1, which its disk had reported as written",
        ),
        (HardState(1, ""), "n3 voted for n1 in term 1, and restarts with no vote"),
        (HardState(1, "n2"), "n3 voted for n1 in term 1, and restarts with a vote for n2"),
    ],
)
def test_restart_without_a_sent_term_or_vote_violates_promise_kept(recovered_state: HardState, message: str) -> None:
    cluster = create_cluster_led_by_n1()
    cluster.crash("n3")
    cluster.nodes["n3"].hard_state = recovered_state
    with pytest.raises(InvariantViolation) as caught:
        cluster.restart("n3")
    assert (caught.value.rule, caught.value.message) == ("promise-kept", message)


def test_restart_with_entries_but_without_their_term_violates_form() -> None:
    """A node that has not yet sent a message in the lost term has broken no promise, so only its log shows the bug."""
    find_violation("form", "in term 0", keep=buggy_build("term-not-persisted").storage.recover_hard_state)


def test_unsynced_vote_may_be_forgotten_but_a_second_durable_vote_is_a_violation() -> None:
    cluster = tick_all_nodes(create_checked_cluster(3, pre_vote=False))
    cluster.lagging.add("n2")
    request = RequestVote(1, "n1", 0, 0, False, 1)
    cluster.step("n2", Arrived((request,)))
    cluster.restart("n2")
    cluster.step("n2", Arrived((msgspec.structs.replace(request, candidate="n3"),)))
    cluster.sync("n2")
    cluster.crash("n2")
    cluster.nodes["n2"].hard_state = HardState(1, "n1")
    # The test pretends that the vote for n3 was never sent, so that only the rule about durable votes applies.
    get_invariant_checker(cluster).shadow.nodes["n2"].sent_vote_term = 0
    with pytest.raises(InvariantViolation, match=r"^one-vote-a-term: n2 votes for n1 in term 1, .* voted for n3"):
        cluster.restart("n2")


def test_restart_that_leaves_a_commit_on_a_minority_of_disks_violates_promise_kept() -> None:
    """The leader has acknowledged the entry to no other node, but its copy was one of the two that made a majority."""
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    cluster.isolate("n3")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all()
    assert cluster.nodes["n1"].core.commit == 2
    cluster.crash("n1")
    cluster.nodes["n1"].entries.pop()
    with pytest.raises(InvariantViolation) as caught:
        cluster.restart("n1")
    assert str(caught.value) == "promise-kept: n1 restarts, and committed index 2 is left on the disk of n2 only"


def test_core_that_differs_from_the_recovered_state_violates_form() -> None:
    cluster = create_cluster_led_by_n1()
    checker, node = get_invariant_checker(cluster), cluster.nodes["n2"]
    recovered = Recovered(HardState(1, "n1"), tuple(node.entries[:1]), None, 2)
    checker.shadow.nodes["n2"].acknowledged_index = 0
    with pytest.raises(InvariantViolation, match=r"^form: n2 starts with a state that differs from its disk"):
        cluster.watcher.on_restart(node, recovered)


def test_acknowledgement_sent_during_a_pending_truncation_need_not_survive_a_restart() -> None:
    """An acknowledgement for an old leader can wait for the disk until a new leader has forced a truncation."""
    cluster = create_cluster_led_by_n1()
    node, shadow = cluster.nodes["n2"], get_invariant_checker(cluster).shadow.nodes["n2"]
    last_index = len(shadow.disk_digests) - 1
    acknowledgement = Send("n3", AppendReply(shadow.disk_term, "n2", True, last_index, 0, 0, 1))
    shadow.acknowledged_index = last_index - 1
    shadow.pending_truncations[99] = last_index
    cluster.watcher.on_send(node, [acknowledgement])
    assert shadow.acknowledged_index == last_index - 1
    del shadow.pending_truncations[99]
    cluster.watcher.on_send(node, [acknowledgement])
    assert shadow.acknowledged_index == last_index
