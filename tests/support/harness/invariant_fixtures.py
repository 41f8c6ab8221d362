"""Runs under the watch of the invariants: by chance, until one of them is broken, or directed by hand."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from splitbrain.harness.sim.invariants.step_checks import InvariantViolation
from splitbrain.raftnode.messages import Effect, Event, Limits, Put, Ticked
from splitbrain.raftnode.replica import Core
from splitbrain.raftnode.rules import RAFT, Rules
from tests.support.raftnode import memory_cluster
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import MemoryCluster
from tests.support.raftnode.random_schedule import run_seed

SEEDS = 600


def find_random_violations(**made_wrong: Any) -> Iterator[InvariantViolation]:
    """What random schedules break, seed by seed."""
    for seed in range(SEEDS):
        try:
            run_seed(seed, **made_wrong)
        except InvariantViolation as found:
            yield found
        except AssertionError:
            continue  # seen by the schedule's own clients at the end


def find_violation(name: str, sentence: str = "", **made_wrong: Any) -> InvariantViolation:
    for found in find_random_violations(**made_wrong):
        if found.rule == name and sentence in found.message:
            return found
    raise AssertionError(f"no schedule of {SEEDS} breaks {name} ({sentence})")


def create_checked_cluster(count: int, *, rules: Rules = RAFT, **limits: Any) -> MemoryCluster:
    watch = LazyInvariantWatch()
    return MemoryCluster([f"n{each}" for each in range(1, count + 1)], Limits(**limits), rules=rules, watcher=watch)


def tick_all_nodes(cluster: MemoryCluster) -> MemoryCluster:
    for name in cluster.ids:
        cluster.step(name, Ticked())
    return cluster


def create_cluster_led_by_n1(entries: int = 2) -> MemoryCluster:
    cluster = create_checked_cluster(3, check_quorum=0)
    cluster.elect("n1")
    for number in range(entries - 1):
        cluster.submit("n1", Put("x", number))
        cluster.deliver_all()
    return cluster


Tamper = Callable[[Core, Event, list[Effect]], None]


def tamper_with_steps(patch: pytest.MonkeyPatch, node: str, tamper: Tamper) -> None:
    """Every step of the node ends with something that no right step does."""
    right = memory_cluster.step

    def step(core: Core, event: Event, now: int) -> list[Effect]:
        effects = right(core, event, now)
        if core.id == node:
            tamper(core, event, effects)
        return effects

    patch.setattr(memory_cluster, "step", step)
