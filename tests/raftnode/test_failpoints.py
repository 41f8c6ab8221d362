"""An armed failpoint crashes, stalls or fails the node at its nth hit. Failpoints are disabled by default."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest

from splitbrain.harness.faults.crashes.point import FAILPOINT_ACTIONS, FAILPOINTS
from splitbrain.raftnode.bodies import PointBody
from splitbrain.raftnode.failpoints import ENVIRONMENT_VARIABLE, STALL_SECONDS
from tests.support.raftnode.loopback_cluster import HTTP, LoopbackCluster, LoopbackNode, wait_for


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LoopbackNode]:
    monkeypatch.setenv(ENVIRONMENT_VARIABLE, "1")
    cluster = LoopbackCluster(tmp_path, 1)
    with contextlib.closing(cluster):
        cluster.start().leader()
        # Wait for the new leader's first entry to be written, so that all later writes are the test's.
        assert cluster.request("PUT", "/kv/opened", {"value": 0}).status_code == 200
        yield cluster["n1"]


def arm_failpoint(node: LoopbackNode, point: str, act: str, nth: int = 1) -> dict[str, Any]:
    response = HTTP.post(node.url + "/points", json={"point": point, "act": act, "nth": nth})
    assert response.status_code == 200, response.text
    body: dict[str, Any] = response.json()
    return body


@pytest.mark.thorough
def test_crash_fires_at_the_nth_hit_and_synced_data_survives(node: LoopbackNode) -> None:
    assert arm_failpoint(node, "after-sync", "crash", 3) == {"armed": ["after-sync"], "sprung": []}
    for value in (1, 2):
        assert HTTP.put(node.url + "/kv/x", json={"value": value}).status_code == 200
    with pytest.raises(Exception, match=r"disconnected|reset"):
        HTTP.put(node.url + "/kv/x", json={"value": 3})
    assert node.wait() == -signal.SIGKILL
    node.start()

    def read_value() -> Any:
        response = HTTP.get(node.url + "/kv/x")
        if response.status_code != 200:
            return None
        return response.json()["value"]

    assert wait_for(read_value, "the value") == 3


def test_node_continues_after_a_stall(node: LoopbackNode) -> None:
    arm_failpoint(node, "before-write", "stall")
    started = time.monotonic()
    assert HTTP.put(node.url + "/kv/x", json={"value": 1}).status_code == 200
    assert time.monotonic() - started >= STALL_SECONDS
    assert HTTP.get(node.url + "/points").json() == {"armed": [], "sprung": ["before-write"]}


@pytest.mark.thorough
@pytest.mark.parametrize("point", ["in-snapshot", "after-snapshot"])
def test_fail_stops_the_node_like_a_disk_error(node: LoopbackNode, point: str) -> None:
    assert HTTP.put(node.url + "/kv/x", json={"value": 1}).status_code == 200
    arm_failpoint(node, point, "fail")
    HTTP.post(node.url + "/snapshot")
    assert node.wait() == 5
    assert f"asked to fail at the point {point}" in node.read_stderr()


def test_failpoints_are_disabled_by_default(tmp_path: Path) -> None:
    cluster = LoopbackCluster(tmp_path, 1)
    with contextlib.closing(cluster):
        url = cluster.start()["n1"].url
        response = HTTP.post(url + "/points", json={"point": "after-sync", "act": "crash"})
        assert (response.status_code, response.json()["code"]) == (403, "no-points")


def test_harness_knows_every_point_and_action() -> None:
    field_types = {field.name: field.type for field in msgspec.structs.fields(PointBody)}
    assert set(get_args(field_types["point"])) == set(FAILPOINTS)
    assert set(get_args(field_types["act"])) == set(FAILPOINT_ACTIONS)
