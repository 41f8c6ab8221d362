"""A node under test crashes, stalls or fails at the points that it is told, at the nth pass; any other node refuses."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest

from splitbrain.harness.faults.point import ACTS, POINTS
from splitbrain.raftnode.bodies import PointBody
from splitbrain.raftnode.failpoints import ENVIRONMENT_VARIABLE, STALL_SECONDS
from tests.raftnode import nodes as real


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[real.Node]:
    monkeypatch.setenv(ENVIRONMENT_VARIABLE, "1")
    cluster = real.Nodes(tmp_path, 1)
    with contextlib.closing(cluster):
        cluster.start().leader()
        # A new leader still writes the entry that opens its term; what comes after an answer is a test's own.
        assert cluster.request("PUT", "/kv/opened", {"value": 0}).status_code == 200
        yield cluster["n1"]


def told(node: real.Node, point: str, act: str, nth: int = 1) -> dict[str, Any]:
    answer = real.HTTP.post(node.url + "/points", json={"point": point, "act": act, "nth": nth})
    assert answer.status_code == 200, answer.text
    found: dict[str, Any] = answer.json()
    return found


def test_a_node_dies_at_the_nth_pass_and_what_was_durable_stays(node: real.Node) -> None:
    assert told(node, "after-sync", "crash", 3) == {"armed": ["after-sync"], "sprung": []}
    for value in (1, 2):
        assert real.HTTP.put(node.url + "/kv/x", json={"value": value}).status_code == 200
    with pytest.raises(Exception, match=r"disconnected|reset"):
        real.HTTP.put(node.url + "/kv/x", json={"value": 3})
    assert node.wait() == -signal.SIGKILL
    node.start()

    def read() -> Any:
        answer = real.HTTP.get(node.url + "/kv/x")
        return answer.json()["value"] if answer.status_code == 200 else None

    assert real.eventually(read, "the value") == 3


def test_a_node_that_stalls_goes_on(node: real.Node) -> None:
    told(node, "before-write", "stall")
    began = time.monotonic()
    assert real.HTTP.put(node.url + "/kv/x", json={"value": 1}).status_code == 200
    assert time.monotonic() - began >= STALL_SECONDS
    assert real.HTTP.get(node.url + "/points").json() == {"armed": [], "sprung": ["before-write"]}


@pytest.mark.parametrize("point", ["in-snapshot", "after-snapshot"])
def test_a_node_that_fails_stops_as_one_whose_disk_fails(node: real.Node, point: str) -> None:
    assert real.HTTP.put(node.url + "/kv/x", json={"value": 1}).status_code == 200
    told(node, point, "fail")
    real.HTTP.post(node.url + "/snapshot")
    assert node.wait() == 5
    assert f"asked to fail at the point {point}" in node.read_stderr()


def test_a_node_that_serves_its_users_has_no_points(tmp_path: Path) -> None:
    cluster = real.Nodes(tmp_path, 1)
    with contextlib.closing(cluster):
        url = cluster.start()["n1"].url
        answer = real.HTTP.post(url + "/points", json={"point": "after-sync", "act": "crash"})
        assert (answer.status_code, answer.json()["code"]) == (403, "no-points")


def test_the_fault_knows_every_point_and_act() -> None:
    known = {each.name: each.type for each in msgspec.structs.fields(PointBody)}
    assert set(get_args(known["point"])) == set(POINTS)
    assert set(get_args(known["act"])) == set(ACTS)
