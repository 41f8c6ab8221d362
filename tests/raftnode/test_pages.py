"""What a node says about itself: whether it can serve, its log, and its metrics as Prometheus reads them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from memory_cluster import MemoryCluster
from prometheus_client.parser import text_string_to_metric_families

from splitbrain.raftnode.answers import readiness_response
from splitbrain.raftnode.bodies import AppendOp, BatchOp, CasOp, Condition, GetOp, NoopOp, PutOp, RegisterOp, TxnOp
from splitbrain.raftnode.introspection import (
    MAX_LOG_PAGE_BYTES,
    DiskState,
    NodeStateView,
    collect_core_metrics,
    get_health,
    get_log_page,
    get_readiness,
    get_status,
)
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
from tests.raftnode import nodes as real


def three() -> MemoryCluster:
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    cluster.elect("n1")
    cluster.deliver_all()
    return cluster


def view(cluster: MemoryCluster, node: str, disk: DiskState = "ok") -> NodeStateView:
    return NodeStateView(cluster.nodes[node].core, cluster.now, "current", 1, disk)


# --- health and readiness ----------------------------------------------------------------------------------------------------


def test_a_node_that_can_serve_is_ready_whatever_its_role() -> None:
    cluster = three()
    for node in cluster.ids:
        answer = readiness_response(get_readiness(view(cluster, node)))
        assert (answer.status, msgspec.json.decode(answer.body)) == (200, {"ready": True, "reasons": []})


def test_a_node_that_knows_no_leader_is_there_and_not_ready() -> None:
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    answer = readiness_response(get_readiness(view(cluster, "n1")))
    assert (answer.status, msgspec.json.decode(answer.body)["reasons"]) == (503, ["no leader is known"])
    assert dict(answer.headers) == {"retry-after": "1"}
    assert get_health(view(cluster, "n1")).id == "n1"


def test_a_leader_is_ready_once_something_of_its_term_is_committed() -> None:
    """Thesis 6.4, step 1: before that it does not know what is committed."""
    cluster = MemoryCluster(("n1", "n2", "n3"), Limits())
    while cluster.nodes["n1"].core.role != "leader":
        if cluster.network:
            cluster.deliver(cluster.network.pop(0))
        else:
            cluster.tick("n1")
    assert get_readiness(view(cluster, "n1")).reasons == ("nothing of term 1 is committed yet",)
    cluster.deliver_all()
    assert get_readiness(view(cluster, "n1")).ready


@pytest.mark.parametrize("disk", ["slow", "failed"])
def test_a_node_whose_disk_does_not_keep_up_is_not_ready(disk: DiskState) -> None:
    assert get_readiness(view(three(), "n2", disk)).reasons == (f"the disk is {disk}",)
    assert get_health(view(three(), "n2", disk)).disk == disk


def test_the_status_of_a_leader_tells_since_when() -> None:
    """`/status` shows the role, since when there is a leader, and the last contact with a quorum."""
    cluster = three()
    cluster.now += 5_000_000
    told = get_status(view(cluster, "n1"))
    assert (told.role, told.leader, told.leader_since_ms) == ("leader", "n1", 5)
    assert told.last_quorum_ms is not None
    assert get_status(view(cluster, "n2")).leader_since_ms is None


# --- the log ----------------------------------------------------------------------------------------------------------------


def test_the_log_shows_each_command_as_the_api_writes_it() -> None:
    cluster = three()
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


def test_pages_of_the_log_follow_one_another() -> None:
    cluster = three()
    for number in range(6):
        cluster.submit("n1", Put("k", number))
    core = cluster.nodes["n1"].core
    assert [entry.index for entry in get_log_page(core, 0, 3).entries] == [5, 6, 7]
    first = get_log_page(core, 2, 3)
    assert ([entry.index for entry in first.entries], first.next) == ([2, 3, 4], 5)
    assert get_log_page(core, 8, 3).entries == ()
    assert get_log_page(core, 1 << 62, 3).next is None


def test_a_page_of_the_log_is_bounded_and_has_one_entry_at_least() -> None:
    cluster = three()
    for _ in range(3):
        cluster.submit("n1", Put("k", "x" * MAX_LOG_PAGE_BYTES))
    page = get_log_page(cluster.nodes["n1"].core, 2, 100)
    assert ([entry.index for entry in page.entries], page.next) == ([2], 3)


# --- metrics ----------------------------------------------------------------------------------------------------------------


def test_a_histogram_counts_up_to_each_bound_and_keeps_the_sum() -> None:
    times = Histogram()
    for seconds in (BUCKET_BOUNDS_SECONDS[0], BUCKET_BOUNDS_SECONDS[0] * 1.1, 99.0):
        times.add(seconds)
    samples = {(sample.name, dict(sample.labels).get("le")): sample.value for sample in times.samples("t", "-")}
    assert samples["t_bucket", str(BUCKET_BOUNDS_SECONDS[0])] == 1
    assert (
        samples["t_bucket", str(BUCKET_BOUNDS_SECONDS[1])] == samples["t_bucket", str(BUCKET_BOUNDS_SECONDS[-1])] == 2
    )
    assert samples["t_bucket", "+Inf"] == samples["t_count", None] == 3
    assert samples["t_sum", None] == pytest.approx(99.0 + 2.1 * BUCKET_BOUNDS_SECONDS[0])


def test_the_leaders_figures_tell_how_far_each_follower_is() -> None:
    cluster = three()
    cluster.isolate("n3")
    cluster.submit("n1", Put("k", 1))
    cluster.deliver_all()
    found = {(sample.name, sample.labels): sample.value for sample in collect_core_metrics(cluster.nodes["n1"].core)}
    assert found["peer_match_index", (("peer", "n2"),)] == 2
    assert found["peer_match_index", (("peer", "n3"),)] == 1
    assert found["keys", ()] == 1
    assert not any(sample.name.startswith("peer_") for sample in collect_core_metrics(cluster.nodes["n2"].core))


def test_the_figures_tell_of_the_membership() -> None:
    cluster = three()
    cluster.join("n4")
    cluster.submit("n1", Change(learners=(Member("n4"),)))
    cluster.deliver_all()
    found = {(sample.name, sample.labels): sample.value for sample in collect_core_metrics(cluster.nodes["n2"].core)}
    assert [found["members", (("vote", vote),)] for vote in ("voter", "old-voter", "learner")] == [3, 0, 1]
    assert found["configuration_index", ()] == 2
    assert found["ignored_nodes", ()] == 0


def test_labels_are_escaped_as_prometheus_wants_it() -> None:
    metrics = Metrics()
    metrics.events['a"b\\c\nd'] = 1
    (family,) = [
        one for one in text_string_to_metric_families(render_metrics(metrics, []).decode()) if one.name == "raft_events"
    ]
    assert family.samples[0].labels == {"kind": 'a"b\\c\nd'}


@pytest.fixture
def one(tmp_path: Path) -> Iterator[real.Node]:
    cluster = real.Nodes(tmp_path, 1)
    with contextlib.closing(cluster):
        cluster.start()
        yield cluster.leader()


def test_the_metrics_of_a_real_node_are_read_by_prometheus_own_parser(one: real.Node) -> None:
    for number in range(20):
        assert real.HTTP.put(one.url + "/kv/k", json={"value": number}).status_code == 200
    families = {
        family.name: family for family in text_string_to_metric_families(real.HTTP.get(one.url + "/metrics").text)
    }
    assert all(family.documentation and family.type != "unknown" for family in families.values())
    puts = {sample.labels.get("le", sample.name): sample.value for sample in of_route(families, "put")}
    assert puts["+Inf"] == puts["raft_request_seconds_count"] == 20
    assert 0 < puts["raft_request_seconds_sum"] < 60
    assert one.metric("raft_fsync_seconds_count") >= 20
    assert one.metric('raft_events_total{kind="leader-elected"}') == 1
    assert one.metric('raft_role{role="leader"}') == one.metric("raft_keys") == one.metric("raft_leader_known") == 1
    assert one.metric("process_cpu_seconds_total") > 0
    assert one.metric("process_start_time_seconds") > 1e9


def of_route(families: dict[str, object], route: str) -> list[object]:
    return [each for each in families["raft_request_seconds"].samples if each.labels["route"] == route]  # type: ignore[attr-defined]
