"""The etcd client's requests, its errors and its probe. Tests that need gRPC are thorough."""

import socket
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from splitbrain import protocols
from splitbrain.harness.adapters.api import Node, NotDone, System, Unreachable
from splitbrain.harness.adapters.clients.statements import start_statement_log
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.adapters.clients.watch_streams import WatchRequest
from splitbrain.harness.adapters.declarations.optional_attributes import (
    DeclarationError,
    read_maintenance_actions,
    read_request_kinds,
)
from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries
from splitbrain.harness.adapters.protocol_clients.etcd.ordered import SPELLINGS, encode_transaction
from splitbrain.harness.adapters.protocols.ordered import Condition, Get, Transaction
from splitbrain.harness.adapters.stores.etcd import Etcd, EtcdExtended
from splitbrain.harness.adapters.watch_api import Compacted
from splitbrain.systems import Progress, record_request_kind

EXAMPLE = Path(__file__).parents[4] / "examples/etcd/etcd_grpc.py"
NODES = [Node(f"n{number}", number, f"127.0.0.{number}", 2379, Path(), seconds=60) for number in (1, 2, 3)]
EXTERNAL = {"cluster": "elsewhere", "run": "7"}


@pytest.fixture
def gateway(monkeypatch):
    monkeypatch.setattr(Etcd, "call", call := Mock(return_value={}))
    return call


@pytest.mark.parametrize(
    "message, error",
    [
        ("too many requests", NotDone),
        ("rpc not supported for learner", NotDone),
        ("request timed out", OSError),
        ("leader changed", OSError),
        ("mvcc: database space exceeded", OSError),
        ("mvcc: required revision has been compacted", Compacted),
    ],
)
def test_only_refusals_are_definite(gateway, message, error):
    gateway.side_effect = OSError(f"etcdserver: {message}")
    with pytest.raises(error):
        EtcdExtended().ordered_transaction(NODES[0], Transaction([], [Get("a", 3)], []))


def test_a_failed_renewal_does_not_mean_that_the_lease_is_gone(gateway):
    gateway.side_effect = [{"result": {"TTL": "5"}}, {"result": {"ID": "1"}}, {"error": {"message": "timed out"}}]
    assert [EtcdExtended().lease_renew(NODES[0], "a") for _ in range(2)] == [5, None]
    with pytest.raises(OSError, match="timed out"):
        EtcdExtended().lease_renew(NODES[0], "a")


def test_guards_without_steps_get_a_linearizable_read():
    message = encode_transaction(Transaction([Condition("a", exists=True)], [], []), ())
    assert message["success"] == [{"request_range": {"key": "YQ=="}}]


def test_only_the_spellings_that_change_a_request_are_recorded():
    log = start_statement_log("")
    encode_transaction(Transaction([Condition("a", exists=True)], [], []), SPELLINGS)
    assert log.request_kinds == {"etcd:nested", "etcd:inequality"}


def test_the_kinds_of_a_stream_count_with_its_first_events():
    class Store(Etcd):
        def watch_changes(self, node, prefix, revision):
            record_request_kind("mine")
            yield Progress(5)

    log = start_statement_log("")
    watchers = ClientGroup(Store(), NODES, "n1", print).watchers
    watchers.poll("k", WatchRequest(watcher=0, until=5), NODES[0])
    assert log.request_kinds == {"mine"}


def list_withheld(adapter_class):
    adapter = adapter_class()
    adapter.settings = {"cluster": "local"}
    local = read_request_kinds(adapter, "skip_requests")
    adapter.settings = EXTERNAL
    return read_request_kinds(adapter, "skip_requests").keys() - local


def test_an_external_cluster_gets_only_what_is_harmless_or_asked_for(monkeypatch):
    monkeypatch.setitem(SPELLINGS, "etcd:new", "not yet declared harmless")
    assert list_withheld(EtcdExtended) == {"compact", "transaction:old", "etcd:new"}

    class Store(EtcdExtended):
        ordered_requests = (*EtcdExtended.ordered_requests, "compact")
        request_kinds = SPELLINGS | {"mine": "the user's own"}
        external_requests = ("etcd:new",)

    assert list_withheld(Store) == {"transaction:old"}
    Store.external_requests = ["transaction:odl"]
    with pytest.raises(DeclarationError, match="external_requests has 'transaction:odl'"):
        list_withheld(Store)


def test_an_adapter_with_its_own_client_sends_all_variants():
    class Store(System):
        ordered_requests = ("transaction:old", "value:large")
        ordered_get = Mock()

    assert not list_withheld(Store)


@pytest.mark.parametrize("responses", [[], [{"response_put": {}}], [{"response_range": {}}] * 2])
def test_a_transaction_needs_one_response_for_each_step(gateway, responses):
    gateway.return_value = {"header": {"revision": 2}, "succeeded": True, "responses": responses}
    for spellings in ((), SPELLINGS):
        assert EtcdExtended()._send_ordered(NODES[0], Transaction([], [Get("a")], []), spellings).malformed


def test_damaged_responses_reach_the_history(gateway):
    entry = {"key": "YQ==", "value": "WzE="}
    gateway.return_value = {"header": {"revision": 2}, "kvs": [entry], "count": "2"}
    assert EtcdExtended().elements(NODES[0], "a") == ["not-a-list:[1"]
    assert EtcdExtended().ordered_get(NODES[0], Get("a")).malformed
    gateway.return_value = {"kvs": [entry, entry]}
    assert EtcdExtended().read(NODES[0], "a") == "2-entries"


def test_free_space_is_what_the_quota_leaves(gateway, monkeypatch):
    metrics = Mock(content=b"# TYPE\netcd_server_quota_backend_bytes 8e+06\n")
    monkeypatch.setattr("splitbrain.harness.adapters.protocol_clients.etcd.quota.http_request", lambda *_: metrics)
    gateway.side_effect = [{"dbSize": "3000000"}, {"errors": ["memberID:1 alarm:NOSPACE "]}]
    assert [EtcdExtended().measure_capacity(NODES[0]).free_bytes for _ in range(2)] == [5_000_000, 0]


def test_other_data_of_an_external_cluster_is_left_alone(gateway):
    class Store(Etcd):
        def prepare(self):
            return {}

    adapter = Store()
    assert "compact" in read_maintenance_actions(adapter)
    adapter.settings = EXTERNAL
    adapter.prepare()
    assert read_maintenance_actions(adapter) == []
    Store.maintenance = Etcd.maintenance
    assert "compact" in read_maintenance_actions(adapter)
    adapter.local_state(NODES[0])
    assert [b64decode(gateway.call_args.args[2][name]) for name in ("key", "range_end")] == [b"sb7", b"sb8"]


@pytest.mark.parametrize(
    "voters, learners, wanted, expected",
    [
        ("123", "", "12", ("cluster/member/remove", {"ID": "3"})),
        ("12", "", "123", ("cluster/member/add", {"peerURLs": ["http://127.0.0.3:2380"], "isLearner": True})),
        ("1", "2", "123", ("cluster/member/promote", {"ID": "2"})),
        ("12", "", "2", ("maintenance/transfer-leadership", {"targetID": "2"})),
    ],
)
def test_members_change_one_step_at_a_time(gateway, voters, learners, wanted, expected):
    members = [
        {"ID": n, "peerURLs": [f"http://127.0.0.{n}:2380"], "isLearner": n in learners} for n in voters + learners
    ]
    gateway.side_effect = lambda node, *_: {"members": members, "header": {"member_id": str(node.number)}}
    EtcdExtended().change_members(NODES[0], [f"n{n}" for n in wanted], [], nodes=NODES)
    assert gateway.call_args.args[1:] == expected


@pytest.fixture
def small_server(monkeypatch):
    """Serves only Put and Range. A put of the key `lost` fails."""
    monkeypatch.syspath_prepend(install_adapter_libraries(EXAMPLE, print))
    import grpc
    from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

    keys = []

    def put(request, context):
        keys.append(request.key)
        if request.key == b"lost":
            context.abort(grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses")
        return rpc_pb2.PutResponse(header={"revision": 2})

    def read_range(request, context):
        keys.append(request.key)
        if request.keys_only:
            context.abort(grpc.StatusCode.UNKNOWN, "keysOnly is unsupported")
        if request.count_only:
            context.abort(grpc.StatusCode.INTERNAL, "index out of range")
        return rpc_pb2.RangeResponse(header={"revision": 2})

    servicer = rpc_pb2_grpc.KVServicer()
    servicer.Put, servicer.Range = put, read_range
    server = grpc.server(ThreadPoolExecutor(2))
    rpc_pb2_grpc.add_KVServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield SimpleNamespace(node=replace(NODES[0], port=port, seconds=600), keys=keys)
    server.stop(0).wait()


@pytest.mark.thorough
def test_probe_leaves_out_only_what_the_server_refuses(small_server):
    adapter = protocols.Etcd()
    adapter.settings = EXTERNAL
    missing = adapter.probe_server(small_server.node, [small_server.node]).keys()
    assert missing >= {"transaction", "cas", "delete", "scan:keys-only", "watch_changes", "lease_grant", "is_leader"}
    assert not missing & {"scan", "scan:count", "get:old", "compact"}
    assert all(key.startswith(b"sb7") for key in small_server.keys)


@pytest.mark.thorough
def test_grpc_sends_a_request_once_and_without_a_proxy(small_server, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        monkeypatch.setenv("grpc_proxy", f"http://127.0.0.1:{port}")
        monkeypatch.setenv("no_grpc_proxy", "none.invalid")
        adapter = protocols.Etcd()
        with pytest.raises(OSError, match="UNAVAILABLE"):
            adapter.write(small_server.node, "lost", "1")
        assert adapter.write(small_server.node, "next", "1") == 2
        assert small_server.keys == [b"lost", b"next"]
        with pytest.raises(Unreachable):
            adapter.write(replace(small_server.node, port=port), "a", "1")


@pytest.mark.thorough
def test_own_prepare_does_not_get_an_external_cluster_compacted(monkeypatch):
    monkeypatch.syspath_prepend(install_adapter_libraries(EXAMPLE, print))

    class Store(protocols.Etcd):
        def prepare(self):
            return {}

    adapter = Store()
    adapter.settings = EXTERNAL
    adapter.prepare()
    assert read_maintenance_actions(adapter) == []
    adapter.maintenance = ["compact"]
    assert read_maintenance_actions(adapter) == ["compact"]


def test_spellings_do_not_depend_on_the_prefix_of_a_run(monkeypatch):
    monkeypatch.setattr(EtcdExtended, "_send_ordered", lambda _self, _node, _request, spellings: spellings)

    def list_spellings(run):
        adapter = EtcdExtended()
        adapter.settings = {**EXTERNAL, "run": run}
        return [adapter.ordered_get(replace(NODES[0], client=f"sb{run}c1", operation=n), Get("a")) for n in range(20)]

    assert list_spellings("7") == list_spellings("8")
