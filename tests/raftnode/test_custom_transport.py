"""The core works with any transport. This test runs it over a transport that consists of two small functions."""

from __future__ import annotations

from collections import deque

from splitbrain.raftnode.core import recover, step
from splitbrain.raftnode.machine import KEY_VALUE
from splitbrain.raftnode.messages import (
    Answer,
    Arrived,
    Configuration,
    HardState,
    Limits,
    Persist,
    Persisted,
    Put,
    Read,
    Reply,
    Request,
    Send,
    Ticked,
)
from splitbrain.raftnode.replica import LEADER, Core
from splitbrain.raftnode.safety_rules import RAFT
from splitbrain.raftnode.wire import decode_message, encode

IDS = ("n1", "n2", "n3")
Network = deque[tuple[str, str, bytes]]  # (sender, receiver, encoded message)


def send_message(network: Network, source: str, effect: Send) -> None:
    """Encodes a message and queues it, without the frame's length prefix."""
    network.append((source, effect.to, encode(effect.message)[4:]))


def receive_message(network: Network) -> tuple[str, Arrived]:
    """Decodes the next queued message. Returns its receiver and the event for that node."""
    source, to, data = network.popleft()
    return to, Arrived(messages=(decode_message(data, source),))


def make_core(node: str) -> Core:
    return recover(
        id=node,
        configuration=Configuration(tuple(IDS)),
        limits=Limits(),
        rules=RAFT,
        machine=KEY_VALUE,
        draw_timeout=lambda _term, attempt: 300_000_000 + 50_000_000 * IDS.index(node) + 1_000_000 * attempt,
        hard_state=HardState(0, ""),
        entries=(),
    )


def test_three_cores_agree_over_a_deque_of_bytes() -> None:
    cores = {node: make_core(node) for node in IDS}
    network: Network = deque()
    now_ns = 0
    replies: dict[int, object] = {}

    def step_node(node: str, event: Arrived | Ticked | Persisted) -> None:
        for effect in step(cores[node], event, now_ns):
            if isinstance(effect, Send):
                send_message(network, node, effect)
            elif isinstance(effect, Reply):
                replies[effect.token] = effect.outcome
            elif isinstance(effect, Persist):
                step_node(node, Persisted(effect.number))  # writes are durable immediately

    def run_until(end_ns: int) -> None:
        nonlocal now_ns
        while network or now_ns < end_ns:
            while network:
                step_node(*receive_message(network))
            first = min(IDS, key=lambda node: cores[node].deadline)
            now_ns = max(now_ns, min(end_ns, cores[first].deadline))
            if cores[first].deadline <= now_ns < end_ns:
                step_node(first, Ticked())

    for node in IDS:
        step_node(node, Ticked())
    run_until(1_000_000_000)
    (leader,) = [node for node in IDS if cores[node].role == LEADER]
    step_node(leader, Arrived(requests=(Request(1, Put("x", 5)),)))
    run_until(now_ns + 200_000_000)
    assert replies[1] == Answer("ok", None, 2)
    follower = next(node for node in IDS if node != leader)
    step_node(follower, Arrived(requests=(Request(2, Read("x")),)))
    run_until(now_ns + 200_000_000)
    assert replies[2] == Answer("ok", 5, 2)
    assert {core.applied for core in cores.values()} == {2}
