"""Fuzzes the HTTP API: every request is either rejected, or can be replicated and applied by every node."""

from __future__ import annotations

import json
from typing import Any

import msgspec
from hypothesis import example, given, settings
from hypothesis import strategies as st

from splitbrain.raftnode import wire
from splitbrain.raftnode.answers import HONEST, Asked, HttpAnswer, answer_for
from splitbrain.raftnode.bodies import KEY_LIMIT, Refusal
from splitbrain.raftnode.http_api import Call, LocalRequest, read_call
from splitbrain.raftnode.machine import KEY_VALUE, State, apply, execute_query
from splitbrain.raftnode.messages import AppendEntries, Change, Entry, Read, Scan, Transfer
from splitbrain.raftnode.routes import ROUTES
from tests.support.sampling import scaled_count

VALUES: Any = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**70), 2**70) | st.floats(allow_nan=False) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=6,
)
KEYS = st.text(max_size=3) | st.just("k" * (KEY_LIMIT + 1))
OPERATIONS = st.fixed_dictionaries(
    {"op": st.sampled_from(["get", "put", "delete", "append", "cas", "other"])},
    optional={"key": KEYS, "value": VALUES, "element": VALUES, "expect": VALUES},
)
CONDITIONS = st.fixed_dictionaries(
    {"key": KEYS, "op": st.sampled_from(["=", "!=", "<", ">=", "exists", "absent", "=="])}, optional={"value": VALUES}
)
BODIES = st.one_of(
    VALUES,
    st.fixed_dictionaries({"value": VALUES}, optional={"expect": VALUES}),
    st.fixed_dictionaries({"element": VALUES}),
    st.fixed_dictionaries({"operations": st.lists(OPERATIONS, max_size=4)}),
    st.fixed_dictionaries(
        {},
        optional={
            "compare": st.lists(CONDITIONS, max_size=3),
            "then": st.lists(OPERATIONS, max_size=3),
            "else": st.lists(OPERATIONS, max_size=3),
        },
    ),
)
PATHS = st.sampled_from(
    [route.path.replace("{key}", key) for route in ROUTES for key in ("k", "%41", "a%2Fb", "%", "")]
)
QUERIES = st.sampled_from(
    ["", "?", "?trace=true", "?prefix=a&limit=2", "?from=1", "?consistency=stale", "?=", "?a&b", "?%ff=1"]
)
METHODS = st.sampled_from(["GET", "PUT", "POST", "DELETE", "HEAD", "BREW"])


def assert_rejected_or_served(call: Call) -> None:
    result = read_call(call)
    if isinstance(result, HttpAnswer):
        error = msgspec.json.decode(result.body, type=Refusal)
        assert 400 <= result.status < 500
        assert error.definite
        assert error.message
    elif isinstance(result, Asked):
        assert_servable(result)
    else:
        assert isinstance(result, LocalRequest)


def assert_servable(asked: Asked) -> None:
    """Checks that the request survives encoding, is applied deterministically, and gets a valid response."""
    if isinstance(asked.ask, Transfer | Change):
        return  # the leader handles these itself, so they do not reach the state machine
    state = State()
    if isinstance(asked.ask, Read | Scan):
        outcome = execute_query(state.data, asked.ask, 1)
    else:
        entry = Entry(1, asked.ask)
        message = AppendEntries(1, "n1", 0, 0, (entry,), 0, 1)
        (payload,) = wire.FrameReader().feed(wire.encode(message))
        assert wire.decode_message(payload, "n1") == message
        outcome = apply(KEY_VALUE, state, entry, 1, 9)
        assert apply(KEY_VALUE, State(), entry, 1, 9) == outcome
    response = answer_for(HONEST, asked, outcome, {})
    assert response.status in {200, 404, 409}
    msgspec.json.decode(response.body)


@settings(max_examples=scaled_count(300), deadline=None)
@given(METHODS, PATHS, QUERIES, BODIES)
@example("PUT", "/kv/k", "", {"value": "\ud800"})
@example("POST", "/batch", "", {"operations": [{"op": "put", "key": "\udfff", "value": 1}]})
@example("GET", "/kv", "?prefix=%ED%A0%80", None)
def test_arbitrary_json_request_is_rejected_or_served(method: str, path: str, query: str, body: Any) -> None:
    content = encode_json(body)
    assert_rejected_or_served(Call(method, (path + query).encode(), content))


def encode_json(body: Any) -> bytes:
    """Encodes with the standard library, whose escapes can also represent lone surrogates."""
    return json.dumps(body).encode()


@settings(max_examples=scaled_count(300), deadline=None)
@given(METHODS, st.binary(max_size=40), st.binary(max_size=40), st.none() | st.binary(max_size=10))
def test_arbitrary_bytes_are_rejected_or_served(method: str, path: bytes, body: bytes, key: bytes | None) -> None:
    for target in (path, b"/kv/" + path, b"/kv?" + path, b"/log?from=" + path):
        assert_rejected_or_served(Call(method, target, body, key))
