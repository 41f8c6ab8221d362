"""Tests the conversion of parsed requests to core requests, and of outcomes to responses, without sockets."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.raftnode.answers import HONEST, Asked, HttpAnswer, answer_for
from splitbrain.raftnode.bodies import BODY_LIMIT, DEPTH_LIMIT, PAGE_ITEMS
from splitbrain.raftnode.http_api import Call, LocalRequest, read_call
from splitbrain.raftnode.messages import (
    Answer,
    Append,
    AppendEntries,
    Batch,
    Busy,
    Cas,
    Command,
    Compare,
    Delete,
    Entry,
    Get,
    Identity,
    NotLeader,
    NotTransferred,
    Outcome,
    Overwritten,
    Put,
    Query,
    Read,
    Register,
    Scan,
    Transfer,
    Transferred,
    Txn,
    Unconfirmed,
)
from splitbrain.raftnode.wire import FRAME_LIMIT, encode

SCAN = Scan("", "", 10)
TXN = Txn((), (Append("l", 1), Delete("d")), (Get("a"),))
CLIENTS = {"n3": "http://10.0.0.3:8000/"}


@pytest.mark.parametrize(
    "call,payload",
    [
        (Call("GET", b"/kv/k"), Read("k")),
        (Call("GET", b"/kv/k?consistency=stale"), Read("k", stale=True)),
        (Call("GET", b"/kv/k?consistency=linearizable"), Read("k")),
        (Call("GET", b"/kv/k?"), Read("k")),
        (Call("HEAD", b"/kv/k"), Read("k")),
        (Call("GET", b"/kv/k?trace=true&consistency=stale"), Read("k", stale=True)),
        (Call("GET", b"/kv/a%2Fb%20%C3%BC"), Read("a/b ü")),
        (Call("GET", b"/kv/a+b"), Read("a+b")),
        (Call("GET", b"/kv/" + b"k" * 512), Read("k" * 512)),
        (Call("PUT", b"/kv/k", b'{"value":[1,{"a":null}]}'), Put("k", [1, {"a": None}])),
        (Call("PUT", b"/kv/k", b'{"value":null}'), Put("k", None)),
        (Call("PUT", b"/kv/k", b'{"value":18446744073709551615}'), Put("k", 2**64 - 1)),
        (Call("DELETE", b"/kv/k"), Delete("k")),
        (Call("POST", b"/kv/k/cas", b'{"expect":1,"value":2}'), Cas("k", 1, 2)),
        (Call("POST", b"/kv/k/append", b'{"element":1}'), Append("k", 1)),
        (Call("POST", b"/sessions"), Register()),
        (Call("POST", b"/leader/transfer", b"{}"), Transfer()),
        (Call("POST", b"/leader/transfer", b'{"target":"n2"}'), Transfer("n2")),
        (Call("GET", b"/kv"), Scan("", "", PAGE_ITEMS)),
        (Call("GET", b"/kv?prefix=a%2F+%C3%BC&after=a%2Fb&limit=7"), Scan("a/ ü", "a/b", 7)),
        (Call("GET", b"/kv?prefix=&limit=1000&consistency=stale"), Scan("", "", 1000, stale=True)),
        (
            Call(
                "POST",
                b"/txn",
                b'{"compare":[{"key":"a","op":"=","value":1},{"key":"b","op":"absent"}],'
                b'"then":[{"op":"put","key":"a","value":2},{"op":"delete","key":"c"}],'
                b'"else":[{"op":"get","key":"a"},{"op":"append","key":"l","element":3}]}',
            ),
            Txn(
                (Compare("a", "=", 1), Compare("b", "absent")),
                (Put("a", 2), Delete("c")),
                (Get("a"), Append("l", 3)),
            ),
        ),
        (
            Call("POST", b"/batch", b'{"operations":[{"op":"cas","key":"a","expect":1,"value":2}]}'),
            Batch((Cas("a", 1, 2),)),
        ),
    ],
)
def test_valid_request_is_converted_to_its_payload(call: Call, payload: Query | Command | Transfer) -> None:
    asked = read_call(call)
    assert isinstance(asked, Asked)
    assert asked.ask == payload
    assert asked.identity is None


def test_the_idempotency_key_names_session_and_sequence() -> None:
    asked = read_call(Call("PUT", b"/kv/k", b'{"value":1}', b"s17:42"))
    assert isinstance(asked, Asked)
    assert asked.identity == Identity("s17", 42)


def test_trace_parameter_marks_the_request_as_traced() -> None:
    traced_by_query = {b"": False, b"?trace=true": True, b"?trace=false": False}
    for query, traced in traced_by_query.items():
        for call in (Call("GET", b"/kv/k" + query), Call("PUT", b"/kv/k" + query, b'{"value":1}')):
            asked = read_call(call)
            assert isinstance(asked, Asked)
            assert asked.traced is traced
            assert asked.target == call.target.decode()


@pytest.mark.parametrize("name", ["status", "metrics"])
def test_status_and_metrics_are_local_requests(name: str) -> None:
    assert read_call(Call("GET", f"/{name}".encode())) == LocalRequest(name)


@pytest.mark.parametrize(
    "call,status,code",
    [
        (Call("PUT", b"/kv/k", b""), 400, "bad-json"),
        (Call("PUT", b"/kv/k", b'{"value":'), 400, "bad-json"),
        (Call("PUT", b"/kv/k", b'{"value":"\xff"}'), 400, "bad-json"),
        (Call("PUT", b"/kv/k", b'{"value":1}x'), 400, "bad-json"),
        (Call("PUT", b"/kv/k", b"[1]"), 400, "bad-request"),
        (Call("PUT", b"/kv/k", b"{}"), 400, "bad-request"),
        (Call("PUT", b"/kv/k", b'{"value":1,"other":2}'), 400, "bad-request"),
        (Call("PUT", b"/kv/k", b'{"value":1e400}'), 400, "bad-request"),
        (Call("POST", b"/kv/k/cas", b'{"value":2}'), 400, "bad-request"),
        (Call("POST", b"/kv/k/append", b'{"value":2}'), 400, "bad-request"),
        (Call("PUT", b"/kv/k", b'{"value":18446744073709551616}'), 400, "bad-value"),
        (Call("PUT", b"/kv/k", b'{"value":[-9223372036854775809]}'), 400, "bad-value"),
        (Call("PUT", b"/kv/k", b'{"value":' + b"[" * 65 + b"]" * 65 + b"}"), 400, "bad-value"),
        (Call("PUT", b"/kv/k", b'{"value":' + b"[" * 90_000 + b"]" * 90_000 + b"}"), 400, "bad-value"),
        (Call("GET", b"/kv/"), 400, "bad-key"),
        (Call("GET", b"/kv/" + b"k" * 513), 400, "bad-key"),
        (Call("GET", b"/kv/%zz"), 400, "bad-key"),
        (Call("GET", b"/kv/%ff"), 400, "bad-key"),
        (Call("GET", b"/kv/\xff"), 400, "bad-key"),
        (Call("GET", b"/kv/k?consistency=often"), 400, "bad-query"),
        (Call("PUT", b"/kv/k?x=1", b'{"value":1}'), 400, "bad-query"),
        (Call("PUT", b"/kv/k?consistency=stale", b'{"value":1}'), 400, "bad-query"),
        (Call("PUT", b"/kv/k?trace", b'{"value":1}'), 400, "bad-query"),
        (Call("PUT", b"/kv/k?trace=yes", b'{"value":1}'), 400, "bad-query"),
        (Call("PUT", b"/kv/k?trace=%ff", b'{"value":1}'), 400, "bad-query"),
        (Call("PUT", b"/kv/k?trace=true&trace=true", b'{"value":1}'), 400, "bad-query"),
        (Call("GET", b"/status?x"), 400, "bad-query"),
        (Call("PUT", b"/kv/k", b'{"value":1}', b"s1"), 400, "bad-idempotency-key"),
        (Call("PUT", b"/kv/k", b'{"value":1}', b"s1:0"), 400, "bad-idempotency-key"),
        (Call("PUT", b"/kv/k", b'{"value":1}', b"s1:-4"), 400, "bad-idempotency-key"),
        (Call("PUT", b"/kv/k", b'{"value":1}', b"s1:1e3"), 400, "bad-idempotency-key"),
        (Call("PUT", b"/kv/k", b'{"value":1}', b"s1:" + b"9" * 30), 400, "bad-idempotency-key"),
        (Call("PUT", b"/kv/k", b'{"value":1}', b""), 400, "bad-idempotency-key"),
        (Call("GET", b"/kv?limit=0"), 400, "bad-query"),
        (Call("GET", b"/kv?limit=1001"), 400, "bad-query"),
        (Call("GET", b"/kv?limit=-1"), 400, "bad-query"),
        (Call("GET", b"/kv?limit=" + b"9" * 5000), 400, "bad-query"),
        (Call("GET", b"/kv?limit=%D9%A1%D9%A1%D9%A1%D9%A1"), 400, "bad-query"),
        (Call("GET", b"/kv?prefix=" + b"k" * 513), 400, "bad-key"),
        (Call("POST", b"/txn", b"{}"), 400, "bad-request"),
        (Call("POST", b"/txn", b'{"compare":[{"key":"a","op":"=="}]}'), 400, "bad-request"),
        (Call("POST", b"/txn", b'{"then":[{"op":"cas","key":"a","expect":1,"value":2}]}'), 400, "bad-request"),
        (Call("POST", b"/txn", b'{"then":[{"op":"get","key":""}]}'), 400, "bad-key"),
        (Call("POST", b"/txn", b'{"then":[{"op":"get","key":"%s"}]}' % (b"k" * 513)), 400, "bad-key"),
        (Call("POST", b"/txn", b'{"then":[{"op":"put","key":"a","value":18446744073709551616}]}'), 400, "bad-value"),
        (
            Call(
                "POST", b"/txn", b'{"compare":[' + b'{"key":"a","op":"exists"},' * 128 + b'{"key":"a","op":"exists"}]}'
            ),
            400,
            "bad-request",
        ),
        (Call("POST", b"/batch", b'{"operations":[]}'), 400, "bad-request"),
        (Call("POST", b"/batch", b'{"operations":[{"key":"a"}]}'), 400, "bad-request"),
        (Call("POST", b"/batch?trace=1", b'{"operations":[{"op":"get","key":"a"}]}'), 400, "bad-query"),
        (Call("POST", b"/batch", b'{"operations":[{"op":"get","key":"a"}]}', b"s1"), 400, "bad-idempotency-key"),
        (Call("POST", b"/members", b'{"learners":[{"id":"n4","peer":"h:99999"}]}'), 400, "bad-request"),
        (Call("POST", b"/leader/transfer", b'{"to":"n2"}'), 400, "bad-request"),
        (Call("POST", b"/leader/transfer"), 400, "bad-json"),
        (Call("GET", b"/leader/transfer"), 405, "method-not-allowed"),
        (Call("PUT", b"/txn", b"{}"), 405, "method-not-allowed"),
        (Call("POST", b"/kv"), 405, "method-not-allowed"),
        (Call("GET", b"/"), 404, "unknown-path"),
        (Call("GET", b"/kv/k/other"), 404, "unknown-path"),
        (Call("PUT", b"/kv/k/cas/x", b"{}"), 404, "unknown-path"),
        (Call("GET", b"*"), 404, "unknown-path"),
        (Call("PATCH", b"/kv/k"), 405, "method-not-allowed"),
        (Call("HEAD", b"/sessions"), 405, "method-not-allowed"),
        (Call("OPTIONS", b"/kv/k"), 405, "method-not-allowed"),
        (Call("GET", b"/kv/k/cas"), 405, "method-not-allowed"),
        (Call("GET", b"/sessions"), 405, "method-not-allowed"),
        (Call("POST", b"/status"), 405, "method-not-allowed"),
    ],
)
def test_invalid_request_gets_a_definite_json_error(call: Call, status: int, code: str) -> None:
    response = read_call(call)
    assert isinstance(response, HttpAnswer)
    body = msgspec.json.decode(response.body)
    assert (response.status, body["code"], body["definite"]) == (status, code, True)
    assert body["message"]


def test_the_entry_of_the_largest_body_fits_into_a_frame() -> None:
    """Short floats grow the most: each takes 4 bytes in JSON, including its comma, and 9 bytes in an entry."""
    body = b'{"value":[' + b"1e1," * (BODY_LIMIT // 4 - 4) + b"1]}"
    asked = read_call(Call("PUT", b"/kv/k", body))
    assert isinstance(asked, Asked)
    assert isinstance(asked.ask, Put)
    frame = encode(AppendEntries(1, "n1", 0, 0, (Entry(1, asked.ask),), 0, 0))
    assert 2 * BODY_LIMIT < len(frame) < FRAME_LIMIT


def test_a_value_may_be_nested_up_to_the_limit() -> None:
    value = b"[" * DEPTH_LIMIT + b"]" * DEPTH_LIMIT
    assert isinstance(read_call(Call("PUT", b"/kv/k", b'{"value":' + value + b"}")), Asked)


def make_asked(payload: Query | Command | Transfer) -> Asked:
    return Asked("-", payload, None, "/kv/k")


@pytest.mark.parametrize(
    "payload,outcome,status,expected",
    [
        (Read("k"), Answer("ok", [1], 7), 200, {"key": "k", "value": [1], "index": 7}),
        (Read("k"), Answer("key-not-found", None, 7), 404, {"code": "key-not-found", "definite": True, "index": 7}),
        (Put("k", 1), Answer("ok", None, 7), 200, {"index": 7}),
        (Cas("k", 1, 2), Answer("ok", None, 7), 200, {"index": 7}),
        (Cas("k", 1, 2), Answer("cas-mismatch", 3, 7), 409, {"code": "cas-mismatch", "actual": 3, "definite": True}),
        (Append("k", 1), Answer("ok", 4, 7), 200, {"length": 4, "index": 7}),
        (Append("k", 1), Answer("wrong-type", None, 7), 409, {"code": "wrong-type", "definite": True}),
        (Register(), Answer("ok", "s7", 7), 200, {"session": "s7"}),
        (
            *(SCAN, Answer("ok", [[["a", 1], ["b", None]], True], 7), 200),
            {"items": [{"key": "a", "value": 1}, {"key": "b", "value": None}], "next": "b", "index": 7},
        ),
        (SCAN, Answer("ok", [[["a", 1]], False], 7), 200, {"items": [{"key": "a", "value": 1}], "next": None}),
        (SCAN, Answer("ok", [[], False], 7), 200, {"items": [], "next": None}),
        (SCAN, Unconfirmed(), 503, {"code": "unconfirmed", "definite": True}),
        (
            *(TXN, Answer("ok", [True, [["ok", 3], ["ok", True]]], 7), 200),
            {"succeeded": True, "results": [{"code": "ok", "length": 3}, {"code": "ok", "existed": True}], "index": 7},
        ),
        (TXN, Answer("ok", [False, [["key-not-found", None]]], 7), 200, {"results": [{"code": "key-not-found"}]}),
        (TXN, Answer("wrong-type", 0, 7), 409, {"code": "wrong-type", "position": 0, "definite": True, "index": 7}),
        (
            *(Batch((Cas("a", 1, 2), Get("a"), Put("a", 1))),),
            *(Answer("ok", [["cas-mismatch", None], ["ok", None], ["ok", None]], 7), 200),
            {"results": [{"code": "cas-mismatch", "actual": None}, {"code": "ok", "value": None}, {"code": "ok"}]},
        ),
        (Put("k", 1), Answer("unknown-session", None, 7), 409, {"code": "unknown-session", "definite": False}),
        (Put("k", 1), Answer("sequence-passed", None, 7), 409, {"code": "sequence-passed", "definite": False}),
        (Put("k", 1), Answer("sequence-reused", None, 7), 409, {"code": "sequence-reused", "definite": True}),
        (TXN, Answer("answer-too-large", 3, 7), 409, {"code": "answer-too-large", "position": 3, "definite": True}),
        (Put("k", 1), NotLeader("n3"), 307, {"code": "not-leader", "leader": "n3", "definite": True}),
        (Put("k", 1), NotLeader(""), 503, {"code": "no-leader", "definite": True}),
        (Put("k", 1), Busy(), 503, {"code": "busy", "definite": True}),
        (Put("k", 1), Overwritten(), 503, {"code": "overwritten", "definite": True}),
        (Read("k"), Unconfirmed(), 503, {"code": "unconfirmed", "definite": True}),
        (Transfer("n2"), Transferred("n2"), 200, {"leader": "n2"}),
        (Transfer("n2"), NotTransferred("no", definite=True), 409, {"code": "not-transferred", "definite": True}),
        (Transfer("n2"), NotTransferred("no", definite=False), 409, {"code": "not-transferred", "definite": False}),
        (Transfer("n2"), NotLeader("n3"), 307, {"code": "not-leader", "leader": "n3"}),
    ],
)
def test_outcome_is_converted_to_its_response(
    payload: Query | Command | Transfer, outcome: Outcome, status: int, expected: dict[str, Any]
) -> None:
    response = answer_for(HONEST, make_asked(payload), outcome, CLIENTS)
    body = msgspec.json.decode(response.body)
    assert response.status == status
    assert {name: body[name] for name in expected} == expected
    assert ("retry-after" in dict(response.headers)) == (status == 503)


def test_a_redirect_names_the_leader_by_id_and_address() -> None:
    """With the id, a client under test can use its own address for the leader."""
    headers = dict(answer_for(HONEST, make_asked(Put("k", 1)), NotLeader("n3"), CLIENTS).headers)
    assert headers == {"location": "http://10.0.0.3:8000/kv/k", "x-raft-leader": "n3"}
    headers = dict(answer_for(HONEST, make_asked(Put("k", 1)), NotLeader("n9"), CLIENTS).headers)
    assert headers == {"x-raft-leader": "n9"}


@pytest.mark.parametrize("payload,definite", [(Put("k", 1), False), (Register(), False), (Read("k"), True)])
def test_timeout_is_definite_only_for_reads(payload: Query | Command | Transfer, *, definite: bool) -> None:
    response = HONEST.timed_out(make_asked(payload))
    body = msgspec.json.decode(response.body)
    assert (response.status, body["code"], body["definite"]) == (504, "timeout", definite)
