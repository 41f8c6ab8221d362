"""Tests with a fake clock how long the shutdown of a cluster waits for its nodes after SIGTERM."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from splitbrain.harness.clusters import real_cluster


@pytest.mark.parametrize(
    "exit_times_seconds, expected_wait_seconds",
    [
        ([0.1, 0.1, 0.2], 0.2),
        ([0.1, 0.3, math.inf], 0.3 + real_cluster.STRAGGLER_GRACE_SECONDS),
        ([0.1, 0.8, 0.8], 0.8),
        ([0.1, math.inf], real_cluster.STOP_GRACE_SECONDS),
        ([math.inf], real_cluster.STOP_GRACE_SECONDS),
        ([], 0.0),
    ],
)
def test_only_a_node_that_outlasts_the_majority_gets_less_time(monkeypatch, exit_times_seconds, expected_wait_seconds):
    sleeps = []
    monkeypatch.setattr(real_cluster, "time", SimpleNamespace(monotonic=lambda: sum(sleeps), sleep=sleeps.append))

    def make_runtime_exiting_at(exit_seconds):
        return SimpleNamespace(exit_status=lambda: 0 if sum(sleeps) >= exit_seconds else None)

    real_cluster.await_graceful_stop([make_runtime_exiting_at(seconds) for seconds in exit_times_seconds])
    assert sum(sleeps) == pytest.approx(expected_wait_seconds, abs=3 * real_cluster.STOP_POLL_SECONDS)
