"""Tests a node's reports about itself: its readiness, its log, and its metrics as Prometheus parses them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from splitbrain.raftnode.answers import readiness_response
from splitbrain.raftnode.bodies import AppendOp, BatchOp, CasOp, Condition, GetOp, NoopOp, PutOp, RegisterOp, TxnOp
from splitbrain.raftnode.messages import (
    Append,
    Batch,
    Cas,
    Change,
    Compare,
    Get,
    Identity,
    Limits,
    Member,
    Put,
    Register,
    Txn,
)
from splitbrain.raftnode.metrics import BUCKET_BOUNDS_SECONDS, Histogram, Metrics, render_metrics
from splitbrain.raftnode.status_reports import (
    MAX_LOG_PAGE_BYTES,
    DiskState,
    NodeStateView,
    collect_core_metrics,
    get_health,
    get_log_page,
    get_readiness,
    get_status,
)
from tests.support.raftnode.loopback_cluster import HTTP, LoopbackCluster, LoopbackNode
from tests.support.raftnode.memory_cluster import MemoryCluster


def make_cluster() -> MemoryCluster:
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    cluster.elect("n1")
    cluster.deliver_all()
    return cluster


def make_view(cluster: MemoryCluster, node: str, disk: DiskState = "ok") -> NodeStateView:
    return NodeStateView(cluster.nodes[node].core, cluster.now, "current", 1, disk)


# --- Health and readiness ---------------------------------------------------------------------------------------------


def test_leader_and_followers_are_ready() -> None:
    cluster = make_cluster()
    for node in cluster.ids:
        response = readiness_response(get_readiness(make_view(cluster, node)))
        assert (response.status, msgspec.json.decode(response.body)) == (200, {"ready": True, "reasons": []})


def test_node_without_a_leader_is_healthy_but_not_ready() -> None:
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    response = readiness_response(get_readiness(make_view(cluster, "n1")))
    assert (response.status, msgspec.json.decode(response.body)["reasons"]) == (503, ["no leader is known"])
    assert dict(response.headers) == {"retry-after": "1"}
    assert get_health(make_view(cluster, "n1")).id == "n1"


def test_leader_is_ready_after_committing_an_entry_of_its_term() -> None:
    """Thesis 6.4, step 1: until then, the leader does not know which entries are committed."""
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    while cluster.nodes["n1"].core.role != "leader":
        if cluster.network:
            cluster.deliver(cluster.network.pop(0))
        else:
            cluster.tick("n1")
    assert get_readiness(make_view(cluster, "n1")).reasons == ("nothing of term 1 is committed yet",)
    cluster.deliver_all()
    assert get_readiness(make_view(cluster, "n1")).ready


@pytest.mark.parametrize("disk", ["slow", "failed"])
def test_node_with_a_slow_or_failed_disk_is_not_ready(disk: DiskState) -> None:
    assert get_readiness(make_view(make_cluster(), "n2", disk)).reasons == (f"the disk is {disk}",)
    assert get_health(make_view(make_cluster(), "n2", disk)).disk == disk


def test_leader_status_has_leadership_age_and_last_quorum_contact() -> None:
    cluster = make_cluster()
    cluster.now += 5_000_000
    status = get_status(make_view(cluster, "n1"))
    assert (status.role, status.leader, status.leader_since_ms) == ("leader", "n1", 5)
    assert status.last_quorum_ms is not None
    assert get_status(make_view(cluster, "n2")).leader_since_ms is None


# --- The log ----------------------------------------------------------------------------------------------------------


def test_log_page_shows_commands_in_their_api_form() -> None:
    cluster = make_cluster()
    cluster.submit("n1", Register())
    cluster.deliver_all()
    cluster.submit("n1", Cas("a", None, 1), Identity("s2", 1))
    cluster.submit("n1", Batch((Get("a"), Append("l", 1))))
    cluster.deliver_all()
    cluster.submit("n1", Txn((Compare("a", ">", 0),), (Put("a", 2),), (Get("a"),)))
    page = get_log_page(cluster.nodes["n1"].core, 1, 100)
    assert [entry.command for entry in page.entries] == [
        NoopOp(),
        RegisterOp(),
        CasOp("a", None, 1),
        BatchOp((GetOp("a"), AppendOp("l", 1))),
        TxnOp((Condition("a", ">", 0),), (PutOp("a", 2),), (GetOp("a"),)),
    ]
    assert [(entry.index, entry.term) for entry in page.entries] == [(index, 1) for index in range(1, 6)]
    assert [entry.committed for entry in page.entries] == [True, True, True, True, False]
    assert [(entry.session, entry.sequence) for entry in page.entries[2:4]] == [("s2", 1), (None, None)]
    assert (page.last, page.commit, page.applied, page.durable, page.next) == (5, 4, 4, 5, None)
    digests = {entry.digest for entry in get_log_page(cluster.nodes["n2"].core, 1, 100).entries}
    assert digests < {entry.digest for entry in page.entries}


def test_log_pages_are_consecutive() -> None:
    cluster = make_cluster()
    for number in range(6):
        cluster.submit("n1", Put("k", number))
    core = cluster.nodes["n1"].core
    assert [entry.index for entry in get_log_page(core, 0, 3).entries] == [5, 6, 7]
    first = get_log_page(core, 2, 3)
    assert ([entry.index for entry in first.entries], first.next) == ([2, 3, 4], 5)
    assert get_log_page(core, 8, 3).entries == ()
    assert get_log_page(core, 1 << 62, 3).next is None


def test_log_page_is_limited_in_bytes_but_has_at_least_one_entry() -> None:
    cluster = make_cluster()
    for _ in range(3):
        cluster.submit("n1", Put("k", "x" * MAX_LOG_PAGE_BYTES))
    page = get_log_page(cluster.nodes["n1"].core, 2, 100)
    assert ([entry.index for entry in page.entries], page.next) == ([2], 3)


# --- Metrics ----------------------------------------------------------------------------------------------------------


def test_histogram_has_cumulative_buckets_and_a_sum() -> None:
    histogram = Histogram()
    for seconds in (BUCKET_BOUNDS_SECONDS[0], BUCKET_BOUNDS_SECONDS[0] * 1.1, 99.0):
        histogram.add(seconds)
    samples = {(sample.name, dict(sample.labels).get("le")): sample.value for sample in histogram.samples("t", "-")}
    assert samples["t_bucket", str(BUCKET_BOUNDS_SECONDS[0])] == 1
    assert (
        samples["t_bucket", str(BUCKET_BOUNDS_SECONDS[1])] == samples["t_bucket", str(BUCKET_BOUNDS_SECONDS[-1])] == 2
    )
    assert samples["t_bucket", "+Inf"] == samples["t_count", None] == 3
    assert samples["t_sum", None] == pytest.approx(99.0 + 2.1 * BUCKET_BOUNDS_SECONDS[0])


def test_leader_metrics_include_each_followers_match_index() -> None:
    cluster = make_cluster()
    cluster.isolate("n3")
    cluster.submit("n1", Put("k", 1))
    cluster.deliver_all()
    samples = {(sample.name, sample.labels): sample.value for sample in collect_core_metrics(cluster.nodes["n1"].core)}
    assert samples["peer_match_index", (("peer", "n2"),)] == 2
    assert samples["peer_match_index", (("peer", "n3"),)] == 1
    assert samples["keys", ()] == 1
    assert not any(sample.name.startswith("peer_") for sample in collect_core_metrics(cluster.nodes["n2"].core))


def test_metrics_include_the_membership() -> None:
    cluster = make_cluster()
    cluster.join("n4")
    cluster.submit("n1", Change(learners=(Member("n4"),)))
    cluster.deliver_all()
    samples = {(sample.name, sample.labels): sample.value for sample in collect_core_metrics(cluster.nodes["n2"].core)}
    assert [samples["members", (("vote", vote),)] for vote in ("voter", "old-voter", "learner")] == [3, 0, 1]
    assert samples["configuration_index", ()] == 2
    assert samples["ignored_nodes", ()] == 0


def test_label_values_are_escaped() -> None:
    metrics = Metrics()
    metrics.events['a"b\\c\nd'] = 1
    (family,) = [
        family
        for family in text_string_to_metric_families(render_metrics(metrics, []).decode())
        if family.name == "raft_events"
    ]
    assert family.samples[0].labels == {"kind": 'a"b\\c\nd'}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LoopbackNode]:
    cluster = LoopbackCluster(tmp_path, 1)
    with contextlib.closing(cluster):
        cluster.start()
        yield cluster.leader()


def test_prometheus_parses_the_metrics_of_a_real_node(node: LoopbackNode) -> None:
    for number in range(20):
        assert HTTP.put(node.url + "/kv/k", json={"value": number}).status_code == 200
    families = {family.name: family for family in text_string_to_metric_families(HTTP.get(node.url + "/metrics").text)}
    assert all(family.documentation and family.type != "unknown" for family in families.values())
    puts = {sample.labels.get("le", sample.name): sample.value for sample in get_latency_samples(families, "put")}
    assert puts["+Inf"] == puts["raft_request_seconds_count"] == 20
    assert 0 < puts["raft_request_seconds_sum"] < 60
    assert node.metric("raft_fsync_seconds_count") >= 20
    assert node.metric('raft_events_total{kind="leader-elected"}') == 1
    assert node.metric('raft_role{role="leader"}') == node.metric("raft_keys") == node.metric("raft_leader_known") == 1
    assert node.metric("process_cpu_seconds_total") > 0
    assert node.metric("process_start_time_seconds") > 1e9


def get_latency_samples(families: dict[str, Any], route: str) -> list[Any]:
    return [sample for sample in families["raft_request_seconds"].samples if sample.labels["route"] == route]
