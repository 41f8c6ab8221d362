"""Tests the client: all attempts of a write share one idempotency key, and errors report `definite` correctly."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable

import httpx
import msgspec
import pytest

from splitbrain.raftnode.client import (
    AsyncClient,
    Attempt,
    CasMismatchError,
    CasOp,
    Client,
    Condition,
    DeleteOp,
    Found,
    GetOp,
    KvError,
    NodeBody,
    PutOp,
    Result,
)

NODES = {"n1": "http://n1.test", "n2": "http://n2.test"}
Script = Callable[[httpx.Request], httpx.Response]


def make_error(status: int, code: str, *, definite: bool, **fields: object) -> httpx.Response:
    return httpx.Response(status, json={"code": code, "message": "-", "definite": definite, **fields})


class ScriptedCluster:
    """A mock cluster that records requests and plays back scripted responses. Sessions are named s1, s2 and so on."""

    def __init__(self, *script: Script | httpx.Response) -> None:
        self.requests: list[httpx.Request] = []
        self._script = iter(script)
        self._sessions = itertools.count(1)

    def __call__(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/sessions":
            return httpx.Response(200, json={"session": f"s{next(self._sessions)}"})
        self.requests.append(request)
        step = next(self._script)
        if isinstance(step, httpx.Response):
            return step
        return step(request)

    @property
    def keys(self) -> list[str | None]:
        return [request.headers.get("idempotency-key") for request in self.requests]

    @property
    def hosts(self) -> list[str]:
        return [request.url.host for request in self.requests]


def make_client(cluster: ScriptedCluster, seconds: float = 10.0) -> Client:
    return Client(NODES, deadline_seconds=seconds, transport=httpx.MockTransport(cluster))


def lose_response(_request: httpx.Request) -> httpx.Response:
    raise httpx.ReadTimeout("gone")


def refuse_connection(_request: httpx.Request) -> httpx.Response:
    raise httpx.ConnectError("refused")


def test_write_with_a_lost_response_is_retried_with_the_same_key() -> None:
    """Thesis 6.3: the serial number makes a retry harmless."""
    cluster = ScriptedCluster(
        lose_response, make_error(504, "timeout", definite=False), httpx.Response(200, json={"index": 9})
    )
    with make_client(cluster) as kv:
        assert kv.put("k", 1) == 9
    assert cluster.keys == ["s1:1", "s1:1", "s1:1"]


def test_each_write_gets_the_next_sequence_number() -> None:
    ok = httpx.Response(200, json={"index": 9, "length": 2, "existed": True})
    cluster = ScriptedCluster(ok, ok, ok, ok)
    with make_client(cluster) as kv:
        kv.put("k", 1)
        assert kv.delete("k") is True
        assert kv.cas("k", None, 1) == 9
        assert kv.append("l", 1) == 2
    assert cluster.keys == ["s1:1", "s1:2", "s1:3", "s1:4"]


def test_redirect_is_followed_by_node_id_and_remembered() -> None:
    location_header = {"location": "http://somewhere.else/kv/k"}
    redirect = httpx.Response(
        307, json={"code": "not-leader", "message": "-", "definite": True, "leader": "n2"}, headers=location_header
    )
    ok = httpx.Response(200, json={"index": 1})
    cluster = ScriptedCluster(redirect, ok, ok)
    with make_client(cluster) as kv:
        kv.put("k", 1)
        kv.put("k", 2)
    assert cluster.hosts == ["n1.test", "n2.test", "n2.test"]


def test_keys_are_percent_encoded() -> None:
    cluster = ScriptedCluster(httpx.Response(200, json={"key": "a/b ü", "value": 1, "index": 1}))
    with make_client(cluster) as kv:
        assert kv.get("a/b ü") == Found("a/b ü", 1, 1)
    assert cluster.requests[0].url.raw_path == b"/kv/a%2Fb%20%C3%BC"


@pytest.mark.parametrize("key, path", [(".", b"/kv/%2E"), ("..", b"/kv/%2E%2E"), ("a.b", b"/kv/a.b")])
def test_dot_keys_are_not_treated_as_relative_paths(key: str, path: bytes) -> None:
    cluster = ScriptedCluster(httpx.Response(200, json={"index": 1}))
    with make_client(cluster) as kv:
        kv.put(key, 1)
    assert cluster.requests[0].url.raw_path == path


def test_get_distinguishes_an_absent_key_from_a_null_value() -> None:
    null = httpx.Response(200, json={"key": "k", "value": None, "index": 4})
    with make_client(ScriptedCluster(make_error(404, "key-not-found", definite=True, index=3), null)) as kv:
        assert kv.get("k") is None
        assert kv.get("k", stale=True) == Found("k", None, 4)


def test_cas_mismatch_reports_the_actual_value() -> None:
    with make_client(ScriptedCluster(make_error(409, "cas-mismatch", definite=True, actual=[1]))) as kv:
        with pytest.raises(CasMismatchError) as caught:
            kv.cas("k", 1, 2)
        assert caught.value.actual == [1]
        assert caught.value.definite


def test_state_machine_error_after_a_lost_response_is_definite() -> None:
    """The session table returns the result of the one time that the operation was applied."""
    with (
        make_client(ScriptedCluster(lose_response, make_error(409, "wrong-type", definite=True))) as kv,
        pytest.raises(KvError) as caught,
    ):
        kv.append("k", 1)
    assert (caught.value.code, caught.value.definite) == ("wrong-type", True)


def test_lost_response_makes_a_later_error_indefinite() -> None:
    cluster = ScriptedCluster(lose_response, *(make_error(503, "no-leader", definite=True) for _ in range(100)))
    with make_client(cluster, seconds=0.3) as kv, pytest.raises(KvError) as caught:
        kv.put("k", 1)
    assert (caught.value.code, caught.value.definite) == ("no-leader", False)


@pytest.mark.parametrize("step", [refuse_connection, make_error(503, "busy", definite=True)])
def test_error_is_definite_if_every_attempt_was_rejected(step: Script | httpx.Response) -> None:
    with (
        make_client(ScriptedCluster(*itertools.repeat(step, 100)), seconds=0.2) as kv,
        pytest.raises(KvError) as caught,
    ):
        kv.put("k", 1)
    assert caught.value.definite


def test_failed_read_is_always_definite() -> None:
    with (
        make_client(ScriptedCluster(*itertools.repeat(lose_response, 100)), seconds=0.2) as kv,
        pytest.raises(KvError) as caught,
    ):
        kv.get("k")
    assert caught.value.definite


def test_an_expired_session_is_replaced_only_if_nothing_was_sent_under_it() -> None:
    unknown_session = make_error(409, "unknown-session", definite=False)
    cluster = ScriptedCluster(unknown_session, httpx.Response(200, json={"index": 1}))
    with make_client(cluster) as kv:
        kv.put("k", 1)
    assert cluster.keys == ["s1:1", "s2:1"]
    with make_client(ScriptedCluster(lose_response, unknown_session)) as kv, pytest.raises(KvError) as caught:
        kv.put("k", 1)
    assert (caught.value.code, caught.value.definite) == ("unknown-session", False)


def test_permanent_errors_are_not_retried() -> None:
    for response in (make_error(400, "bad-key", definite=True), make_error(500, "internal-error", definite=False)):
        cluster = ScriptedCluster(response)
        with make_client(cluster) as kv, pytest.raises(KvError):
            kv.put("", 1)
        assert len(cluster.requests) == 1


def test_next_operation_skips_a_node_that_just_timed_out() -> None:
    def hang(_request: httpx.Request) -> httpx.Response:
        time.sleep(0.2)
        raise httpx.ReadTimeout("gone")

    cluster = ScriptedCluster(hang, httpx.Response(200, json={"key": "k", "value": 1, "index": 1}))
    with make_client(cluster, seconds=0.1) as kv:
        with pytest.raises(KvError):
            kv.get("k")
        kv.get("k")
    assert cluster.hosts == ["n1.test", "n2.test"]


def test_non_json_response_is_reported_as_broken() -> None:
    with (
        make_client(ScriptedCluster(*itertools.repeat(httpx.Response(502, text="<html>"), 99)), 0.1) as kv,
        pytest.raises(KvError) as caught,
    ):
        kv.put("k", 1)
    assert caught.value.code == "broken"


STATUS = msgspec.json.decode("""{
    "id": "n2", "role": "leader", "term": 3, "leader": "n2", "commit": 5, "applied": 5, "last": 6, "persisted": 2,
    "members": ["n1", "n2"], "build": "current", "pid": 7, "disk": "ok", "disk_error": "",
    "first": 1, "snapshot": 0, "incarnation": "",
    "leader_since_ms": 9, "last_quorum_ms": null, "of a later version": 1
}""")


def test_status_is_decoded_and_raises_for_an_unreachable_node() -> None:
    with make_client(ScriptedCluster(httpx.Response(200, json=STATUS), refuse_connection)) as kv:
        status = kv.status("n2")
        assert (status.id, status.members, status.last_quorum_ms) == ("n2", ("n1", "n2"), None)
        with pytest.raises(KvError, match="unreachable"):
            kv.status("n1")


def test_unexpected_success_body_is_an_indefinite_error() -> None:
    with make_client(ScriptedCluster(httpx.Response(200, json={"nothing": 1}))) as kv, pytest.raises(KvError) as caught:
        kv.put("k", 1)
    assert (caught.value.code, caught.value.definite) == ("not-understood", False)


def test_attempt_timeouts_stay_within_the_deadline() -> None:
    cluster = ScriptedCluster(*itertools.repeat(lose_response, 100))
    with make_client(cluster, seconds=0.2) as kv, pytest.raises(KvError):
        kv.put("k", 1)
    timeouts = [request.extensions["timeout"]["read"] for request in cluster.requests]
    assert max(timeouts) <= 0.2
    assert min(timeouts) > 0


# --- Operations on several keys ---------------------------------------------------------------------------------------


def test_txn_encodes_its_branches_and_returns_their_results() -> None:
    done = {"succeeded": False, "results": [{"code": "ok", "value": None}, {"code": "key-not-found"}], "index": 4}
    cluster = ScriptedCluster(httpx.Response(200, json=done))
    with make_client(cluster) as kv:
        result = kv.txn([Condition("a", "=", 1)], [PutOp("a", 2)], [GetOp("a"), GetOp("b")])
    assert (result.succeeded, result.results) == (False, (Result("ok", value=None), Result("key-not-found")))
    assert cluster.keys == ["s1:1"]
    assert msgspec.json.decode(cluster.requests[0].content) == {
        "compare": [{"key": "a", "op": "=", "value": 1}],
        "then": [{"op": "put", "key": "a", "value": 2}],
        "else": [{"op": "get", "key": "a"}, {"op": "get", "key": "b"}],
    }


def test_a_batch_has_a_result_for_each_operation() -> None:
    done = {"results": [{"code": "cas-mismatch", "actual": 7}, {"code": "ok", "existed": True}], "index": 4}
    with make_client(ScriptedCluster(httpx.Response(200, json=done))) as kv:
        assert kv.batch([CasOp("a", 1, 2), DeleteOp("b")]) == (
            Result("cas-mismatch", actual=7),
            Result("ok", existed=True),
        )


def serve_scan_page(request: httpx.Request) -> httpx.Response:
    """Serves one page of a scan over 2500 keys."""
    limit = int(request.url.params["limit"])
    after = request.url.params["after"]
    assert request.url.params["prefix"] == "k/ü &"
    all_keys = [f"k/ü &{number:04}" for number in range(2500)]
    keys = [key for key in all_keys if key > after]
    items = [{"key": key, "value": 1} for key in keys[:limit]]
    next_key = None
    if len(keys) > limit:
        next_key = keys[limit - 1]
    return httpx.Response(200, json={"items": items, "next": next_key, "index": 9})


def test_pages_of_a_scan_are_followed_to_the_end() -> None:
    expected = [f"k/ü &{number:04}" for number in range(2500)]
    cluster = ScriptedCluster(*itertools.repeat(serve_scan_page, 10))
    with make_client(cluster) as kv:
        assert [item.key for item in kv.items("k/ü &")] == expected
        assert kv.scan("k/ü &", limit=2).next == expected[1]

    async def use_client() -> None:
        async with AsyncClient(NODES, transport=httpx.MockTransport(cluster)) as kv:
            assert [item.key async for item in kv.items("k/ü &")] == expected

    asyncio.run(use_client())
    assert cluster.keys == [None] * 7


# --- Discovering nodes ------------------------------------------------------------------------------------------------


class ChangingCluster:
    """A mock cluster whose members, addresses, running hosts and leader a test can change."""

    def __init__(self, **clients: str) -> None:
        self.clients = clients
        self.leader = "n1"
        self.index = 0
        self.down: set[str] = set()  # hosts
        self.requested_hosts: list[str] = []  # excludes requests for /members

    def reconfigure(self, leader: str, **clients: str) -> None:
        self.clients = clients
        self.leader = leader
        self.index += 1

    def __call__(self, request: httpx.Request) -> httpx.Response:
        url = f"http://{request.url.host}"
        if request.url.host in self.down or url not in self.clients.values():
            raise httpx.ConnectError("refused")
        headers = {"x-raft-members": str(self.index)}
        if request.url.path == "/members":
            members = [dict(MEMBER, id=id_, client=client_url) for id_, client_url in self.clients.items()]
            body = {"members": members, "joint": False, "index": self.index, "committed": True}
            return httpx.Response(200, json=body, headers=headers)
        self.requested_hosts.append(request.url.host)
        if self.clients[self.leader] != url:
            headers["location"] = self.clients[self.leader] + request.url.path
            error = {"code": "not-leader", "message": "-", "definite": True, "leader": self.leader}
            return httpx.Response(307, json=error, headers=headers)
        return httpx.Response(200, json={"index": 1, "session": "s1"}, headers=headers)


MEMBER = {"vote": True, "old_vote": False, "peer": "", "incarnation": ""}


def test_unknown_leader_is_found_through_the_location_header() -> None:
    cluster = ChangingCluster(n1="http://a", n2="http://b")
    cluster.leader = "n2"
    with Client({"n1": "http://a"}, transport=httpx.MockTransport(cluster)) as kv:
        kv.put("k", 1)
        assert kv.members("n2").index == 0
    assert cluster.requested_hosts == ["a", "b", "b"]


def test_client_survives_the_replacement_of_all_initial_nodes() -> None:
    """The client is never redirected here: the leader that it knows is the last to leave, and gives no notice."""
    cluster = ChangingCluster(n1="http://a", n2="http://b", n3="http://c")
    with Client({"n1": "http://a", "n2": "http://b"}, transport=httpx.MockTransport(cluster)) as kv:
        kv.put("k", 1)
        cluster.reconfigure("n1", n1="http://a", n3="http://c", n4="http://d")
        kv.put("k", 2)
        cluster.reconfigure("n1", n1="http://a", n4="http://d", n5="http://e")
        kv.put("k", 3)
        cluster.reconfigure("n5", n4="http://d", n5="http://e", n6="http://f")
        kv.put("k", 4)
    assert cluster.requested_hosts[-2:] == ["d", "e"]


def test_a_node_that_has_moved_is_found_at_its_new_address() -> None:
    cluster = ChangingCluster(n1="http://a", n2="http://b")
    with Client({"n1": "http://old", "n2": "http://b"}, transport=httpx.MockTransport(cluster)) as kv:
        kv.put("k", 1)
        cluster.reconfigure("n1", n1="http://new", n2="http://b")
        kv.put("k", 2)
    assert cluster.requested_hosts[-1] == "new"


def test_configured_address_is_preferred_while_it_works() -> None:
    """The configured address may be a private route, and the address that the cluster reports may be unreachable."""
    cluster = ChangingCluster(n1="http://a", n2="http://b")
    links = {"http://link-a": "http://a", "http://link-b": "http://b"}

    def route_through_links(request: httpx.Request) -> httpx.Response:
        url = links.get(f"http://{request.url.host}", "http://nowhere")
        return cluster(httpx.Request(request.method, url + request.url.path, content=request.content))

    with Client(
        {"n1": "http://link-a", "n2": "http://link-b"}, transport=httpx.MockTransport(route_through_links)
    ) as kv:
        for leader in ("n1", "n2", "n1"):
            cluster.leader = leader
            kv.put("k", 1)
        cluster.down = {"a"}
        cluster.leader = "n2"
        kv.put("k", 1)
        cluster.down, cluster.leader = set(), "n1"
        kv.put("k", 1)
    assert set(cluster.requested_hosts) == {"a", "b"}


# --- The on_attempt callback ------------------------------------------------------------------------------------------


def test_on_attempt_receives_each_attempt_with_its_trace() -> None:
    """The client requests traces for an operation, but not for opening a session."""
    steps = [{"step": "received", "node": "n2", "ns": 0}, {"step": "answered", "node": "n2", "ns": 5, "status": 200}]
    cluster = ScriptedCluster(
        make_error(307, "not-leader", definite=True, leader="n2", trace=steps[:1]),
        lose_response,
        httpx.Response(200, json={"index": 4, "trace": steps}),
    )
    attempts: list[Attempt] = []
    transport = httpx.MockTransport(cluster)
    with Client(NODES, transport=transport, on_attempt=attempts.append) as kv:
        kv.put("k", 1)
    assert {request.url.query for request in cluster.requests} == {b"trace=true"}
    assert [(attempt.node, attempt.path, attempt.status, attempt.code) for attempt in attempts] == [
        ("n1", "/sessions", 200, ""),
        ("n1", "/kv/k", 307, "not-leader"),
        ("n2", "/kv/k", 0, "broken"),
        ("n1", "/kv/k", 200, ""),
    ]
    assert [step.step for step in attempts[-1].trace] == ["received", "answered"]


def test_client_without_on_attempt_requests_no_trace() -> None:
    cluster = ScriptedCluster(httpx.Response(200, json={"index": 4}))
    with make_client(cluster) as kv:
        kv.put("k", 1)
    assert cluster.requests[0].url.query == b""


# --- AsyncClient ------------------------------------------------------------------------------------------------------


def test_async_client_retries_like_the_sync_client() -> None:
    unknown_session = make_error(409, "unknown-session", definite=False)
    redirect = make_error(307, "not-leader", definite=True, leader="n2")
    steps: list[Script | httpx.Response] = [
        unknown_session,
        redirect,
        lose_response,
        httpx.Response(200, json={"index": 9}),
    ]
    steps += [
        httpx.Response(200, json={"key": "k", "value": 1, "index": 9}),
        make_error(409, "wrong-type", definite=True),
    ]
    cluster = ScriptedCluster(*steps)

    async def use_client() -> None:
        async with AsyncClient(NODES, transport=httpx.MockTransport(cluster)) as kv:
            assert await kv.put("k", 1) == 9
            assert await kv.get("k") == Found("k", 1, 9)
            with pytest.raises(KvError, match="wrong-type"):
                await kv.append("k", 1)

    asyncio.run(use_client())
    assert cluster.keys == ["s1:1", "s2:1", "s2:1", "s2:1", None, "s2:2"]
    assert cluster.hosts == ["n1.test", "n1.test", "n2.test", "n1.test", "n1.test", "n1.test"]


def test_concurrent_writes_use_separate_sessions() -> None:
    """Thesis 6.3: a session stores only its last response, so it can have only one request in flight."""
    busy_sessions: set[str] = set()

    async def respond(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/sessions":
            return httpx.Response(200, json={"session": f"s{next(numbers)}"})
        session = request.headers["idempotency-key"].partition(":")[0]
        assert session not in busy_sessions
        busy_sessions.add(session)
        await asyncio.sleep(0.01)
        busy_sessions.remove(session)
        return httpx.Response(200, json={"index": 1})

    async def use_client() -> None:
        async with AsyncClient(NODES, transport=httpx.MockTransport(respond)) as kv:
            for _ in range(3):
                await asyncio.gather(*(kv.put("k", number) for number in range(5)))

    numbers = itertools.count(1)
    asyncio.run(use_client())
    assert next(numbers) == 6  # idle sessions are reused


def test_unanswered_attempt_ends_at_the_operation_deadline() -> None:
    async def never_respond(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/sessions":
            return httpx.Response(200, json={"session": "s1"})
        await asyncio.Event().wait()
        raise AssertionError

    async def use_client() -> None:
        async with AsyncClient(NODES, deadline_seconds=0.1, transport=httpx.MockTransport(never_respond)) as kv:
            with pytest.raises(KvError) as caught:
                await kv.put("k", 1)
            assert (caught.value.code, caught.value.definite) == ("broken", False)

    asyncio.run(asyncio.wait_for(use_client(), 5))


# --- Status and administration ----------------------------------------------------------------------------------------


def test_ready_and_log_are_decoded() -> None:
    not_ready = httpx.Response(503, json={"ready": False, "reasons": ["no leader is known"]})
    entry = {"index": 7, "term": 2, "committed": True, "applied": False, "digest": "00", "session": "s2", "sequence": 1}
    part = {"first": 1, "last": 9, "commit": 7, "applied": 6, "durable": 9, "next": 8}
    log = httpx.Response(200, json={**part, "entries": [{**entry, "command": {"op": "put", "key": "k", "value": 1}}]})
    cluster = ScriptedCluster(not_ready, log, log)
    with make_client(cluster) as kv:
        assert kv.ready("n2").reasons == ("no leader is known",)
        assert kv.log("n1", first=7, limit=1).entries[0].command == PutOp("k", 1)
        kv.log("n1")
    assert [str(request.url.query, "ascii") for request in cluster.requests] == ["", "from=7&limit=1", "limit=100"]


def test_error_from_the_log_endpoint_is_raised() -> None:
    with (
        make_client(ScriptedCluster(make_error(400, "bad-query", definite=True))) as kv,
        pytest.raises(KvError, match="bad-query"),
    ):
        kv.log("n1", limit=9999)


def test_change_is_retried_while_another_is_in_progress_and_succeeds_if_already_applied() -> None:
    in_progress, done = (
        make_error(409, "change-under-way", definite=True),
        make_error(409, "nothing-changes", definite=True),
    )
    cluster = ScriptedCluster(in_progress, make_error(504, "timeout", definite=False), done)
    with make_client(cluster) as kv:
        kv.change(voters=[NodeBody("n4", "h:1", "http://h:2")], remove=["n1"])
    assert len(cluster.requests) == 3
    assert msgspec.json.decode(cluster.requests[0].content)["remove"] == ["n1"]
    with (
        make_client(ScriptedCluster(make_error(404, "unknown-member", definite=True))) as kv,
        pytest.raises(KvError, match="unknown-member"),
    ):
        kv.change(remove=["n9"])


def make_members_response(*voters: str) -> httpx.Response:
    members = [
        {"id": id_, "vote": True, "old_vote": False, "peer": "", "client": "", "incarnation": ""} for id_ in voters
    ]
    return httpx.Response(200, json={"members": members, "joint": False, "index": 9, "committed": True})


def test_removal_with_a_lost_response_succeeds_if_the_members_confirm_it() -> None:
    """If an indeterminate attempt did remove the member, the retry fails with unknown-member."""
    unknown_member = make_error(404, "unknown-member", definite=True)
    with make_client(ScriptedCluster(lose_response, unknown_member, make_members_response("n1", "n2"))) as kv:
        kv.change(remove=["n3"])
    for members_response in (
        make_members_response("n1", "n2", "n3"),
        make_members_response("n1", "n2"),
        refuse_connection,
    ):
        with (
            make_client(ScriptedCluster(lose_response, unknown_member, members_response)) as kv,
            pytest.raises(KvError, match="unknown-member") as caught,
        ):
            kv.change(voters=[NodeBody("n4")], remove=["n3", "n9"])
        assert not caught.value.definite
