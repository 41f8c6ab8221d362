"""The membership of real nodes: who joins, who leaves, and who only has the name of a member.

Any change goes through joint consensus: learners catch up first, the leader itself can be removed, and a removed node does not
disturb. Bootstrap and joining are explicit, and a wiped node does not vote under its old name.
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
from tests.raftnode import nodes as real

PATIENT = "election_min=1000000000,election_max=2000000000,check_quorum=2000000000,request_timeout=4000000000"


@pytest.fixture
def three(tmp_path: Path) -> Iterator[real.Nodes]:
    cluster = real.Nodes(tmp_path, 3, PATIENT)
    with contextlib.closing(cluster):
        yield cluster.start()


def members(node: real.Node) -> dict[str, bool] | None:
    """The members as a node has them, and whether each votes; None while a change goes on or is not committed yet."""
    page: dict[str, Any] = real.HTTP.get(node.url + "/members").json()
    return None if page["joint"] or not page["committed"] else {each["id"]: each["vote"] for each in page["members"]}


def listed(node: real.Node) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = real.HTTP.get(node.url + "/members").json()["members"]
    return found


def agreed(cluster: real.Nodes, *voters: str) -> None:
    """All these know that they, and nobody else, are the voters."""
    expected = dict.fromkeys(sorted(voters), True)
    for name in voters:
        real.eventually(
            lambda name=name: True if dict(sorted((members(cluster[name]) or {}).items())) == expected else None,
            f"{name} goes by {voters}",
        )


def test_a_node_joins_is_led_and_leads_and_the_old_leader_leaves(three: real.Nodes) -> None:
    """The addresses of who is new are told by the change alone; the new node learns those of the others as they dial it."""
    three.request("PUT", "/kv/x", {"value": 1})
    joining = three.join("n4")
    assert joining.status()["members"] == []  # type: ignore[index]
    first = three.leader()
    added = three.request("POST", "/members", {"voters": [three.member_body("n4")]})
    assert added.status_code == 200, added.text
    agreed(three, "n1", "n2", "n3", "n4")
    assert real.HTTP.get(joining.url + "/kv/x").json()["value"] == 1

    removed = three.request("POST", "/members", {"remove": [first.name]})
    assert removed.status_code == 200, removed.text
    rest = [node.name for node in three if node is not first]
    agreed(three, *rest)
    assert three.request("POST", "/leader/transfer", {"target": "n4"}).json() == {"leader": "n4"}
    follower = next(node for node in three if node.name in rest and node is not joining)
    moved = real.HTTP.put(follower.url + "/kv/x", json={"value": 2})
    assert (moved.status_code, moved.headers["location"]) == (307, f"{joining.url}/kv/x")
    assert three.request("PUT", "/kv/x", {"value": 2}).status_code == 200
    term = joining.status()["term"]  # type: ignore[index]
    first.kill()
    first.start()  # it has left, and stands for nothing
    assert three.request("PUT", "/kv/x", {"value": 3}).status_code == 200
    assert joining.status()["term"] == term  # type: ignore[index]


def test_a_node_that_lost_its_disk_has_no_vote_under_its_old_name(three: real.Nodes) -> None:
    """Node ids are never used again: a node that lost its disk comes back under a new one."""
    three.request("PUT", "/kv/x", {"value": 1})
    leader = three.leader()
    wiped, other = three.followers()
    real.eventually(lambda: True if all(each["incarnation"] for each in listed(leader)) else None, "all are named")
    wiped.kill()
    shutil.rmtree(wiped.directory / "data")
    wiped.start()
    real.eventually(lambda: True if "ignored" in leader.event_kinds() else None, "it is told that this is another node")
    assert leader.status()["ignored"] == [wiped.name]  # type: ignore[index]
    assert three.request("PUT", "/kv/x", {"value": 2}).status_code == 200
    other.kill()
    late = real.HTTP.put(leader.url + "/kv/x", json={"value": 3}, timeout=20)
    assert late.status_code in {503, 504}, "the leader and a node that has promised nothing are no majority"
    other.start()
    assert three.request("PUT", "/kv/x", {"value": 4}).status_code == 200
    replaced = three.request("POST", "/members", {"remove": [wiped.name]})
    assert replaced.status_code == 200, replaced.text


def test_a_client_at_work_stays_with_a_cluster_whose_nodes_are_all_replaced(tmp_path: Path) -> None:
    """It is given the first node alone, which is gone in the end, as is the second."""
    cluster = real.Nodes(tmp_path, 1, PATIENT)
    with contextlib.closing(cluster), Client({"n1": cluster["n1"].start().url}) as client:
        client.put("x", 0)
        for old, new in itertools.pairwise(("n1", "n2", "n3")):
            cluster.join(new)
            client.change(voters=[NodeBody(**cluster.member_body(new))], remove=[old])
            client.put("x", new)
            cluster[old].kill()
        found = client.get("x")
    assert found is not None
    assert found.value == "n3"


# --- many changes, and clients at work --------------------------------------------------------------------------------------

KEYS = ("a", "b", "c")


class Recorder:
    """What clients asked and were told, in order."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.processes = itertools.count()

    def answered(self) -> int:
        return sum(event["type"] == "ok" for event in self.events)

    def judge(self, least: int) -> None:
        """One correct machine could have answered so, and at least so often."""
        verdict = check(History.from_events(self.events), make_model("cas-register", None), Budget(seconds=60))
        assert verdict.verdict == "valid", verdict.explanation
        assert self.answered() >= least

    async def ask(self, process: int, f: str, key: str, value: Any, call: Awaitable[Any]) -> int:
        """Records one operation; returns the process as which its client goes on: a new one if nobody knows what happened."""
        event = {"process": process, "f": f, "key": key, "value": value}
        self.events.append({**event, "type": "invoke"})
        try:
            found = await call
        except KvError as error:
            self.events.append({**event, "type": "fail" if error.definite else "info"})
            return process if error.definite else next(self.processes)
        self.events.append(
            {**event, "type": "ok", "value": found.value if f == "read" and found is not None else value}
        )
        return process


async def work(recorder: Recorder, endpoints: dict[str, str], ended: asyncio.Event, numbers: Iterator[int]) -> None:
    """Writes and reads until it is told to end; no value comes twice."""
    process = next(recorder.processes)
    async with AsyncClient(endpoints, deadline_seconds=3) as kv:
        while not ended.is_set():
            number = next(numbers)
            key = KEYS[number % len(KEYS)]
            process = await recorder.ask(process, "write", key, number, kv.put(key, number))
            process = await recorder.ask(process, "read", key, None, kv.get(key))


async def change_often(cluster: real.Nodes, times: int) -> int:
    """Any three to five of the five nodes vote next; how many changes were made."""
    draw, made = Random(7), 0
    for _ in range(times):
        voters = draw.sample(sorted(cluster.nodes), draw.randint(3, 5))
        body = {
            "voters": [cluster.member_body(name) for name in voters],
            "learners": [cluster.member_body(name) for name in cluster.nodes if name not in voters],
        }
        answer = await asyncio.to_thread(cluster.ask, "POST", "/members", body)
        assert answer.status_code == 200 or answer.json()["code"] in {"nothing-changes", "change-under-way"}, (
            answer.text
        )
        made += answer.status_code == 200
    return made


@pytest.mark.thorough("raftnode")
def test_a_hundred_changes_under_load_leave_the_store_linearizable(three: real.Nodes) -> None:
    """100 changes under load, with the checker's verdict."""
    for name in ("n4", "n5"):
        three.join(name)
    recorder, numbers = Recorder(), itertools.count(1)
    endpoints = {node.name: node.url for node in three}

    async def run() -> int:
        ended = asyncio.Event()
        clients = [asyncio.create_task(work(recorder, endpoints, ended, numbers)) for _ in range(4)]
        made = await change_often(three, 130)
        while recorder.answered() < 500:  # a slow machine has more changes for the same load
            made += await change_often(three, 10)
        ended.set()
        await asyncio.gather(*clients)
        return made

    assert asyncio.run(run()) >= 100
    recorder.judge(500)
    assert not any(node.has_exited() for node in three)


@pytest.mark.slow
def test_a_rolling_restart_leaves_no_client_without_an_answer(three: real.Nodes) -> None:
    """A rolling restart with clients at work: each node hands over what it leads, stops, and comes back."""
    recorder, numbers = Recorder(), itertools.count(1)
    endpoints = {node.name: node.url for node in three}

    async def run() -> None:
        ended = asyncio.Event()
        clients = [asyncio.create_task(work(recorder, endpoints, ended, numbers)) for _ in range(4)]
        for node in three:
            node.signal(signal.SIGTERM)
            assert await asyncio.to_thread(node.wait) == 0
            await asyncio.to_thread(node.start)
            await asyncio.to_thread(three.ask, "PUT", "/kv/next", {"value": node.name})
        ended.set()
        await asyncio.gather(*clients)

    asyncio.run(run())
    recorder.judge(50)
    assert {event["type"] for event in recorder.events} == {"invoke", "ok"}
