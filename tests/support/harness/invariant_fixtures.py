"""Runs in-memory Raft clusters under the invariant checker, either with random schedules or step by step."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.raftnode.messages import Effect, Event, Limits, Put, Ticked
from splitbrain.raftnode.replica import Core
from splitbrain.raftnode.safety_rules import RAFT, Rules
from tests.support.raftnode import memory_cluster
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import MemoryCluster
from tests.support.raftnode.random_schedule import run_seed

MAX_RANDOM_SCHEDULES = 600


def find_random_violations(**buggy_parts: Any) -> Iterator[InvariantViolation]:
    """Runs random schedules on nodes with these buggy parts, and yields each schedule's violation."""
    for seed in range(MAX_RANDOM_SCHEDULES):
        try:
            run_seed(seed, **buggy_parts)
        except InvariantViolation as violation:
            yield violation
        except AssertionError:
            continue  # The schedule's own final check has noticed the bug, but no invariant has.


def find_violation(rule: str, message_part: str = "", **buggy_parts: Any) -> InvariantViolation:
    """Returns the first violation of `rule` with this text in its message. Fails if no random schedule has one."""
    for violation in find_random_violations(**buggy_parts):
        if violation.rule == rule and message_part in violation.message:
            return violation
    raise AssertionError(f"none of {MAX_RANDOM_SCHEDULES} schedules violates {rule} ({message_part})")


def create_checked_cluster(node_count: int, *, rules: Rules = RAFT, **limits: Any) -> MemoryCluster:
    node_ids = [f"n{number + 1}" for number in range(node_count)]
    return MemoryCluster(node_ids, Limits(**limits), rules=rules, watcher=LazyInvariantWatch())


def get_invariant_checker(cluster: MemoryCluster) -> InvariantChecker:
    checker: object = cluster.watcher
    assert isinstance(checker, InvariantChecker)
    return checker


def tick_all_nodes(cluster: MemoryCluster) -> MemoryCluster:
    for node in cluster.ids:
        cluster.step(node, Ticked())
    return cluster


def create_cluster_led_by_n1() -> MemoryCluster:
    """Returns three nodes that have replicated two entries: the no-op of the leader n1, and one write."""
    cluster = create_checked_cluster(3, check_quorum=0)
    cluster.elect("n1")
    cluster.submit("n1", Put("x", 0))
    cluster.deliver_all()
    return cluster


def tamper_with_steps(
    monkeypatch: pytest.MonkeyPatch, node: str, tamper: Callable[[Core, Event, list[Effect]], None]
) -> None:
    """Calls `tamper` after each step of this node, before the invariant checker sees the step."""
    original_step = memory_cluster.step

    def run_tampered_step(core: Core, event: Event, now: int) -> list[Effect]:
        effects = original_step(core, event, now)
        if core.id == node:
            tamper(core, event, effects)
        return effects

    monkeypatch.setattr(memory_cluster, "step", run_tampered_step)
