"""Tests request traces: the steps that a response lists for its request, each with a node and a time."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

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
from splitbrain.raftnode.request_trace import MAX_STEPS, RequestTrace, add_trace_to_body, update_request_traces
from tests.support.raftnode import loopback_cluster as real
from tests.support.raftnode.memory_cluster import MILLISECOND, MemoryCluster, Node, Watcher

StepSummaries = list[tuple[Any, ...]]


class Tracer(Watcher):
    """Records the traces of selected requests, as the server does."""

    def __init__(self) -> None:
        self.traces: dict[str, list[RequestTrace]] = {}

    def on_step(self, node: Node, event: Event, effects: list[Effect]) -> None:
        update_request_traces(self.traces.get(node.id, ()), node.core, event, effects, node.clock.now())


def make_traced_cluster(ids: tuple[str, ...] = ("n1", "n2", "n3")) -> tuple[MemoryCluster, Tracer]:
    tracer = Tracer()
    cluster = MemoryCluster(ids, Limits(), watcher=tracer)
    cluster.elect("n1")
    cluster.deliver_all()
    return cluster, tracer


def submit_traced(
    cluster: MemoryCluster, tracer: Tracer, node: str, payload: Read | Command, identity: Identity | None = None
) -> RequestTrace:
    trace = RequestTrace(node, Request(cluster.last_token + 1, payload, identity), cluster.now)
    tracer.traces.setdefault(node, []).append(trace)
    cluster.submit(node, payload, identity)
    return trace


def summarize_steps(trace: RequestTrace) -> StepSummaries:
    """Returns each step as a tuple of its kind, its node and its other non-empty fields, without the time."""
    summaries = []
    for step in trace.steps:
        position: int | str = step.index
        if step.index and step.term:
            position = f"{step.index}@{step.term}"
        details = [step.to, ",".join(step.by), position]
        summaries.append((step.step, step.node, *(detail for detail in details if detail)))
    return summaries


def test_write_lives_through_append_replication_commit_and_apply() -> None:
    """The leader appends and sends the entry, commits and applies it, and then notifies the followers."""
    cluster, tracer = make_traced_cluster()
    cluster.auto_sync = False
    trace = submit_traced(cluster, tracer, "n1", Put("x", 5))
    cluster.now += MILLISECOND
    cluster.sync("n1")
    assert summarize_steps(trace)[-1] == ("persisted", "n1")
    cluster.now += MILLISECOND
    cluster.auto_sync = True
    cluster.deliver_all(only_to=["n2"])
    cluster.sync("n2")
    cluster.deliver_all(only_to=["n1"])
    assert summarize_steps(trace) == [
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
    assert [step.ns // MILLISECOND for step in trace.steps] == [0, 0, 0, 0, 1, 2, 2, 2, 2, 2]
    assert trace.steps[6].members == 3
    assert trace.finish(200, cluster.now + MILLISECOND)[-1].ns == 3 * MILLISECOND


def test_write_at_a_follower_shows_the_redirect() -> None:
    cluster, tracer = make_traced_cluster()
    trace = submit_traced(cluster, tracer, "n2", Put("x", 5))
    assert summarize_steps(trace) == [("received", "n2"), ("redirected", "n2", "n1")]


def test_write_at_a_deposed_leader_shows_the_step_down_and_the_truncation() -> None:
    cluster, tracer = make_traced_cluster()
    cluster.isolate("n1")
    trace = submit_traced(cluster, tracer, "n1", Put("x", 5))
    cluster.now += 700 * MILLISECOND
    cluster.tick("n1")
    assert summarize_steps(trace)[-1] == ("resigned", "n1")
    cluster.elect("n2")
    cluster.submit("n2", Put("x", 6))
    cluster.submit("n2", Put("x", 7))
    cluster.deliver_all()
    cluster.heal()
    cluster.heartbeat("n2")
    cluster.heartbeat("n2")
    assert summarize_steps(trace)[-1] == ("cut", "n1", "2@1")
    assert not {"committed", "applied"} & {step.step for step in trace.steps}


def test_retry_shows_that_its_answer_was_cached() -> None:
    """The session and the sequence number make the client's retry harmless."""
    cluster, tracer = make_traced_cluster()
    cluster.submit("n1", Register())
    cluster.deliver_all()
    first = submit_traced(cluster, tracer, "n1", Put("x", 5), Identity("s2", 1))
    cluster.deliver_all()
    repeat = submit_traced(cluster, tracer, "n1", Put("x", 5), Identity("s2", 1))
    cluster.deliver_all()
    assert "remembered" not in {step.step for step in first.steps}
    steps = summarize_steps(repeat)
    assert steps[steps.index(("applied", "n1", 4)) + 1] == ("remembered", "n1", 3)


def test_a_read_at_the_leader_is_confirmed_by_a_majority() -> None:
    """Thesis 6.4, steps 1 to 4."""
    cluster, tracer = make_traced_cluster()
    trace = submit_traced(cluster, tracer, "n1", Read("x"))
    cluster.deliver_all(only_to=["n3"])
    cluster.deliver_all(only_to=["n1"])
    assert summarize_steps(trace) == [
        ("received", "n1"),
        ("read-index", "n1", 1),
        ("sent", "n1", "n2"),
        ("sent", "n1", "n3"),
        ("acknowledged", "n3"),
        ("confirmed", "n1", "n1,n3"),
        ("applied", "n1", 1),
    ]


def test_a_read_at_a_follower_gets_its_index_from_the_leader() -> None:
    cluster, tracer = make_traced_cluster()
    trace = submit_traced(cluster, tracer, "n2", Read("x"))
    cluster.deliver_all()
    assert summarize_steps(trace) == [
        ("received", "n2"),
        ("asked", "n2", "n1"),
        ("read-index", "n1", 1),
        ("applied", "n2", 1),
    ]


def test_stale_read_contacts_no_other_node() -> None:
    cluster, tracer = make_traced_cluster()
    trace = submit_traced(cluster, tracer, "n2", Read("x", stale=True))
    assert summarize_steps(trace) == [("received", "n2"), ("applied", "n2", cluster.nodes["n2"].core.applied)]


def test_trace_has_a_bounded_length() -> None:
    """An entry for unreachable followers is sent again and again."""
    cluster, tracer = make_traced_cluster()
    cluster.isolate("n1")
    trace = submit_traced(cluster, tracer, "n1", Put("x", 5))
    for _ in range(MAX_STEPS):
        for peer in ("n2", "n3"):
            cluster.step("n1", ConnectionLost(peer))
    assert len(trace.steps) == MAX_STEPS


def test_trace_is_added_after_the_other_fields_of_a_response() -> None:
    trace = RequestTrace("n1", Request(1, Put("x", 5)), 10)
    body = msgspec.json.decode(add_trace_to_body(b'{"index":7}', trace.finish(200, 30)))
    steps = [{"step": "received", "node": "n1", "ns": 0}, {"step": "answered", "node": "n1", "ns": 20, "status": 200}]
    assert body == {"index": 7, "trace": steps}


# --- real nodes -------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def real_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[real.LoopbackCluster]:
    cluster = real.LoopbackCluster(Path(tmp_path_factory.mktemp("traced")), 3)
    with contextlib.closing(cluster):
        cluster.start()
        cluster.request("PUT", "/kv/x", {"value": 1})
        for node in cluster:  # Wait until every node is connected to the leader.
            real.wait_for(
                lambda node=node: real.HTTP.get(node.url + "/kv/x").json().get("value"), "a read on every node"
            )
        yield cluster


def test_real_node_returns_the_trace_of_a_write(real_cluster: real.LoopbackCluster) -> None:
    """The times of the steps never decrease."""
    body = real_cluster.request("PUT", "/kv/x?trace=true", {"value": 5}).json()
    leader = real_cluster.leader().name
    trace = body["trace"]
    assert trace[0] == {"step": "received", "node": leader, "ns": 0}
    (appended,) = [step for step in trace if step["step"] == "appended"]
    assert appended["index"] == body["index"]
    (committed,) = [step for step in trace if step["step"] == "committed"]
    replicas = [step["node"] for step in trace if step["step"] == "persisted"]
    assert set(committed["by"]) == set(replicas)
    assert len(replicas) >= 2
    assert {step["to"] for step in trace if step["step"] == "sent"} == {node.name for node in real_cluster} - {leader}
    times = [step["ns"] for step in trace]
    assert times == sorted(times)
    assert trace[-1] == {"step": "answered", "node": leader, "ns": times[-1], "status": 200}
    assert times[-1] > 0


@pytest.mark.thorough
def test_real_node_traces_reads_and_redirects_but_only_on_request(real_cluster: real.LoopbackCluster) -> None:
    real_cluster.request("PUT", "/kv/y", {"value": 5})
    (follower, *_) = real_cluster.followers()
    read = real.HTTP.get(follower.url + "/kv/y?trace=true&consistency=linearizable").json()
    assert [step["step"] for step in read["trace"]] == ["received", "asked", "read-index", "applied", "answered"]
    redirect = real.HTTP.put(follower.url + "/kv/y?trace=true", json={"value": 6})
    assert redirect.headers["location"].endswith("/kv/y?trace=true")
    assert [step["step"] for step in redirect.json()["trace"]] == ["received", "redirected", "answered"]
    assert "trace" not in real.HTTP.get(follower.url + "/kv/y").json()
    assert "trace" not in real_cluster.request("PUT", "/kv/y?trace=false", {"value": 5}).json()
