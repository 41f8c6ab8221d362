"""The plain versions check the checks: they see what happens behind the back of the fast ones, and run now and then."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from splitbrain.harness.sim.invariants import step_checks
from splitbrain.harness.sim.invariants.step_checks import InvariantViolation
from splitbrain.raftnode.messages import (
    Entry,
    Noop,
    Put,
    Register,
)
from splitbrain.raftnode.replica import LEADER, Core
from splitbrain.raftnode.storage import Recovered
from tests.support.harness.invariant_fixtures import create_cluster_led_by_n1


def change_entry(core: Core) -> None:
    """As a write through a stray pointer would: no digest knows of it."""
    core.log._entries[1] = Entry(1, Put("x", "another"))


def fall_back(core: Core) -> None:
    core.log._entries[0] = Entry(2, Noop())


def lose_tail(core: Core) -> None:
    core.log.cut(2)


def make_leader(core: Core) -> None:
    core.role = LEADER


def forget_commits(core: Core) -> None:
    core.log.cut(2)
    core.commit = 0


def change_state(core: Core) -> None:
    core.state.data["x"] = 1.0


def forget_acknowledgement(core: Core) -> None:
    core.progress["n2"].next = 1


def reorder_sessions(core: Core) -> None:
    core.state.sessions = dict(reversed(core.state.sessions.items()))


@pytest.mark.parametrize(
    "node,tamper,text",
    [
        ("n2", make_leader, "election-safety: n2 leads term 1, which n1 is known to lead"),
        ("n2", change_entry, "log-matching: n2 has another entry 2 of term 1, or before it, than others"),
        ("n1", fall_back, "form: n1 has an entry of term 1 at index 2 behind one of term 2"),
        ("n2", lose_tail, "state-machine-safety: n2 has committed something else up to index 5"),
        ("n1", forget_commits, "leader-completeness: n1 leads term 1 without committed index 2"),
        ("n1", forget_acknowledgement, "match-is-true: n1 would send n2 index 1 next, which has 5 already"),
        ("n3", change_state, "same-state: n3 has applied up to 5 and differs from a right machine"),
        ("n3", reorder_sessions, "same-state: n3 has applied up to 5 and differs from a right machine"),
    ],
)
def test_the_plain_versions_see_what_no_step_has_done(node: str, tamper: Callable[[Core], None], text: str) -> None:
    cluster = create_cluster_led_by_n1()
    for ask in (Put("x", 1), Register(), Register()):
        cluster.submit("n1", ask)
        cluster.deliver_all()
    cluster.heartbeat("n1")
    cluster.watcher.run_full_check()
    tamper(cluster.nodes[node].core)
    with pytest.raises(InvariantViolation) as caught:
        cluster.watcher.run_full_check()
    assert str(caught.value) == text


def test_the_plain_version_of_durability_reads_the_records_of_the_disks() -> None:
    cluster = create_cluster_led_by_n1()
    cluster.watcher.run_full_check()
    for name in ("n2", "n3"):
        seen = cluster.watcher.record.nodes[name]
        del seen.disk[2:]
        if name == "n2":
            del seen.entries[1:]
    with pytest.raises(InvariantViolation, match=r"^form: n3 has 2 entries on disk and 1 digests"):
        cluster.watcher.run_full_check()
    del seen.entries[1:]
    with pytest.raises(InvariantViolation, match=r"^promise-kept: .* have committed 2; a majority of disks has 1"):
        cluster.watcher.run_full_check()


def test_the_plain_version_of_what_leaders_know_reads_the_disks() -> None:
    cluster = create_cluster_led_by_n1()
    cluster.cut("n1", "n2")
    cluster.submit("n1", Put("x", 1))
    cluster.deliver_all()
    cluster.watcher.run_full_check()
    cluster.nodes["n1"].core.progress["n2"].match = 3
    with pytest.raises(
        InvariantViolation, match=r"^match-is-true: n1 takes its log up to 3 for acknowledged by n2, whose disk"
    ):
        cluster.watcher.run_full_check()


def test_the_plain_versions_run_now_and_then() -> None:
    cluster = create_cluster_led_by_n1()
    cluster.watcher.run_full_check()
    change_entry(cluster.nodes["n2"].core)
    before = cluster.watcher.changes

    def work() -> None:
        while True:
            cluster.submit("n1", Put("x", 1))
            cluster.deliver_all()

    with pytest.raises(InvariantViolation, match=r"^log-matching"):
        work()
    assert step_checks.PLAIN_EVERY <= cluster.watcher.changes - before < 2 * step_checks.PLAIN_EVERY


def test_a_life_that_nobody_was_told_of_is_found() -> None:
    cluster = create_cluster_led_by_n1()
    node = cluster.nodes["n2"]
    node.core = cluster._recover_core("n2", Recovered(node.hard_state, tuple(node.entries), None, 2))
    with pytest.raises(InvariantViolation, match=r"^form: n2 has begun or ended a life that nobody was told of"):
        cluster.watcher.run_full_check()
