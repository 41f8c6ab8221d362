"""Tests real nodes on loopback: the guarantees to clients, the handling of bad input, and startup and shutdown."""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest

from splitbrain.raftnode import wire
from splitbrain.raftnode.__main__ import main, parse_raft_settings_option
from splitbrain.raftnode.bodies import BODY_LIMIT
from splitbrain.raftnode.client import Attempt, Client, KvError
from splitbrain.raftnode.http_api import HEADER_LIMIT
from splitbrain.raftnode.messages import Entry, Identity, Limits, ReadIndex, Register
from splitbrain.raftnode.peers import MAX_ANONYMOUS_CONNECTIONS
from splitbrain.raftnode.storage import FIRST_SEGMENT_NAME
from tests.support.raftnode.loopback_cluster import (
    HTTP,
    ROOT,
    TIMEOUT_SECONDS,
    LoopbackCluster,
    LoopbackNode,
    wait_for,
    wait_until,
)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LoopbackCluster]:
    cluster = LoopbackCluster(tmp_path, 3)
    with contextlib.closing(cluster):
        yield cluster.start()


# These timeouts are long enough that a busy machine does not cause an election.
STABLE_LIMITS = "election_min=2000000000,election_max=4000000000,check_quorum=4000000000,request_timeout=4000000000"


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    """Yields three nodes that are shared by tests which inject no faults. Each test uses its own keys."""
    cluster = LoopbackCluster(tmp_path_factory.mktemp("steady"), 3, STABLE_LIMITS)
    with contextlib.closing(cluster):
        yield cluster.start()


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackNode]:
    """Yields a single node that is shared by the tests of HTTP handling. Each test must leave it working."""
    cluster = LoopbackCluster(tmp_path_factory.mktemp("one"), 1)
    with contextlib.closing(cluster):
        cluster.start()
        yield cluster.leader()
        assert HTTP.put(cluster["n1"].url + "/kv/after", json={"value": 1}).status_code == 200
        assert cluster["n1"].metric("raft_internal_errors_total") == 0
        assert "Traceback" not in cluster["n1"].read_stderr()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LoopbackNode]:
    """Yields a single node that is not started yet, and that the test may break."""
    cluster = LoopbackCluster(tmp_path, 1)
    with contextlib.closing(cluster):
        yield cluster["n1"]


def summarize_error(response: httpx.Response) -> tuple[int, str, bool]:
    """Returns the status, the error code and the `definite` flag of a response."""
    body = response.json()
    return response.status_code, body["code"], body["definite"]


# --- Guarantees to clients --------------------------------------------------------------------------------------------


def test_single_key_operations(shared_cluster: LoopbackCluster) -> None:
    assert shared_cluster.request("PUT", "/kv/a", {"value": {"x": [1, None]}}).json()["index"] > 0
    assert shared_cluster.request("GET", "/kv/a").json()["value"] == {"x": [1, None]}
    assert shared_cluster.request("POST", "/kv/a/cas", {"expect": {"x": [1, None]}, "value": 2}).status_code == 200
    mismatch = shared_cluster.request("POST", "/kv/a/cas", {"expect": 1, "value": 3})
    assert summarize_error(mismatch) == (409, "cas-mismatch", True)
    assert mismatch.json()["actual"] == 2
    assert shared_cluster.request("POST", "/kv/l/append", {"element": "e"}).json()["length"] == 1
    assert shared_cluster.request("POST", "/kv/l/append", {"element": "f"}).json()["length"] == 2
    assert summarize_error(shared_cluster.request("POST", "/kv/a/append", {"element": 1})) == (409, "wrong-type", True)
    assert shared_cluster.request("DELETE", "/kv/a").json()["existed"] is True
    assert shared_cluster.request("DELETE", "/kv/a").json()["existed"] is False
    assert summarize_error(shared_cluster.request("GET", "/kv/a")) == (404, "key-not-found", True)
    assert shared_cluster.request("GET", "/kv/l").json()["value"] == ["e", "f"]


def test_multi_key_operations(shared_cluster: LoopbackCluster) -> None:
    """Covers POST /txn, POST /batch, and a scan by prefix with a limit."""
    session = shared_cluster.request("POST", "/sessions").json()["session"]
    put = {"operations": [{"op": "put", "key": f"many/{name}", "value": 100} for name in "cab"]}
    assert shared_cluster.request("POST", "/batch", put).json()["results"] == [{"code": "ok"}] * 3
    move = {
        "compare": [{"key": "many/a", "op": ">=", "value": 70}],
        "then": [{"op": "put", "key": "many/a", "value": 30}, {"op": "put", "key": "many/b", "value": 170}],
        "else": [{"op": "get", "key": "many/a"}],
    }
    first = shared_cluster.request("POST", "/txn", move, f"{session}:1").json()
    assert (first["succeeded"], first["results"]) == (True, [{"code": "ok"}] * 2)
    assert shared_cluster.request("POST", "/txn", move, f"{session}:1").json() == first
    second = shared_cluster.request("POST", "/txn", move, f"{session}:2").json()
    assert (second["succeeded"], second["results"]) == (False, [{"code": "ok", "value": 30}])
    for node in shared_cluster:
        page = HTTP.get(node.url + "/kv?prefix=many/&limit=2").json()
        assert page["items"] == [{"key": "many/a", "value": 30}, {"key": "many/b", "value": 170}]
        rest = HTTP.get(node.url + "/kv", params={"prefix": "many/", "after": page["next"]}).json()
        assert (rest["items"], rest["next"]) == ([{"key": "many/c", "value": 100}], None)
    failing_txn = {"then": [{"op": "delete", "key": "many/a"}, {"op": "append", "key": "many/b", "element": 1}]}
    response = shared_cluster.request("POST", "/txn", failing_txn)
    assert (*summarize_error(response), response.json()["position"]) == (409, "wrong-type", True, 1)
    assert shared_cluster.request("GET", "/kv/many%2Fa").json()["value"] == 30


@pytest.mark.thorough
def test_leadership_is_transferred_on_request(cluster: LoopbackCluster) -> None:
    """Covers POST /leader/transfer (thesis 3.10). A follower redirects the request to the leader."""
    leader = cluster.leader()
    transferee = cluster.followers()[0]
    endpoints = {node.name: node.url for node in cluster}
    with Client(endpoints) as client:
        assert client.transfer(transferee.name) == transferee.name
        assert cluster.leader() is transferee
        assert client.transfer(transferee.name) == transferee.name
        assert client.put("x", 1) > 0
        with pytest.raises(KvError, match=r"not-transferred: .* there is no n9 to take over \(it did not happen\)"):
            client.transfer("n9")
        assert client.transfer() != transferee.name
    events = [event for event in leader.events() if event["kind"] == "transfer-begun"]
    assert [event["target"] for event in events][:1] == [transferee.name]


@pytest.mark.thorough
def test_sigterm_transfers_leadership_without_failing_writes(tmp_path: Path) -> None:
    """No write waits for an election timeout, and writes that arrive late are redirected."""
    with contextlib.closing(LoopbackCluster(tmp_path, 3, STABLE_LIMITS)) as cluster:
        stop_leader_during_writes(cluster.start())


def stop_leader_during_writes(cluster: LoopbackCluster) -> None:
    leader = cluster.leader()
    endpoints = {node.name: node.url for node in cluster}
    attempts: list[Attempt] = []
    with Client(endpoints, on_attempt=attempts.append) as client:
        client.put("x", 0)
        for number in range(60):
            if number == 20:
                leader.signal(signal.SIGTERM)
            client.put("x", number)
        assert leader.wait() == 0
        result = client.get("x")
    assert result is not None
    assert result.value == 59
    assert {attempt.code for attempt in attempts} <= {"", "not-leader", "unreachable", "broken"}
    (term,) = {event["term"] for event in leader.events() if event["kind"] == "transfer-begun"}
    assert cluster.leader().status()["term"] == term + 1  # type: ignore[index]


@pytest.mark.thorough
def test_second_sigterm_stops_the_leader_at_once(cluster: LoopbackCluster) -> None:
    leader = cluster.leader()
    for follower in cluster.followers():
        follower.kill()
    leader.signal(signal.SIGTERM)
    wait_until(lambda: "handing the leadership over" in leader.read_stderr(), "the first signal")
    assert not leader.has_exited()
    leader.signal(signal.SIGTERM)
    assert leader.wait() == 0


def test_follower_serves_reads_and_redirects_writes(shared_cluster: LoopbackCluster) -> None:
    """A follower serves reads with ReadIndex, and responds to writes with 307 and the leader's address."""
    shared_cluster.request("PUT", "/kv/a%2Fb", {"value": 1})
    leader = shared_cluster.leader()
    for follower in shared_cluster.followers():
        assert HTTP.get(follower.url + "/kv/a%2Fb").json()["value"] == 1
        response = HTTP.put(follower.url + "/kv/a%2Fb", json={"value": 2})
        assert summarize_error(response) == (307, "not-leader", True)
        assert response.json()["leader"] == response.headers["x-raft-leader"] == leader.name
        assert response.headers["location"] == leader.url + "/kv/a%2Fb"


@pytest.mark.thorough
def test_writes_continue_after_the_leader_is_killed_and_it_catches_up_on_restart(cluster: LoopbackCluster) -> None:
    for number in range(20):
        cluster.request("POST", "/kv/l/append", {"element": number})
    old_leader = cluster.leader()
    old_leader.kill()
    cluster.request("POST", "/kv/l/append", {"element": 20})
    assert cluster.leader() is not old_leader
    old_leader.start()
    caught_up = wait_for(lambda: HTTP.get(old_leader.url + "/kv/l").json().get("value"), "a read at it")
    assert caught_up == list(range(21))


def test_acknowledged_writes_survive_killing_all_nodes(cluster: LoopbackCluster) -> None:
    for number in range(10):
        cluster.request("POST", "/kv/l/append", {"element": number})
    for node in cluster:
        node.kill()
    for node in cluster:
        node.start()
    assert cluster.request("GET", "/kv/l").json()["value"] == list(range(10))


@pytest.mark.thorough
def test_retry_gets_the_original_response_even_from_a_new_leader(cluster: LoopbackCluster) -> None:
    """Thesis 6.3: the cluster stores the response, and returns it for a retry without executing the request again."""
    session = cluster.request("POST", "/sessions").json()["session"]
    first = cluster.request("POST", "/kv/l/append", {"element": 1}, f"{session}:1")
    assert cluster.request("POST", "/kv/l/append", {"element": 1}, f"{session}:1").json() == first.json()
    cluster.leader().kill()
    assert cluster.request("POST", "/kv/l/append", {"element": 1}, f"{session}:1").json() == first.json()
    assert cluster.request("GET", "/kv/l").json()["value"] == [1]
    cluster.request("POST", "/kv/l/append", {"element": 2}, f"{session}:2")
    assert summarize_error(cluster.request("POST", "/kv/l/append", {"element": 1}, f"{session}:1")) == (
        409,
        "sequence-passed",
        False,
    )


def test_reusing_an_idempotency_key_for_another_request_is_rejected(shared_cluster: LoopbackCluster) -> None:
    session = shared_cluster.request("POST", "/sessions").json()["session"]
    assert shared_cluster.request("PUT", "/kv/once", {"value": 1}, f"{session}:1").status_code == 200
    batch = {"operations": [{"op": "get", "key": "once"}]}
    for path, body in (("/kv/once/append", {"element": 1}), ("/batch", batch)):
        assert summarize_error(shared_cluster.request("POST", path, body, f"{session}:1")) == (
            409,
            "sequence-reused",
            True,
        )
    assert shared_cluster.request("GET", "/kv/once").json()["value"] == 1


def test_a_write_of_an_unknown_session_is_refused(shared_cluster: LoopbackCluster) -> None:
    assert summarize_error(shared_cluster.request("PUT", "/kv/never", {"value": 1}, "s999999:1")) == (
        409,
        "unknown-session",
        False,
    )
    assert summarize_error(shared_cluster.request("GET", "/kv/never")) == (404, "key-not-found", True)


@pytest.mark.thorough
def test_write_without_a_majority_times_out_as_indefinite(tmp_path: Path) -> None:
    """A write that timed out may still take effect, like an `info` operation in Jepsen. A read has no effect."""
    cluster = LoopbackCluster(tmp_path, 3, "check_quorum=0,request_timeout=300000000")
    with contextlib.closing(cluster):
        cluster.start()
        leader = cluster.leader()
        for follower in cluster.followers():
            follower.signal(signal.SIGSTOP)
        response = HTTP.put(leader.url + "/kv/a", json={"value": 1})
        assert summarize_error(response) == (504, "timeout", False)
        assert summarize_error(HTTP.get(leader.url + "/kv/a")) == (504, "timeout", True)
        for node in cluster:
            node.signal(signal.SIGCONT)
        # The write that timed out still takes effect, because the followers were only slow.
        assert cluster.request("GET", "/kv/a").json()["value"] == 1


def test_without_a_leader_the_refusal_is_definite(tmp_path: Path) -> None:
    cluster = LoopbackCluster(tmp_path, 3)
    with contextlib.closing(cluster):
        node = cluster["n1"].start()
        response = HTTP.put(node.url + "/kv/a", json={"value": 1})
        assert summarize_error(response) == (503, "no-leader", True)
        assert int(response.headers["retry-after"]) > 0


@pytest.mark.thorough
def test_the_client_works_through_a_change_of_leader(cluster: LoopbackCluster) -> None:
    with Client({node.name: node.url for node in cluster}) as kv:
        kv.put("k", 1)
        cluster.leader().kill()
        kv.cas("k", 1, 2)
        assert kv.append("l", "e") == 1
        result = kv.get("k")
        assert result is not None
        assert result.value == 2


def test_several_connections_are_accepted_per_turn(shared_node: LoopbackNode) -> None:
    """Under load a turn takes milliseconds, so with one accept per turn, hundreds of clients would wait a second."""
    before = shared_node.metric("raft_turns_total")
    with contextlib.ExitStack() as stack:
        shared_node.signal(signal.SIGSTOP)
        stack.callback(shared_node.signal, signal.SIGCONT)
        clients = [
            stack.enter_context(socket.create_connection(shared_node.address, TIMEOUT_SECONDS)) for _ in range(160)
        ]
        for client in clients:
            client.sendall(b"GET /kv/new HTTP/1.1\r\nhost: x\r\n\r\n")
        shared_node.signal(signal.SIGCONT)
        assert all(client.recv(65536).startswith(b"HTTP/1.1 404") for client in clients)
    assert shared_node.metric("raft_turns_total") - before < len(clients) / 2


# --- Bad input --------------------------------------------------------------------------------------------------------


def send_raw(node: LoopbackNode, data: bytes) -> bytes:
    """Sends the bytes to the client port, and returns everything received until the node closes the connection."""
    with socket.create_connection(node.address, timeout=TIMEOUT_SECONDS) as connection:
        connection.sendall(data)
        received = b""
        while part := connection.recv(65536):
            received += part
        return received


def parse_raw_error(response: bytes) -> tuple[int, str]:
    head, _, body = response.partition(b"\r\n\r\n")
    return int(head.split(b" ", 2)[1]), msgspec.json.decode(body)["code"]


@pytest.mark.parametrize(
    "method,path,content,status,code",
    [
        ("PUT", "/kv/a", b'{"value":', 400, "bad-json"),
        ("PUT", "/kv/a", b"\xff\xfe", 400, "bad-json"),
        ("PUT", "/kv/a", b"{}", 400, "bad-request"),
        ("PUT", "/kv/" + "k" * 600, b'{"value":1}', 400, "bad-key"),
        ("GET", "/kv/%ff", b"", 400, "bad-key"),
        ("GET", "/nowhere", b"", 404, "unknown-path"),
        ("PATCH", "/kv/a", b"", 405, "method-not-allowed"),
    ],
)
def test_invalid_request_gets_a_json_error(
    shared_node: LoopbackNode, method: str, path: str, content: bytes, status: int, code: str
) -> None:
    response = HTTP.request(method, shared_node.url + path, content=content)
    assert summarize_error(response) == (status, code, True)


@pytest.mark.parametrize("chunked", [False, True])
def test_oversized_body_gets_a_413_before_the_connection_closes(shared_node: LoopbackNode, *, chunked: bool) -> None:
    body = b'{"value":"' + b"x" * (3 * BODY_LIMIT) + b'"}'
    if chunked:
        head = b"PUT /kv/a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
        data = head + b"%x\r\n" % len(body) + body + b"\r\n0\r\n\r\n"
    else:
        data = b"PUT /kv/a HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % len(body) + body
    assert parse_raw_error(send_raw(shared_node, data)) == (413, "too-large")


def test_body_at_the_limit_is_accepted(shared_node: LoopbackNode) -> None:
    body = b'{"value":"' + b"x" * (BODY_LIMIT - 12) + b'"}'
    assert len(body) == BODY_LIMIT
    assert HTTP.put(shared_node.url + "/kv/big", content=body).status_code == 200
    assert len(HTTP.get(shared_node.url + "/kv/big").json()["value"]) == BODY_LIMIT - 12


@pytest.mark.parametrize(
    "head",
    [
        b"GET /kv/" + b"k" * (HEADER_LIMIT + 1) + b" HTTP/1.1\r\nhost: x\r\n\r\n",
        b"GET /kv/a HTTP/1.1\r\nhost: x\r\nlong: " + b"v" * (HEADER_LIMIT + 1) + b"\r\n\r\n",
        b"GET /kv/a HTTP/1.1\r\n" + b"many: headers\r\n" * 3000 + b"\r\n",
        b"GET /kv/a HTTP/1.1\r\nendless: " + b"v" * (1024 * 1024),
    ],
)
def test_oversized_headers_are_rejected(shared_node: LoopbackNode, head: bytes) -> None:
    assert parse_raw_error(send_raw(shared_node, head)) == (431, "headers-too-large")


@pytest.mark.parametrize(
    "data", [b"\x16\x03\x01\x02\x00", b"nonsense\r\n\r\n", b"GET /kv/a HTTP/9.9\r\n\r\n", b"\0" * 100]
)
def test_non_http_input_is_rejected(shared_node: LoopbackNode, data: bytes) -> None:
    assert parse_raw_error(send_raw(shared_node, data)) == (400, "bad-http")


def test_pipelined_requests_are_answered_in_their_order(shared_node: LoopbackNode) -> None:
    request = b'PUT /kv/p HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n{"value":%d}'
    data = b"".join(
        request % (len(b'{"value":%d}' % number), number) + b"GET /kv/p HTTP/1.1\r\nhost: x\r\n\r\n"
        for number in range(100)
    )
    received = send_raw(shared_node, data + b"GET /status HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
    values = [
        msgspec.json.decode(part[: part.index(b"}") + 1])["value"]
        for part in received.split(b"\r\n\r\n")
        if part.startswith(b'{"key"')
    ]
    assert values == list(range(100))


def test_expect_100_continue_is_honored(shared_node: LoopbackNode) -> None:
    with socket.create_connection(shared_node.address, timeout=TIMEOUT_SECONDS) as connection:
        connection.sendall(
            b"PUT /kv/a HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\nconnection: close\r\ncontent-length: 11\r\n\r\n"
        )
        assert connection.recv(1000).startswith(b"HTTP/1.1 100 ")
        connection.sendall(b'{"value":1}')
        assert connection.recv(1000).startswith(b"HTTP/1.1 200 ")


def test_partial_requests_and_connection_resets_do_no_harm(shared_node: LoopbackNode) -> None:
    request = b'PUT /kv/half HTTP/1.1\r\nhost: x\r\ncontent-length: 11\r\n\r\n{"value":1}'
    for size in range(len(request)):
        with socket.create_connection(shared_node.address, timeout=TIMEOUT_SECONDS) as connection:
            connection.sendall(request[:size])
    assert summarize_error(HTTP.get(shared_node.url + "/kv/half")) == (404, "key-not-found", True)
    for _ in range(20):
        with socket.create_connection(shared_node.address, timeout=TIMEOUT_SECONDS) as connection:
            connection.sendall(request)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # close with RST
    assert HTTP.put(shared_node.url + "/kv/half", json={"value": 2}).status_code == 200


@pytest.mark.slow
def test_slow_clients_are_closed_and_do_not_lock_out_others(shared_node: LoopbackNode) -> None:
    """The node keeps serving when slow clients open more connections than it allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    connection_count = 4096 + 200
    if hard != resource.RLIM_INFINITY and hard < connection_count + 200:
        pytest.skip(f"this process may open {hard} files, {connection_count + 200} are needed")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, connection_count + 200), hard))
    before = shared_node.metric("raft_connections_evicted_total")
    with contextlib.ExitStack() as stack:
        slow = []
        for _ in range(connection_count):
            connection = stack.enter_context(socket.create_connection(shared_node.address, timeout=TIMEOUT_SECONDS))
            connection.sendall(b"PUT /kv/slow HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{")
            slow.append(connection)
        assert HTTP.put(shared_node.url + "/kv/quick", json={"value": 1}).status_code == 200
        assert shared_node.metric("raft_connections_evicted_total") - before >= connection_count - 4096
        slow[-1].settimeout(TIMEOUT_SECONDS)
        assert slow[-1].recv(1) == b""  # closed after ten seconds
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


# --- Bad input on the peer port ---------------------------------------------------------------------------------------


def encode_hello(**changes: Any) -> bytes:
    fields = {"type": "hello", "version": wire.VERSION, "cluster": "test", "from": "n2", "to": "n1", **changes}
    payload = msgspec.msgpack.encode(fields)
    return len(payload).to_bytes(4, "big") + payload


def encode_negative_prev_index() -> bytes:
    """Encodes an AppendEntries with a negative prev_index, which would crash the node if used as a list index."""
    payload = msgspec.msgpack.encode(["append", 1, "n2", -5, 1, [], 0, 0])
    return len(payload).to_bytes(4, "big") + payload


@pytest.mark.parametrize(
    "data,reason",
    [
        (b"GET / HTTP/1.1\r\n\r\n", "too-long"),
        (encode_hello(version=99), "wrong-version"),
        (encode_hello(cluster="other"), "wrong-cluster"),
        (encode_hello(to="n3"), "wrong-receiver"),
        (encode_hello(**{"from": "n1"}), "wrong-sender"),
        (b"\0\0\0\3abc", "malformed"),
        (encode_hello() + b"\0\0\0\3abc", "malformed"),
        (encode_hello() + wire.encode(ReadIndex(1, "n3", 1)), "wrong-sender"),
        (encode_hello() + b"\xff\xff\xff\xff", "too-long"),
        ((wire.GREETING_LIMIT + 1).to_bytes(4, "big"), "too-long"),
        (encode_hello() + encode_negative_prev_index(), "malformed"),
        (encode_hello()[:-3], "truncated"),
    ],
)
def test_invalid_peer_frames_are_dropped_and_counted(shared_cluster: LoopbackCluster, data: bytes, reason: str) -> None:
    """A truncated, oversized or incompatible frame never crashes the node."""
    node = shared_cluster["n1"]
    sample = f'raft_frames_dropped_total{{reason="{reason}"}}'
    before = node.metric(sample)
    with socket.create_connection(
        ("127.0.0.1", shared_cluster.peer_ports["n1"]), timeout=TIMEOUT_SECONDS
    ) as connection:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        with contextlib.suppress(ConnectionResetError):
            while connection.recv(1000):
                pass
    wait_until(lambda: node.metric(sample) == before + 1, f"{reason} is counted once")
    assert shared_cluster.request("PUT", "/kv/frames", {"value": 1}).status_code == 200
    assert not any(member.has_exited() for member in shared_cluster)


def test_silent_connections_do_not_lock_out_peers(shared_cluster: LoopbackCluster) -> None:
    node = shared_cluster.followers()[0]
    address = ("127.0.0.1", shared_cluster.peer_ports[node.name])
    with contextlib.ExitStack() as stack:
        silent = [
            stack.enter_context(socket.create_connection(address, timeout=TIMEOUT_SECONDS))
            for _ in range(MAX_ANONYMOUS_CONNECTIONS + 10)
        ]
        assert silent[0].recv(1) == b""  # closed to make room for the later ones
        assert shared_cluster.request("PUT", "/kv/silence", {"value": 1}).status_code == 200
        assert HTTP.get(node.url + "/kv/silence").json()["value"] == 1


# --- Startup and shutdown ---------------------------------------------------------------------------------------------


def test_first_event_is_ready_and_sigterm_exits_with_status_0(node: LoopbackNode) -> None:
    node.start()
    assert node.process is not None
    first = node.events()[0]
    assert (first["kind"], first["v"], first["node"], first["pid"]) == ("ready", 1, "n1", node.process.pid)
    assert first["client"] == f"127.0.0.1:{node.address[1]}"
    node.signal(signal.SIGTERM)
    assert node.wait() == 0
    assert node.events()[-1]["kind"] == "stopping"
    times = [event["t"] for event in node.events()]
    assert times == sorted(times)


@pytest.mark.thorough
def test_torn_tail_is_truncated_and_reported(node: LoopbackNode) -> None:
    node.start().kill()
    path = node.directory / "data" / FIRST_SEGMENT_NAME
    size = path.stat().st_size
    with path.open("ab") as file:
        file.write(b"half a rec")
    node.start()
    assert node.event_kinds()[node.event_kinds().index("torn-tail") - 1] == "ready"
    (torn,) = (event for event in node.events() if event["kind"] == "torn-tail")
    assert (torn["offset"], torn["lost"]) == (size, 10)
    assert f"cut 10 bytes of a record that was never finished, at byte {size}" in node.read_stderr()


@pytest.mark.thorough
def test_damaged_log_exits_with_status_5_and_reports_the_offset(node: LoopbackNode) -> None:
    node.start()
    for _ in range(5):
        wait_until(lambda: HTTP.put(node.url + "/kv/a", json={"value": 1}).status_code == 200, "a write")
    node.kill()
    path = node.directory / "data" / FIRST_SEGMENT_NAME
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    node.start()
    assert node.wait() == 5
    assert "is damaged at byte" in node.read_stderr().splitlines()[-1]
    assert "Traceback" not in node.read_stderr()


@pytest.mark.thorough
def test_disk_failure_exits_with_status_5_without_acknowledging(node: LoopbackNode) -> None:
    """After a full disk or a failed fsync, the node acknowledges nothing more and does not retry the fsync."""
    node.start()
    wait_until(lambda: HTTP.put(node.url + "/kv/a", json={"value": 1}).status_code == 200, "a write")
    # Make the log the largest file, so that the size limit does not affect the event file or stderr.
    HTTP.put(node.url + "/kv/big", json={"value": "x" * 500_000})
    assert node.process is not None
    size = (node.directory / "data" / FIRST_SEGMENT_NAME).stat().st_size
    resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (size, size))
    with pytest.raises(httpx.TransportError):
        HTTP.put(node.url + "/kv/a", json={"value": 2})
    status = node.status()
    assert status is not None, "it stays for a moment to say what has happened"
    assert (status["disk"], status["disk_error"]) == ("failed", "[Errno 27] File too large")
    with pytest.raises(httpx.TransportError):
        HTTP.put(node.url + "/kv/a", json={"value": 3})
    assert node.wait() == 5
    assert "the disk failed: [Errno 27] File too large" in node.read_stderr()
    node.start()
    read = wait_for(lambda: HTTP.get(node.url + "/kv/a").json().get("value"), "a read")
    assert read == 1


@pytest.mark.thorough
def test_directory_of_another_cluster_exits_with_status_2(node: LoopbackNode) -> None:
    node.start().kill()
    node.start("--cluster", "other")
    assert node.wait() == 2
    assert "belongs to node 'n1' of cluster 'test'" in node.read_stderr().splitlines()[-1]


def test_port_in_use_exits_with_status_4(node: LoopbackNode) -> None:
    with socket.create_server(node.address):
        node.start()
        assert node.wait() == 4
    assert "cannot listen" in node.read_stderr().splitlines()[-1]
    assert "Traceback" not in node.read_stderr()


def run_node(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "raftnode", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)


def test_formats_are_printed() -> None:
    result = run_node("--formats")
    assert result.returncode == 0
    assert msgspec.json.decode(result.stdout) == {"cli": 2, "http": 1, "events": 1, "wire": 2, "storage": 2}


def test_session_limit_is_capped_to_fit_in_a_log_entry() -> None:
    """The limit is written to the log. If it could not be decoded again, the node could never restart."""
    max_sessions = parse_raft_settings_option("sessions=99999999999999999999", Limits()).sessions
    entry = Entry(1, Register(), Identity("", max_sessions))
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(entry), type=Entry) == entry


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "changed,message",
    [
        ({"--client": "8000"}, "expected HOST:PORT, not '8000'"),
        ({"--peer": "127.0.0.1:99999"}, "expected HOST:PORT, not '127.0.0.1:99999'"),
        ({"--members": "n2,n3"}, "each id once, and 'n1' among them"),
        ({"--peers": "n2=127.0.0.1:1"}, "expected an address for each of the other members"),
        ({"--members": ""}, "expected either --members (starts a new cluster) or --join"),
        ({"--id": "größe", "--members": "größe,n2,n3"}, "'größe' can't be a node's id: at most 64 ASCII characters"),
        ({"--limits": "apply_entries=0"}, "--limits: apply_entries must be above 0"),
        ({"--build": "bug:read-without-quorun"}, "there is no build 'bug:read-without-quorun'"),
        ({"--limits": "heartbeet=1"}, "there is no limit 'heartbeet': did you mean heartbeat"),
        ({"--limits": "heartbeat=soon"}, "--limits: "),
        ({"--limits": "election_min=900000000"}, "election_min must be above 0 and not above election_max"),
    ],
)
def test_invalid_argument_prints_one_line_and_exits_with_status_2(
    tmp_path: Path, changed: dict[str, str], message: str, capfd: pytest.CaptureFixture[str]
) -> None:
    arguments = {
        "--id": "n1",
        "--data": str(tmp_path / "data"),
        "--client": "127.0.0.1:0",
        "--peer": "127.0.0.1:0",
        "--members": "n1,n2,n3",
        "--peers": "n2=127.0.0.1:1,n3=127.0.0.1:2",
        "--cluster": "test",
        **changed,
    }
    assert main([part for pair in arguments.items() for part in pair]) == 2
    output = capfd.readouterr()
    assert output.out == ""
    assert message in output.err
    assert len(output.err.splitlines()) == 1
    assert not os.path.lexists(tmp_path / "data")
