"""Checks the core under random schedules: the safety properties, durability, reads, exactly-once writes and recovery.

Figure 3 of the paper guarantees "that each of these properties is true at all times", so
`harness/sim/invariants/invariant_checker.py` checks them after every step. The same seeds must also detect buggy
cores, or they would prove nothing about the correct one.
"""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.sim.invariants.invariant_checker import InvariantViolation
from splitbrain.raftnode import core, elections, reads, replication
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.messages import Effect, Event
from splitbrain.raftnode.replica import LEADER, Core
from tests.support.raftnode import memory_cluster
from tests.support.raftnode.buggy_builds import replaced_functions
from tests.support.raftnode.random_schedule import run_seed
from tests.support.sampling import REPETITION, scaled_count, seeds, tiered_params

SEEDS = 400
PARTS = 4


def run_seeds(**overrides: Any) -> None:
    for seed in range(SEEDS):
        run_seed(seed, **overrides)


@pytest.mark.parametrize("part", tiered_params(range(PARTS), gate=[0]))
def test_every_property_holds_after_every_step(part: int) -> None:
    committed = elections_held = acknowledged = 0
    for seed in seeds(2 * SEEDS)[part:SEEDS:PARTS]:  # The gate needs twice its share to see some elections.
        schedule = run_seed(seed)
        committed += len(schedule.watch.shadow.entries) - 1
        elections_held += len(schedule.watch.shadow.leaders)
        acknowledged += sum(len(client.acknowledged) for client in schedule.clients)
    # A schedule that is too harsh would pass only because nothing happens in it.
    assert committed > scaled_count(200)
    assert elections_held > scaled_count(40)
    assert acknowledged > scaled_count(40)


@pytest.mark.parametrize("part", tiered_params(range(PARTS), gate=[2]))
def test_shortcuts_in_step_skip_no_pending_work(part: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A step looks only at what it changed. Work that it overlooks would wait until the next heartbeat, or forever."""

    def step(node: Core, event: Event, now: int) -> list[Effect]:
        effects = core.step(node, event, now)
        before = node.commit, node.applied
        if node.role == LEADER:
            replication.advance_commit_index(node)
        replication.apply_entries(node)
        reads.serve_reads(node)
        if node.role == LEADER:
            node.needs_broadcast = True
            replication.replicate_to_followers(node, now)
        assert (node.commit, node.applied, node.effects) == (*before, [])
        return effects

    monkeypatch.setattr(memory_cluster, "step", step)
    for seed in seeds(SEEDS)[part::PARTS]:
        run_seed(seed)


@pytest.mark.thorough
@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=REPETITION) for part in range(1, PARTS))])
def test_every_property_holds_in_long_schedules(part: int) -> None:
    for seed in seeds(10_000, 10_400)[part::PARTS]:
        run_seed(seed, actions=3_000)


# Random schedules find most bugs in the core, but not these. Some need a scenario, or the simulator with its richer
# faults and its lease reads, and some only mislead clients. Storage bugs have no effect on in-memory disks.
NOT_FOUND_BY_SCHEDULES = {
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
    "scan-repeats-cursor",
    "scan-skips-after-delete",
    "scan-omits-prefix-key",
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
NEEDS_MANY_SEEDS = {
    "step-down-says-no",
    "stale-persist-counts",
    "commit-past-match",
    "ack-past-check",
    "reply-by-index",
    "removed-leader-counts-itself",
    "session-expiry-by-own-use",
    "learner-counted",
    "joint-one-majority",
    "snapshot-chunks-mixed",
    "next-below-match",
    "change-before-noop",
    "keeps-tail-after-conflict",
    "votes-counted-by-message",
}
"""These bugs take many seeds to find, so only the thorough suite searches for them. Each also has a scenario."""


def affects_memory_cluster(name: str) -> bool:
    functions = replaced_functions(BUGS[name].build)
    return "storage.recover_hard_state" in functions or not any(path.startswith("storage.") for path in functions)


def bug_parameter(name: str) -> Any:
    if name in NEEDS_MANY_SEEDS:
        return pytest.param(name, marks=[pytest.mark.thorough])
    return pytest.param(name)


@pytest.mark.parametrize(
    "name",
    [bug_parameter(name) for name in BUGS if affects_memory_cluster(name) and name not in NOT_FOUND_BY_SCHEDULES],
)
def test_a_planted_bug_is_found(name: str) -> None:
    build = BUGS[name].build
    with pytest.raises((AssertionError, InvariantViolation)):
        run_seeds(rules=build.rules, machine=build.machine, keep=build.storage.recover_hard_state)


@pytest.mark.parametrize("module", [core, elections, reads, replication])
def test_message_sent_before_its_persist_is_detected(module: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "get_disk_write_to_await_before_sending", lambda *_: 0)
    with pytest.raises(InvariantViolation, match="promise-kept"):
        run_seeds()
