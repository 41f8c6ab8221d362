"""Problems that need an operator are reported by the affected node and by the nodes that notice them."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

import pytest

from splitbrain.raftnode import readiness_probe, server
from splitbrain.raftnode.answers import HONEST, Asked, answer_for
from splitbrain.raftnode.build import CURRENT
from splitbrain.raftnode.core import OverruledError
from splitbrain.raftnode.event_log_writer import EventFile
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.messages import Answer, Change, Limits, Member, NotLeader, Put
from splitbrain.raftnode.readiness_probe import ReadinessProbe
from splitbrain.raftnode.server import EXIT_ASSERTION, RunningNode, Settings, make_node, process_input_batch
from splitbrain.raftnode.status_reports import MAX_CONFIRMED_READ_AGE_NS, NodeStateView, get_readiness, get_status
from splitbrain.raftnode.storage import DURABLE, DamagedError, open_log
from tests.support.raftnode.memory_cluster import MemoryCluster


def make_cluster() -> MemoryCluster:
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    cluster.elect("n1")
    for number in range(5):
        cluster.submit("n1", Put("k", number))
        cluster.deliver_all()
    return cluster


def make_view(cluster: MemoryCluster, name: str) -> NodeStateView:
    return NodeStateView(cluster.nodes[name].core, cluster.now, "current", 1, "ok")


def test_lost_entries_are_replicated_again_and_reported_by_follower_and_leader() -> None:
    cluster = make_cluster()
    core = cluster.nodes["n3"].core
    last = core.log.last_index
    cluster.crash("n3")
    del cluster.nodes["n3"].entries[-2:]
    cluster.restart("n3")
    for _ in range(5):
        cluster.tick("n1")
        cluster.deliver_all()
    assert cluster.nodes["n3"].core.log.last_index == last
    reports = {node: note.fields for node, note in cluster.notes if note.kind == "entries-lost"}
    assert reports.keys() == {"n1", "n3"}
    for node, fields in reports.items():
        assert (fields["peer"], fields["first"], fields["last"]) == ("n3", last - 1, last)
        assert get_status(make_view(cluster, node)).problems == (fields["advice"],)
        assert "kv leave n3" in fields["advice"]
    assert get_status(make_view(cluster, "n2")).problems == ()


def test_delayed_rejection_is_not_reported_as_lost_entries() -> None:
    """n3 rejects an entry that it does not have yet. The rejection arrives again after n3 has acknowledged it."""
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    cluster.elect("n1")
    cluster.isolate("n3")
    cluster.submit("n1", Put("k", 1))
    cluster.deliver_all()
    cluster.heal()
    cluster.tick("n1")
    cluster.deliver_all(only_to=["n3"])
    delayed_packets = [packet for packet in cluster.network if packet.source == "n3"]
    cluster.deliver_all()
    for _ in range(3):
        for packet in delayed_packets:
            cluster.deliver(packet)
        cluster.tick("n1")
        cluster.deliver_all()
    assert not any(note.kind == "entries-lost" for _, note in cluster.notes)
    assert cluster.nodes["n1"].core.progress["n3"].match == 2


def test_node_with_a_leader_but_no_confirmed_reads_is_not_ready() -> None:
    """This happens if the node hears the leader, but the leader does not hear the node."""
    cluster = make_cluster()
    assert get_readiness(make_view(cluster, "n3")).ready
    unconfirmed_view = replace(make_view(cluster, "n3"), since_confirmed_read_ns=MAX_CONFIRMED_READ_AGE_NS + 1)
    assert get_readiness(unconfirmed_view).reasons == ("no read was confirmed in the last seconds",)


def test_readiness_probe_repeats_and_records_confirmed_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readiness_probe, "PROBE_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(readiness_probe, "RETRY_INTERVAL_SECONDS", 0.0)
    outcomes = iter([(Answer("key-not-found"), True), (NotLeader(""), False), (Answer("key-not-found"), True)])

    async def run() -> None:
        finished = asyncio.get_running_loop().create_future()

        def submit_request(asked: Asked, probe: ReadinessProbe) -> int:
            outcome, confirmed = next(outcomes, (None, False))
            if outcome is None:
                finished.set_result(None)
                return 0
            probe.confirmed_at_ns = 0
            probe.send_response(answer_for(HONEST, asked, outcome, {}))
            assert (probe.confirmed_at_ns > 0) == confirmed
            return 1

        ReadinessProbe(submit_request).send_probe()
        await finished

    asyncio.run(run())


def test_readded_node_is_not_ready_until_it_has_the_entry_that_adds_it() -> None:
    """While catching up, the node passes the entry that removed it."""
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
        assert "was removed from the cluster" in get_readiness(make_view(cluster, "n3")).reasons[0]
        if not cluster.network:
            cluster.tick("n1")
        cluster.deliver(cluster.network.pop(0))
    assert core.log.last_index > removed_at + 1
    assert get_status(make_view(cluster, "n3")).problems == ()


def test_overruled_node_refuses_to_restart_until_its_marker_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restart forgets the commit index, and would let the same leader overwrite the committed entries."""
    data = tmp_path / "data"
    any_address = ("127.0.0.1", 0)
    settings = Settings("n1", str(data), any_address, any_address, ("n1",), {}, {}, "c", 7)

    def raise_overruled(_node: RunningNode) -> NoReturn:
        raise OverruledError("n2 has an entry of term 2 at index 3. This node's copy stays as it is")

    monkeypatch.setattr(server, "drain_input_queues_into_events", raise_overruled)
    monkeypatch.setattr(
        LocalFiles, "lock", lambda *_: None
    )  # otherwise this process would keep the lock across restarts

    async def run() -> int | None:
        log, recovered = open_log(LocalFiles(), str(data), "n1", "c", DURABLE)
        node = make_node(settings, CURRENT, EventFile("n1", ""), log, recovered)
        process_input_batch(node)
        await node.stopped
        node.log_writer.stop(1.0)
        return node.exit_code

    assert asyncio.run(run()) == EXIT_ASSERTION
    for _ in range(2):
        with pytest.raises(DamagedError, match=r"n2 has an entry of term 2 .* remove .*/data/overruled$"):
            open_log(LocalFiles(), str(data), "n1", "c", DURABLE)
    (data / "overruled").unlink()
    open_log(LocalFiles(), str(data), "n1", "c", DURABLE)[0].close()
