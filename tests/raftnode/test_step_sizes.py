"""Checks that the core splits large amounts of work over several steps, so that heartbeats go out in between."""

from __future__ import annotations

import tracemalloc
from itertools import pairwise

import pytest

from splitbrain.raftnode import replication
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.machine import KEY_VALUE, PAGE_BYTES, State, apply
from splitbrain.raftnode.messages import (
    Answer,
    Append,
    AppendEntries,
    Arrived,
    Batch,
    Cas,
    Effect,
    Entry,
    Event,
    Get,
    Limits,
    Put,
    Read,
    Reply,
    Request,
    Scan,
)
from splitbrain.raftnode.reads import SCANS_PER_STEP
from tests.support.raftnode.memory_cluster import MemoryCluster, Node, Watcher


class StepRecorder(Watcher):
    """Records the number of replies in each step, and the applied index of n1 after each of its steps."""

    def __init__(self) -> None:
        self.reply_counts: list[int] = []
        self.applied: list[int] = []

    def on_step(self, node: Node, event: Event, effects: list[Effect]) -> None:
        self.reply_counts.append(sum(isinstance(effect, Reply) for effect in effects))
        if node.id == "n1":
            self.applied.append(node.core.applied)


def make_cluster(recorder: StepRecorder | None = None, limits: Limits = Limits()) -> MemoryCluster:  # noqa: B008
    cluster = MemoryCluster(("n1", "n2", "n3"), limits, watcher=recorder)
    cluster.elect("n1")
    cluster.deliver_all()
    return cluster


def run_pending_steps(cluster: MemoryCluster, node: str) -> None:
    """Ticks a node for as long as its core requests another step immediately."""
    while cluster.nodes[node].core.deadline == 0:
        cluster.tick(node)


@pytest.mark.parametrize("stale", [False, True])
@pytest.mark.parametrize("node", ["n1", "n2"])
def test_many_scans_are_served_over_several_steps(node: str, stale: bool) -> None:  # noqa: FBT001
    recorder = StepRecorder()
    cluster = make_cluster(recorder)
    scan_count = 3 * SCANS_PER_STEP + 1
    scans = tuple(Request(100 + number, Scan("", "", 10, stale=stale)) for number in range(scan_count))
    cluster.step(node, Arrived(requests=scans))
    cluster.deliver_all()
    run_pending_steps(cluster, node)
    assert [count for count in recorder.reply_counts if count] == [SCANS_PER_STEP] * 3 + [1]
    assert all(isinstance(outcome, Answer) for outcome in cluster.replies.values())


def test_a_leader_that_scans_does_not_miss_its_heartbeat() -> None:
    cluster = make_cluster()
    scans = tuple(Request(100 + number, Scan("", "", 10)) for number in range(2 * SCANS_PER_STEP))
    cluster.step("n1", Arrived(requests=scans))
    cluster.deliver_all()
    cluster.now += cluster.limits.heartbeat
    cluster.tick("n1")
    assert {packet.to for packet in cluster.network if isinstance(packet.message, AppendEntries)} == {"n2", "n3"}


def test_large_entries_are_applied_over_several_steps() -> None:
    recorder = StepRecorder()
    cluster = make_cluster(recorder, Limits(bytes_per_message=8 * Limits().apply_bytes))
    before = cluster.nodes["n1"].core.applied
    batches = tuple(Request(100 + n, Batch((Put("k", "x" * (Limits().apply_bytes // 3)),))) for n in range(5))
    cluster.step("n1", Arrived(requests=batches))
    cluster.deliver_all()
    run_pending_steps(cluster, "n1")
    assert cluster.nodes["n1"].core.applied == before + 5
    steps = [later - earlier for earlier, later in pairwise(recorder.applied) if later > earlier >= before]
    assert steps == [2, 2, 1]


def test_a_batch_of_appends_to_a_long_list_copies_only_its_end() -> None:
    state = State()
    apply(KEY_VALUE, state, Entry(1, Put("l", [0] * 100_000)), 1, 1)
    appends = Entry(1, Batch((Append("l", 1),) * 128))
    tracemalloc.start()
    try:
        apply(KEY_VALUE, state, appends, 2, 1)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert state.data["l"] == [0] * 100_000 + [1] * 128
    assert peak < 1_000_000, "less than one copy of the list, although the undo log keeps every version"


def test_commands_with_large_results_are_applied_over_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """A short entry can read a long value, which is then sent to its client."""
    monkeypatch.setattr(replication, "MAX_ANSWER_BYTES_PER_STEP", 100)
    recorder = StepRecorder()
    cluster = make_cluster(recorder)
    cluster.submit("n1", Put("k", "x" * 60))
    cluster.deliver_all()
    before = cluster.nodes["n1"].core.applied
    commands = (Cas("k", None, 1), Batch((Get("k"),)), Cas("k", None, 1), Cas("k", None, 1), Put("k", 1))
    cluster.step("n1", Arrived(requests=tuple(Request(100 + n, command) for n, command in enumerate(commands))))
    cluster.deliver_all()
    run_pending_steps(cluster, "n1")
    steps = [later - earlier for earlier, later in pairwise(recorder.applied) if later > earlier >= before]
    assert steps == [2, 2, 1]


@pytest.mark.parametrize("stale", [False, True])
@pytest.mark.parametrize("node", ["n1", "n2"])
def test_many_reads_of_a_long_value_are_served_over_several_steps(node: str, stale: bool) -> None:  # noqa: FBT001
    recorder = StepRecorder()
    cluster = make_cluster(recorder)
    cluster.submit("n1", Put("k", "x" * PAGE_BYTES))
    cluster.deliver_all()
    cluster.heartbeat("n1")
    recorder.reply_counts.clear()
    reads = tuple(Request(100 + number, Read("k", stale=stale)) for number in range(SCANS_PER_STEP + 1))
    cluster.step(node, Arrived(requests=reads))
    cluster.deliver_all()
    run_pending_steps(cluster, node)
    assert [count for count in recorder.reply_counts if count] == [SCANS_PER_STEP, 1]


def test_last_within_respects_the_size_limit_and_the_last_index() -> None:
    log = Log([Entry(1, Put("k", "x" * 100))] * 10)
    size = log.bytes_after(9)
    assert log.last_within(0, 10, 10 * size) == 10
    assert log.last_within(0, 10, 10 * size - 1) == 9
    assert log.last_within(3, 10, 2 * size) == 5
    assert log.last_within(3, 4, 10 * size) == 4
    assert log.last_within(3, 10, 1) == 4  # The first entry is always included.
    assert log.last_within(3, 3, 1) == 3
