"""How long the end of a cluster waits for its nodes, by a clock that the test sets."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from splitbrain.harness.clusters import real_cluster


@pytest.mark.parametrize(
    "stop_seconds, expected_seconds",
    [
        ([0.1, 0.1, 0.2], 0.2),
        ([0.1, 0.3, math.inf], 0.3 + real_cluster.STRAGGLER_SECONDS),
        ([0.1, 0.8, 0.8], 0.8),
        ([0.1, math.inf], real_cluster.STOP_SECONDS),
        ([math.inf], real_cluster.STOP_SECONDS),
        ([], 0.0),
    ],
)
def test_only_a_node_that_outlasts_the_majority_gets_less_time(monkeypatch, stop_seconds, expected_seconds):
    sleeps = []
    monkeypatch.setattr(real_cluster, "time", SimpleNamespace(monotonic=lambda: sum(sleeps), sleep=sleeps.append))
    machines = [SimpleNamespace(ended=lambda at=at: 0 if sum(sleeps) >= at else None) for at in stop_seconds]
    real_cluster.await_orderly_stop(machines)
    assert sum(sleeps) == pytest.approx(expected_seconds, abs=3 * real_cluster.STOP_POLL_SECONDS)
