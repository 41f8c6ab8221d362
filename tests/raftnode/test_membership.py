"""Tests membership changes on real nodes: joining, leaving, and returning with an empty disk.

Every change uses joint consensus. New voters first catch up as learners, the leader itself can be removed, and a
removed node does not disrupt the cluster. Bootstrapping and joining are explicit, and a wiped node cannot vote under
its old name.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
import signal
from collections.abc import Awaitable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.raftnode.client import AsyncClient, Client, KvError, NodeBody
from tests.support.raftnode import loopback_cluster as real

LONG_TIMEOUTS = "election_min=1000000000,election_max=2000000000,check_quorum=2000000000,request_timeout=4000000000"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[real.LoopbackCluster]:
    nodes = real.LoopbackCluster(tmp_path, 3, LONG_TIMEOUTS)
    with contextlib.closing(nodes):
        yield nodes.start()


def get_committed_votes(node: real.LoopbackNode) -> dict[str, bool] | None:
    """Returns whether each member votes, according to this node. Returns None during a change."""
    page: dict[str, Any] = real.HTTP.get(node.url + "/members").json()
    if page["joint"] or not page["committed"]:
        return None
    return {member["id"]: member["vote"] for member in page["members"]}


def get_members(node: real.LoopbackNode) -> list[dict[str, Any]]:
    members: list[dict[str, Any]] = real.HTTP.get(node.url + "/members").json()["members"]
    return members


def wait_for_voters(cluster: real.LoopbackCluster, *voters: str) -> None:
    """Waits until each of these nodes reports exactly these voters."""
    expected = dict.fromkeys(sorted(voters), True)
    for name in voters:
        real.wait_for(
            lambda name=name: get_committed_votes(cluster[name]) == expected or None,
            f"{name} reports the voters {voters}",
        )


@pytest.mark.thorough
def test_new_node_joins_and_becomes_leader_after_the_old_leader_is_removed(cluster: real.LoopbackCluster) -> None:
    """Only the change gives the new node's addresses. The new node learns the others' when they connect to it."""
    cluster.request("PUT", "/kv/x", {"value": 1})
    joining = cluster.join("n4")
    assert joining.status()["members"] == []  # type: ignore[index]
    old_leader = cluster.leader()
    added = cluster.request("POST", "/members", {"voters": [cluster.member_body("n4")]})
    assert added.status_code == 200, added.text
    wait_for_voters(cluster, "n1", "n2", "n3", "n4")
    assert real.HTTP.get(joining.url + "/kv/x").json()["value"] == 1

    removed = cluster.request("POST", "/members", {"remove": [old_leader.name]})
    assert removed.status_code == 200, removed.text
    rest = [node.name for node in cluster if node is not old_leader]
    wait_for_voters(cluster, *rest)
    assert cluster.request("POST", "/leader/transfer", {"target": "n4"}).json() == {"leader": "n4"}
    follower = next(node for node in cluster if node.name in rest and node is not joining)
    redirect = real.HTTP.put(follower.url + "/kv/x", json={"value": 2})
    assert (redirect.status_code, redirect.headers["location"]) == (307, f"{joining.url}/kv/x")
    assert cluster.request("PUT", "/kv/x", {"value": 2}).status_code == 200
    term = joining.status()["term"]  # type: ignore[index]
    old_leader.kill()
    old_leader.start()  # The removed node must not start an election.
    assert cluster.request("PUT", "/kv/x", {"value": 3}).status_code == 200
    assert joining.status()["term"] == term  # type: ignore[index]


@pytest.mark.thorough
def test_a_node_that_lost_its_disk_has_no_vote_under_its_old_name(cluster: real.LoopbackCluster) -> None:
    """Node ids are never reused: a node that has lost its disk must come back under a new id."""
    cluster.request("PUT", "/kv/x", {"value": 1})
    leader = cluster.leader()
    wiped, other = cluster.followers()
    real.wait_for(
        lambda: all(member["incarnation"] for member in get_members(leader)) or None, "all incarnations are recorded"
    )
    wiped.kill()
    shutil.rmtree(wiped.directory / "data")
    wiped.start()
    real.wait_for(lambda: "ignored" in leader.event_kinds() or None, "the leader ignores the wiped node")
    assert leader.status()["ignored"] == [wiped.name]  # type: ignore[index]
    assert cluster.request("PUT", "/kv/x", {"value": 2}).status_code == 200
    other.kill()
    late = real.HTTP.put(leader.url + "/kv/x", json={"value": 3}, timeout=20)
    assert late.status_code in {503, 504}, "the leader and a node that has promised nothing are no majority"
    other.start()
    assert cluster.request("PUT", "/kv/x", {"value": 4}).status_code == 200
    replaced = cluster.request("POST", "/members", {"remove": [wiped.name]})
    assert replaced.status_code == 200, replaced.text


@pytest.mark.thorough
def test_client_keeps_working_when_all_nodes_are_replaced(tmp_path: Path) -> None:
    """The client starts with the address of n1 only. In the end, both n1 and its replacement n2 are gone."""
    cluster = real.LoopbackCluster(tmp_path, 1, LONG_TIMEOUTS)
    with contextlib.closing(cluster), Client({"n1": cluster["n1"].start().url}) as client:
        client.put("x", 0)
        for old, new in itertools.pairwise(("n1", "n2", "n3")):
            cluster.join(new)
            client.change(voters=[NodeBody(**cluster.member_body(new))], remove=[old])
            client.put("x", new)
            cluster[old].kill()
        result = client.get("x")
    assert result is not None
    assert result.value == "n3"


# --- changes under load -----------------------------------------------------------------------------------------------

KEYS = ("a", "b", "c")


class Recorder:
    """Records the history of the clients' operations."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.processes = itertools.count()

    def count_ok(self) -> int:
        return sum(event["type"] == "ok" for event in self.events)

    def assert_linearizable(self, min_ok: int) -> None:
        """Asserts that the history is linearizable and has at least `min_ok` successful operations."""
        verdict = check(History.from_events(self.events), make_model("cas-register", None), Budget(seconds=60))
        assert verdict.verdict == "valid", verdict.explanation
        assert self.count_ok() >= min_ok

    async def record(self, process: int, f: str, key: str, value: Any, call: Awaitable[Any]) -> int:
        """Records one operation, and returns the client's process id. The id changes after an unknown outcome."""
        event = {"process": process, "f": f, "key": key, "value": value}
        self.events.append({**event, "type": "invoke"})
        try:
            result = await call
        except KvError as error:
            if error.definite:
                self.events.append({**event, "type": "fail"})
                return process
            self.events.append({**event, "type": "info"})
            return next(self.processes)
        if f == "read" and result is not None:
            value = result.value
        self.events.append({**event, "type": "ok", "value": value})
        return process


async def run_client(
    recorder: Recorder, endpoints: dict[str, str], stop: asyncio.Event, numbers: Iterator[int]
) -> None:
    """Writes unique values and reads them until `stop` is set."""
    process = next(recorder.processes)
    async with AsyncClient(endpoints, deadline_seconds=3) as kv:
        while not stop.is_set():
            number = next(numbers)
            key = KEYS[number % len(KEYS)]
            process = await recorder.record(process, "write", key, number, kv.put(key, number))
            process = await recorder.record(process, "read", key, None, kv.get(key))


async def change_members_randomly(cluster: real.LoopbackCluster, times: int) -> int:
    """Repeatedly makes three to five of the five nodes the voters. Returns the number of completed changes."""
    rng = Random(7)
    completed = 0
    for _ in range(times):
        voters = rng.sample(sorted(cluster.nodes), rng.randint(3, 5))
        body = {
            "voters": [cluster.member_body(name) for name in voters],
            "learners": [cluster.member_body(name) for name in cluster.nodes if name not in voters],
        }
        response = await asyncio.to_thread(cluster.request, "POST", "/members", body)
        assert response.status_code == 200 or response.json()["code"] in {"nothing-changes", "change-under-way"}, (
            response.text
        )
        completed += response.status_code == 200
    return completed


@pytest.mark.thorough
def test_a_hundred_changes_under_load_leave_the_store_linearizable(cluster: real.LoopbackCluster) -> None:
    for name in ("n4", "n5"):
        cluster.join(name)
    recorder = Recorder()
    numbers = itertools.count(1)
    endpoints = {node.name: node.url for node in cluster}

    async def run() -> int:
        stop = asyncio.Event()
        clients = [asyncio.create_task(run_client(recorder, endpoints, stop, numbers)) for _ in range(4)]
        completed = await change_members_randomly(cluster, 130)
        while recorder.count_ok() < 500:  # A slow machine needs more changes to reach the same load.
            completed += await change_members_randomly(cluster, 10)
        stop.set()
        await asyncio.gather(*clients)
        return completed

    assert asyncio.run(run()) >= 100
    recorder.assert_linearizable(500)
    assert not any(node.has_exited() for node in cluster)


@pytest.mark.slow
@pytest.mark.thorough
def test_no_operation_fails_during_a_rolling_restart(cluster: real.LoopbackCluster) -> None:
    """Each node in turn transfers its leadership if it has it, stops, and starts again."""
    recorder = Recorder()
    numbers = itertools.count(1)
    endpoints = {node.name: node.url for node in cluster}

    async def run() -> None:
        stop = asyncio.Event()
        clients = [asyncio.create_task(run_client(recorder, endpoints, stop, numbers)) for _ in range(4)]
        for node in cluster:
            node.signal(signal.SIGTERM)
            assert await asyncio.to_thread(node.wait) == 0
            await asyncio.to_thread(node.start)
            await asyncio.to_thread(cluster.request, "PUT", "/kv/next", {"value": node.name})
        # On a busy machine, the clients need longer than the restarts.
        while recorder.count_ok() < 50 and not all(client.done() for client in clients):
            await asyncio.wait(clients, timeout=0.05)
        stop.set()
        await asyncio.gather(*clients)

    asyncio.run(run())
    recorder.assert_linearizable(50)
    assert {event["type"] for event in recorder.events} == {"invoke", "ok"}
