"""The core under random schedules: figure 3 of the paper, promises that survive, reads, exactly-once, and life after it.

Figure 3 guarantees "that each of these properties is true at all times"; `harness/simulation/invariants.py` checks them after every step.
The same seeds must find wrong cores, or they prove nothing about the right one.
"""

from __future__ import annotations

from typing import Any

import memory_cluster
import pytest
from random_schedule import run_seed
from share import seeds, some
from wrong_nodes import wrong_functions

from splitbrain.harness.simulation.invariants import BrokenInvariant
from splitbrain.raftnode import core, elections, reads, replication
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.messages import Effect, Event
from splitbrain.raftnode.replica import LEADER, Core

SEEDS = 400
PARTS = 4


def run_seeds(**made_wrong: Any) -> None:
    for seed in range(SEEDS):
        run_seed(seed, **made_wrong)


@pytest.mark.parametrize("part", range(PARTS))
def test_every_property_holds_after_every_step(part: int) -> None:
    committed = elections_held = certain = 0
    for seed in seeds(SEEDS)[part::PARTS]:
        schedule = run_seed(seed)
        committed += len(schedule.watch.record.entries) - 1
        elections_held += len(schedule.watch.record.leaders)
        certain += sum(len(client.certain) for client in schedule.clients)
    # Nothing that matters happens in a schedule too harsh.
    assert committed > some(200)
    assert elections_held > some(40)
    assert certain > some(40)


@pytest.mark.parametrize("part", range(PARTS))
def test_a_step_leaves_nothing_undone_that_its_short_cuts_pass_over(part: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A step looks only at what it changed; what it overlooked would wait for the next heartbeat, or for ever."""

    def step(node: Core, event: Event, now: int) -> list[Effect]:
        effects = core.step(node, event, now)
        before = node.commit, node.applied
        if node.role == LEADER:
            replication.advance(node)
        replication.apply_entries(node)
        reads.settle(node)
        if node.role == LEADER:
            node.news = True
            replication.broadcast(node, now)
        assert (node.commit, node.applied, node.effects) == (*before, [])
        return effects

    monkeypatch.setattr(memory_cluster, "step", step)
    for seed in seeds(SEEDS)[part::PARTS]:
        run_seed(seed)


@pytest.mark.thorough("raftnode")
@pytest.mark.parametrize("part", range(PARTS))
def test_every_property_holds_in_long_schedules(part: int) -> None:
    for seed in seeds(10_000, 10_400)[part::PARTS]:
        run_seed(seed, actions=3_000)


# What random schedules find by themselves: most bugs of the core. A few need the simulator, whose faults are richer (and whose nodes
# may read by leases), or a scenario; those of the disk have nothing wrong to do on the disks here, and some cheat clients only.
NEEDS_MORE = {
    "heartbeats-with-dead-disk",
    "vote-compares-length-only",
    "prevote-ignores-live-leader",
    "prevote-old-round",
    "reply-of-old-term",
    "read-round-reused",
    "timeout-says-no",
    "cas-before-log",
    "bank-check-before-log",
    "txn-in-two-entries",
    "lease-ignores-drift",
    "lease-from-ack",
    "lease-survives-transfer",
    "restart-forgets-lease",
    "installs-older-snapshot",
    "compacts-before-durable",
    "wiped-node-votes",
    "follows-wiped-leader",
    "lease-by-own-timeout",
    "sessions-by-own-limit",
}
NEEDS_MANY = {"step-down-says-no", "stale-persist-counts"}
"""Found late: the thorough suite goes through their seeds, and each has a scenario of its own."""


def of_the_core(name: str) -> bool:
    functions = wrong_functions(BUGS[name].build)
    return "storage.hard_state" in functions or not any(place.startswith("storage.") for place in functions)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.thorough("raftnode")] if name in NEEDS_MANY else [])
        for name in BUGS
        if of_the_core(name) and name not in NEEDS_MORE
    ],
)
def test_a_planted_bug_is_found(name: str) -> None:
    build = BUGS[name].build
    with pytest.raises((AssertionError, BrokenInvariant)):
        run_seeds(rules=build.rules, machine=build.machine, keep=build.storage.recover_hard_state)


@pytest.mark.parametrize("room", [core, elections, reads, replication])
def test_a_promise_that_does_not_wait_for_its_persist_is_found(room: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room, "promise", lambda *_: 0)
    with pytest.raises(BrokenInvariant, match="promise-kept"):
        run_seeds()
