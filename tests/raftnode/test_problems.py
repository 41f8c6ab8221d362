"""What people have to see to is told: by the node that it concerns, and by those that notice it."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

import pytest
from memory_cluster import MemoryCluster

from splitbrain.raftnode import readiness_probe, server
from splitbrain.raftnode.answers import HONEST, Asked, answer_for
from splitbrain.raftnode.build import CURRENT
from splitbrain.raftnode.core import OverruledError
from splitbrain.raftnode.event_file import EventFile
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.introspection import MAX_CONFIRMED_READ_AGE_NS, NodeStateView, get_readiness, get_status
from splitbrain.raftnode.messages import Answer, Change, Limits, Member, NotLeader, Put
from splitbrain.raftnode.readiness_probe import ReadinessProbe
from splitbrain.raftnode.server import EXIT_ASSERTION, RunningNode, Settings, make_node, run_turn
from splitbrain.raftnode.storage import DURABLE, DamagedError, open_log


def three() -> MemoryCluster:
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    cluster.elect("n1")
    for number in range(5):
        cluster.submit("n1", Put("k", number))
        cluster.deliver_all()
    return cluster


def view(cluster: MemoryCluster, name: str) -> NodeStateView:
    return NodeStateView(cluster.nodes[name].core, cluster.now, "current", 1, "ok")


def test_a_follower_that_lost_what_it_had_acknowledged_gets_it_again_and_both_sides_tell() -> None:
    cluster = three()
    core = cluster.nodes["n3"].core
    last = core.log.last_index
    cluster.crash("n3")
    del cluster.nodes["n3"].entries[-2:]
    cluster.restart("n3")
    for _ in range(5):
        cluster.tick("n1")
        cluster.deliver_all()
    assert cluster.nodes["n3"].core.log.last_index == last
    told = {node: note.fields for node, note in cluster.notes if note.kind == "entries-lost"}
    assert told.keys() == {"n1", "n3"}
    for node, fields in told.items():
        assert (fields["peer"], fields["first"], fields["last"]) == ("n3", last - 1, last)
        assert get_status(view(cluster, node)).problems == (fields["advice"],)
        assert "kv leave n3" in fields["advice"]
    assert get_status(view(cluster, "n2")).problems == ()


def test_a_refusal_that_comes_late_is_no_loss() -> None:
    """n3 refused an entry before it had it; that is heard once it has acknowledged it."""
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    cluster.elect("n1")
    cluster.isolate("n3")
    cluster.submit("n1", Put("k", 1))
    cluster.deliver_all()
    cluster.heal()
    cluster.tick("n1")
    cluster.deliver_all(only_to=["n3"])
    late = [packet for packet in cluster.network if packet.source == "n3"]
    cluster.deliver_all()
    for _ in range(3):
        for packet in late:
            cluster.deliver(packet)
        cluster.tick("n1")
        cluster.deliver_all()
    assert not any(note.kind == "entries-lost" for _, note in cluster.notes)
    assert cluster.nodes["n1"].core.progress["n3"].match == 2


def test_a_node_that_knows_a_leader_and_gets_no_read_confirmed_is_not_ready() -> None:
    """It hears the leader, which does not hear it."""
    cluster = three()
    assert get_readiness(view(cluster, "n3")).ready
    silent = replace(view(cluster, "n3"), since_confirmed_read_ns=MAX_CONFIRMED_READ_AGE_NS + 1)
    assert get_readiness(silent).reasons == ("no read was confirmed in the last seconds",)


def test_a_node_reads_for_itself_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readiness_probe, "PROBE_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(readiness_probe, "RETRY_INTERVAL_SECONDS", 0.0)
    answers = iter([(Answer("key-not-found"), True), (NotLeader(""), False), (Answer("key-not-found"), True)])

    async def run() -> None:
        over = asyncio.get_running_loop().create_future()

        def ask(asked: Asked, client: ReadinessProbe) -> int:
            outcome, confirmed = next(answers, (None, False))
            if outcome is None:
                over.set_result(None)
                return 0
            client.confirmed_at_ns = 0
            client.send_response(answer_for(HONEST, asked, outcome, {}))
            assert (client.confirmed_at_ns > 0) == confirmed
            return 1

        ReadinessProbe(ask).send_probe()
        await over

    asyncio.run(run())


def test_a_node_that_is_taken_in_again_is_not_ready_until_its_log_says_so() -> None:
    """It passes the entry by which it was removed on its way there."""
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits(entries_per_message=1, window=1))
    cluster.elect("n1")
    cluster.crash("n3")
    cluster.submit("n1", Change(remove=("n3",)))
    cluster.heartbeat("n1")
    cluster.submit("n1", Put("k", 1))
    cluster.restart("n3")
    cluster.tick("n3")
    cluster.deliver_all()
    core = cluster.nodes["n3"].core
    removed_at = core.removed_at
    assert removed_at > core.log.last_index
    cluster.submit("n1", Change(voters=(Member("n3"),)))
    while core.removed_at:
        assert "was removed from the cluster" in get_readiness(view(cluster, "n3")).reasons[0]
        if not cluster.network:
            cluster.tick("n1")
        cluster.deliver(cluster.network.pop(0))
    assert core.log.last_index > removed_at + 1
    assert get_status(view(cluster, "n3")).problems == ()


def test_a_copy_that_a_leader_contradicts_stays_over_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A start forgets what is committed, and would let the same leader overwrite it."""
    data = tmp_path / "data"
    nowhere = ("127.0.0.1", 0)
    settings = Settings("n1", str(data), nowhere, nowhere, ("n1",), {}, {}, "c", 7)

    def overruled(_node: RunningNode) -> NoReturn:
        raise OverruledError("n2 has an entry of term 2 at index 3. This node's copy stays as it is")

    monkeypatch.setattr(server, "take_events", overruled)
    monkeypatch.setattr(LocalFiles, "lock", lambda *_: None)  # this process would hold it over the node's restarts

    async def run() -> int | None:
        log, found = open_log(LocalFiles(), str(data), "n1", "c", DURABLE)
        node = make_node(settings, CURRENT, EventFile("n1", ""), log, found)
        run_turn(node)
        await node.ended
        node.disk.stop(1.0)
        return node.exit_code

    assert asyncio.run(run()) == EXIT_ASSERTION
    for _ in range(2):
        with pytest.raises(DamagedError, match=r"n2 has an entry of term 2 .* remove .*/data/overruled$"):
            open_log(LocalFiles(), str(data), "n1", "c", DURABLE)
    (data / "overruled").unlink()
    open_log(LocalFiles(), str(data), "n1", "c", DURABLE)[0].close()
