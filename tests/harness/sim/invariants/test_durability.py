"""What a node has promised by what left it: each way to break it is found, when it leaves or after the restart."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from splitbrain.harness.sim.invariants.step_checks import InvariantViolation
from splitbrain.raftnode.messages import (
    AppendReply,
    Arrived,
    Busy,
    Cas,
    Entry,
    HardState,
    Persist,
    Persisted,
    Put,
    Read,
    Reply,
    RequestVote,
    Send,
    Ticked,
)
from splitbrain.raftnode.rules import ACKNOWLEDGEMENT, QUESTION, RAFT, REFUSAL, VOTE, required_persist
from splitbrain.raftnode.storage import Recovered
from tests.support.harness.invariant_fixtures import (
    create_checked_cluster,
    create_cluster_led_by_n1,
    find_violation,
    tamper_with_steps,
)
from tests.support.raftnode.buggy_builds import buggy_build


@pytest.mark.parametrize(
    "kind,sentence",
    [
        (VOTE, "and its disk does not know of it"),
        (ACKNOWLEDGEMENT, "acknowledges index"),
        (REFUSAL, "while its disk knows of term"),
        (QUESTION, "and its disk does not know of it"),
    ],
)
def test_what_does_not_wait_for_its_persist_is_found(kind: str, sentence: str) -> None:
    """Paper figure 2: "updated on stable storage before responding to RPCs"."""

    def waits(of: str, *persists: Any) -> int:
        return 0 if of == kind else required_persist(of, *persists)

    find_violation("promise-kept", sentence, rules=replace(RAFT, required_persist=waits))


def test_a_host_that_does_not_wait_is_found_by_the_disk_itself() -> None:
    cluster = create_checked_cluster(3, pre_vote=False)
    cluster.step("n1", Ticked())
    cluster.lagging.add("n1")
    cluster.nodes["n1"].persisted = 1 << 40
    with pytest.raises(
        InvariantViolation, match=r"^release-order: n1 releases what rests on persist 1; its disk has 0"
    ):
        cluster.tick("n1")


def test_a_host_that_reports_too_early_is_found() -> None:
    cluster = create_checked_cluster(3)
    cluster.lagging.add("n1")
    cluster.tick("n1")
    with pytest.raises(InvariantViolation, match=r"^release-order: n1 hears of persist 7 as durable; its disk has 0"):
        cluster.step("n1", Persisted(7))


def test_a_host_that_reports_out_of_order_is_found() -> None:
    cluster = create_checked_cluster(3, pre_vote=False)
    cluster.step("n1", Ticked())
    cluster.lagging.add("n1")
    cluster.tick("n1")
    with pytest.raises(InvariantViolation, match=r"^form: n1 has persist 2 reported as durable, but 1 was next"):
        cluster.watcher.on_durable(cluster.nodes["n1"], (Persist(2, HardState(1, "n1")),))


def test_an_acknowledged_entry_that_a_restart_does_not_find_is_a_broken_promise() -> None:
    """Bug 49: acknowledged from the page cache, and gone with the power."""
    cluster = create_cluster_led_by_n1()
    cluster.crash("n2")
    cluster.nodes["n2"].entries.pop()
    with pytest.raises(InvariantViolation) as caught:
        cluster.restart("n2")
    assert str(caught.value) == (
        "promise-kept: n2 has acknowledged its log up to index 2, and finds a log of 1 entries after a restart"
    )


def test_a_log_of_the_same_length_is_not_the_same_log() -> None:
    cluster = create_cluster_led_by_n1()
    cluster.crash("n2")
    cluster.nodes["n2"].entries[1] = Entry(1, Put("x", "another"))
    with pytest.raises(InvariantViolation, match=r"^promise-kept: n2 has acknowledged .* and finds another log"):
        cluster.restart("n2")


@pytest.mark.parametrize(
    "kept,sentence",
    [
        (
            HardState(0, ""),
            "n3 comes back in term 0, and has spoken of term 1 before, which its disk had reported as written",
        ),
        (HardState(1, ""), "n3 has given its vote of term 1 to n1, and comes back with none given"),
        (HardState(1, "n2"), "n3 has given its vote of term 1 to n1, and comes back with n2"),
    ],
)
def test_a_vote_or_term_that_a_restart_does_not_find_is_a_broken_promise(kept: HardState, sentence: str) -> None:
    """Bugs 2 and 3: the vote, or the term with it, is not kept."""
    cluster = create_cluster_led_by_n1()
    cluster.crash("n3")
    cluster.nodes["n3"].hard_state = kept
    with pytest.raises(InvariantViolation) as caught:
        cluster.restart("n3")
    assert (caught.value.name, caught.value.sentence) == ("promise-kept", sentence)


def test_a_log_does_not_come_back_without_its_term() -> None:
    """Bug 3, at a node that had not spoken of the term yet."""
    find_violation("form", "in term 0", keep=buggy_build("term-not-persisted").storage.recover_hard_state)


def test_a_vote_that_was_never_sent_may_be_forgotten_but_one_on_the_disk_is_for_good() -> None:
    """What counts is what others can know of; yet no life of a node may write down two votes for one term."""
    cluster = create_checked_cluster(3, pre_vote=False)
    for name in cluster.ids:
        cluster.step(name, Ticked())
    cluster.lagging.add("n2")
    ask = RequestVote(1, "n1", 0, 0, False, 1)
    cluster.step("n2", Arrived((ask,)))
    cluster.restart("n2")
    cluster.step("n2", Arrived((replace_candidate(ask, "n3"),)))
    cluster.sync("n2")
    cluster.crash("n2")
    cluster.nodes["n2"].hard_state = HardState(1, "n1")
    cluster.watcher.record.nodes["n2"].vote_term = 0  # as if the reply had not left
    with pytest.raises(InvariantViolation, match=r"^one-vote-a-term: n2 votes for n1 in term 1, .* voted for n3"):
        cluster.restart("n2")


def replace_candidate(ask: RequestVote, candidate: str) -> RequestVote:
    return RequestVote(ask.term, candidate, ask.last_index, ask.last_term, ask.pre, ask.round)


def test_what_is_committed_stays_on_a_majority_of_disks() -> None:
    """The leader's own disk has promised nobody anything, yet with it the last copy but one is gone."""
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
    assert (caught.value.name, caught.value.sentence) == (
        "promise-kept",
        "n1 restarts, and committed index 2 is left on the disk of n2 only",
    )


def test_a_life_begins_with_what_recovery_found() -> None:
    cluster = create_cluster_led_by_n1()
    node = cluster.nodes["n2"]
    recovered = Recovered(HardState(1, "n1"), tuple(node.entries[:1]), None, 2)
    cluster.watcher.record.nodes["n2"].acked = 0
    with pytest.raises(InvariantViolation, match=r"^form: n2 begins its life with something else than its disk had"):
        cluster.watcher.on_restart(node, recovered)


# --- clients ----------------------------------------------------------------------------------------------------------------


def test_a_read_that_nobody_confirmed_is_found() -> None:
    """A cut-off leader answers; the other side has gone on."""
    cluster = create_checked_cluster(3, rules=buggy_build("read-without-quorum").rules, check_quorum=0)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.isolate("n1")
    cluster.elect("n2")
    cluster.submit("n2", Put("x", 1))
    cluster.deliver_all()
    with pytest.raises(InvariantViolation) as caught:
        cluster.submit("n1", Read("x"))
    assert (caught.value.name, caught.value.sentence) == (
        "read-safety",
        "n1 answers a read from its state at index 1; 3 was committed when it was asked: n2 leads already, and no majority has confirmed n1 since the read came",
    )
    cluster.submit("n1", Read("x", stale=True))


def test_an_answer_to_what_entered_no_log_is_found() -> None:
    """Bug 67: compared before the log, refused without it."""
    cluster = create_checked_cluster(3, rules=buggy_build("cas-before-log").rules)
    cluster.elect("n1")
    with pytest.raises(
        InvariantViolation, match=r"^exactly-once: n1 answers Cas.* although no entry of it is committed"
    ):
        cluster.submit("n1", Cas("x", 1, 2))


def test_an_entry_that_is_not_what_was_asked_is_found() -> None:
    cluster = create_checked_cluster(3, rules=buggy_build("cas-before-log").rules)
    cluster.elect("n1")
    cluster.submit("n1", Cas("x", None, 2))
    with pytest.raises(
        InvariantViolation, match=r"^exactly-once: n1 answers Cas.* with what became of another's entry, Put"
    ):
        cluster.deliver_all()


def test_a_request_that_is_in_the_log_is_not_called_undone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Bug 65: deposed, a leader says of what it has proposed that it certainly did not happen."""
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    token = cluster.submit("n1", Put("x", 1))
    tamper_with_steps(monkeypatch, "n1", lambda _core, _event, effects: effects.append(Reply(token, Busy())))
    with pytest.raises(
        InvariantViolation, match=r"^exactly-once: n1 says that Put.* did nothing; it is in its log at index 2"
    ):
        cluster.tick("n1")


def test_an_acknowledgement_that_left_while_the_log_was_being_cut_binds_nobody_after_a_restart() -> None:
    """Found by chaos: it was given to an earlier leader, waited for the disk, and left behind the order of the next one to cut."""
    cluster = create_cluster_led_by_n1()
    watcher, node = cluster.watcher, cluster.nodes["n2"]
    seen = watcher.record.nodes["n2"]
    last = len(seen.disk) - 1
    seen.acked, seen.cuts[99] = last - 1, last
    watcher.on_send(node, [Send("n3", AppendReply(seen.disk_term, "n2", True, last, 0, 0, 1))])
    assert seen.acked == last - 1
    del seen.cuts[99]
    watcher.on_send(node, [Send("n3", AppendReply(seen.disk_term, "n2", True, last, 0, 0, 1))])
    assert seen.acked == last
