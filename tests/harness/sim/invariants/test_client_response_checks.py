"""Tests that the checker notices responses to clients that contradict the committed log."""

from __future__ import annotations

import pytest

from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.raftnode.messages import Busy, Cas, Put, Read, Reply
from tests.support.harness.invariant_fixtures import create_checked_cluster, tamper_with_steps
from tests.support.raftnode.buggy_builds import buggy_build


def test_read_at_a_deposed_leader_violates_read_safety_unless_it_may_be_stale() -> None:
    cluster = create_checked_cluster(3, rules=buggy_build("read-without-quorum").rules, check_quorum=0)
    cluster.elect("n1")
    cluster.heartbeat("n1")
    cluster.isolate("n1")
    cluster.elect("n2")
    cluster.submit("n2", Put("x", 1))
    cluster.deliver_all()
    with pytest.raises(InvariantViolation) as caught:
        cluster.submit("n1", Read("x"))
    assert (caught.value.rule, caught.value.cause) == ("read-safety", "deposed")
    assert caught.value.message == (
        "n1 answers a read from its state at index 1; 3 was committed when the read arrived:"
        " n2 leads already, and no majority has confirmed n1 since the read came"
    )
    cluster.submit("n1", Read("x", stale=True))


def test_result_of_a_command_that_never_entered_the_log_violates_exactly_once() -> None:
    cluster = create_checked_cluster(3, rules=buggy_build("cas-before-log").rules)
    cluster.elect("n1")
    with pytest.raises(InvariantViolation, match=r"^exactly-once: n1 answers Cas.* no entry of it is committed"):
        cluster.submit("n1", Cas("x", 1, 2))


def test_result_of_a_different_command_violates_exactly_once() -> None:
    cluster = create_checked_cluster(3, rules=buggy_build("cas-before-log").rules)
    cluster.elect("n1")
    cluster.submit("n1", Cas("x", None, 2))
    with pytest.raises(InvariantViolation, match=r"^exactly-once: n1 answers Cas.* result of a different entry, Put"):
        cluster.deliver_all()


def test_definite_failure_for_a_command_in_the_log_violates_exactly_once(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = create_checked_cluster(3)
    cluster.elect("n1")
    token = cluster.submit("n1", Put("x", 1))
    tamper_with_steps(monkeypatch, "n1", lambda _core, _event, effects: effects.append(Reply(token, Busy())))
    with pytest.raises(InvariantViolation, match=r"^exactly-once: n1 says that Put.* it is in its log at index 2"):
        cluster.tick("n1")
