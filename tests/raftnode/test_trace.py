"""The life of a request as its answer tells it: eight steps, each with its node and its time."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from memory_cluster import MILLISECOND, MemoryCluster, Node, Watcher

from splitbrain.raftnode.messages import (
    Command,
    ConnectionLost,
    Effect,
    Event,
    Identity,
    Limits,
    Put,
    Read,
    Register,
    Request,
)
from splitbrain.raftnode.trace import MOST_STEPS, RequestTrace, add_trace_to_body, record_step
from tests.raftnode import nodes as real

Told = list[tuple[Any, ...]]


class Tracer(Watcher):
    """Writes down the lives of the requests that a test asks for, as the shell does."""

    def __init__(self) -> None:
        self.lives: dict[str, list[RequestTrace]] = {}

    def after(self, node: Node, event: Event, effects: list[Effect]) -> None:
        record_step(self.lives.get(node.id, ()), node.core, event, effects, node.clock.now())


def traced(ids: tuple[str, ...] = ("n1", "n2", "n3")) -> tuple[MemoryCluster, Tracer]:
    tracer = Tracer()
    cluster = MemoryCluster(ids, Limits(), watcher=tracer)
    cluster.elect("n1")
    cluster.deliver_all()
    return cluster, tracer


def ask(
    cluster: MemoryCluster, tracer: Tracer, node: str, what: Read | Command, who: Identity | None = None
) -> RequestTrace:
    life = RequestTrace(node, Request(cluster.last_token + 1, what, who), cluster.now)
    tracer.lives.setdefault(node, []).append(life)
    cluster.submit(node, what, who)
    return life


def told(life: RequestTrace) -> Told:
    """Each step with its node and whatever else it says, but for the time."""
    shown = []
    for step in life.steps:
        facts = [step.to, ",".join(step.by), step.index and f"{step.index}@{step.term}" if step.term else step.index]
        shown.append((step.step, step.node, *(fact for fact in facts if fact)))
    return shown


def test_a_write_lives_through_the_steps_of_the_post() -> None:
    """Post, 14 and 17: append, send, matched, acknowledged by a majority: committed; the leader executes at commit, followers when told."""
    cluster, tracer = traced()
    cluster.auto_sync = False
    life = ask(cluster, tracer, "n1", Put("x", 5))
    cluster.now += MILLISECOND
    cluster.sync("n1")
    assert told(life)[-1] == ("persisted", "n1")
    cluster.now += MILLISECOND
    cluster.auto_sync = True
    cluster.deliver_all(only_to=["n2"])
    cluster.sync("n2")
    cluster.deliver_all(only_to=["n1"])
    assert told(life) == [
        ("received", "n1"),
        ("appended", "n1", "2@1"),
        ("sent", "n1", "n2"),
        ("sent", "n1", "n3"),
        ("persisted", "n1"),
        ("persisted", "n2"),
        ("committed", "n1", "n1,n2", "2@1"),
        ("applied", "n1", 2),
        ("told", "n1", "n2"),
        ("told", "n1", "n3"),
    ]
    assert [step.ns // MILLISECOND for step in life.steps] == [0, 0, 0, 0, 1, 2, 2, 2, 2, 2]
    assert life.steps[6].members == 3
    assert life.finish(200, cluster.now + MILLISECOND)[-1].ns == 3 * MILLISECOND


def test_a_write_at_a_follower_says_whom_to_ask() -> None:
    """Post, 22: "A request to a follower is redirected or refused"."""
    cluster, tracer = traced()
    life = ask(cluster, tracer, "n2", Put("x", 5))
    assert told(life) == [("received", "n2"), ("redirected", "n2", "n1")]


def test_a_write_whose_leader_is_deposed_tells_that_and_that_it_was_cut() -> None:
    cluster, tracer = traced()
    cluster.isolate("n1")
    life = ask(cluster, tracer, "n1", Put("x", 5))
    cluster.now += 700 * MILLISECOND
    cluster.tick("n1")
    assert told(life)[-1] == ("resigned", "n1")
    cluster.elect("n2")
    cluster.submit("n2", Put("x", 6))
    cluster.submit("n2", Put("x", 7))
    cluster.deliver_all()
    cluster.heal()
    cluster.heartbeat("n2")
    cluster.heartbeat("n2")
    assert told(life)[-1] == ("cut", "n1", "2@1")
    assert not {"committed", "applied"} & {step.step for step in life.steps}


def test_a_repeat_is_not_executed_again_but_remembered() -> None:
    """Post, 23: the client retries; unique ids make the repeat harmless."""
    cluster, tracer = traced()
    cluster.submit("n1", Register())
    cluster.deliver_all()
    first = ask(cluster, tracer, "n1", Put("x", 5), Identity("s2", 1))
    cluster.deliver_all()
    repeat = ask(cluster, tracer, "n1", Put("x", 5), Identity("s2", 1))
    cluster.deliver_all()
    assert "remembered" not in {step.step for step in first.steps}
    steps = told(repeat)
    assert steps[steps.index(("applied", "n1", 4)) + 1] == ("remembered", "n1", 3)


def test_a_read_at_the_leader_is_confirmed_by_a_majority() -> None:
    """Thesis 6.4, steps 1 to 4."""
    cluster, tracer = traced()
    life = ask(cluster, tracer, "n1", Read("x"))
    cluster.deliver_all(only_to=["n3"])
    cluster.deliver_all(only_to=["n1"])
    assert told(life) == [
        ("received", "n1"),
        ("read-index", "n1", 1),
        ("sent", "n1", "n2"),
        ("sent", "n1", "n3"),
        ("acknowledged", "n3"),
        ("confirmed", "n1", "n1,n3"),
        ("applied", "n1", 1),
    ]


def test_a_read_at_a_follower_gets_its_index_from_the_leader() -> None:
    cluster, tracer = traced()
    life = ask(cluster, tracer, "n2", Read("x"))
    cluster.deliver_all()
    assert told(life) == [
        ("received", "n2"),
        ("asked", "n2", "n1"),
        ("read-index", "n1", 1),
        ("applied", "n2", 1),
    ]


def test_a_stale_read_asks_nobody() -> None:
    cluster, tracer = traced()
    life = ask(cluster, tracer, "n2", Read("x", stale=True))
    assert told(life) == [("received", "n2"), ("applied", "n2", cluster.nodes["n2"].core.applied)]


def test_a_life_is_bounded() -> None:
    """A request that waits for a follower that is never there is sent to it for ever."""
    cluster, tracer = traced()
    cluster.isolate("n1")
    life = ask(cluster, tracer, "n1", Put("x", 5))
    for _ in range(MOST_STEPS):
        for peer in ("n2", "n3"):
            cluster.step("n1", ConnectionLost(peer))
    assert len(life.steps) == MOST_STEPS


def test_a_trace_stands_behind_the_other_fields_of_an_answer() -> None:
    life = RequestTrace("n1", Request(1, Put("x", 5)), 10)
    body = msgspec.json.decode(add_trace_to_body(b'{"index":7}', life.finish(200, 30)))
    steps = [{"step": "received", "node": "n1", "ns": 0}, {"step": "answered", "node": "n1", "ns": 20, "status": 200}]
    assert body == {"index": 7, "trace": steps}


# --- real nodes -------------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def steady(tmp_path_factory: pytest.TempPathFactory) -> Iterator[real.Nodes]:
    cluster = real.Nodes(Path(tmp_path_factory.mktemp("traced")), 3)
    with contextlib.closing(cluster):
        cluster.start()
        cluster.request("PUT", "/kv/x", {"value": 1})
        for node in cluster:  # each has been heard by the leader
            real.eventually(lambda at=node: real.HTTP.get(at.url + "/kv/x").json().get("value"), "a read at each")  # type: ignore[misc]
        yield cluster


def test_the_answer_of_a_real_node_tells_the_life_of_its_request(steady: real.Nodes) -> None:
    """Each step of the request's life has a monotonic time."""
    body = steady.request("PUT", "/kv/x?trace=true", {"value": 5}).json()
    leader = steady.leader().name
    trace = body["trace"]
    assert trace[0] == {"step": "received", "node": leader, "ns": 0}
    (appended,) = [step for step in trace if step["step"] == "appended"]
    assert appended["index"] == body["index"]
    (committed,) = [step for step in trace if step["step"] == "committed"]
    held = [step["node"] for step in trace if step["step"] == "persisted"]
    assert set(committed["by"]) == set(held)
    assert len(held) >= 2
    assert {step["to"] for step in trace if step["step"] == "sent"} == {node.name for node in steady} - {leader}
    times = [step["ns"] for step in trace]
    assert times == sorted(times)
    assert trace[-1] == {"step": "answered", "node": leader, "ns": times[-1], "status": 200}
    assert times[-1] > 0


def test_reads_and_refusals_tell_theirs_too_and_nobody_else_does(steady: real.Nodes) -> None:
    steady.request("PUT", "/kv/y", {"value": 5})
    (follower, *_) = steady.followers()
    read = real.HTTP.get(follower.url + "/kv/y?trace=true&consistency=linearizable").json()
    assert [step["step"] for step in read["trace"]] == ["received", "asked", "read-index", "applied", "answered"]
    refused = real.HTTP.put(follower.url + "/kv/y?trace=true", json={"value": 6})
    assert refused.headers["location"].endswith("/kv/y?trace=true")
    assert [step["step"] for step in refused.json()["trace"]] == ["received", "redirected", "answered"]
    assert "trace" not in real.HTTP.get(follower.url + "/kv/y").json()
    assert "trace" not in steady.request("PUT", "/kv/y?trace=false", {"value": 5}).json()
