"""Requests that nobody means: whatever comes is answered or understood, and what is understood can be kept by every node."""

from __future__ import annotations

import json
from typing import Any

import msgspec
from hypothesis import example, given, settings
from hypothesis import strategies as some

from splitbrain.raftnode import wire
from splitbrain.raftnode.answers import HONEST, Asked, HttpAnswer, answer_for
from splitbrain.raftnode.bodies import KEY_LIMIT, Refusal
from splitbrain.raftnode.http_api import Call, LocalRequest, read_call
from splitbrain.raftnode.machine import KEY_VALUE, State, apply, execute_query
from splitbrain.raftnode.messages import AppendEntries, Change, Entry, Read, Scan, Transfer
from splitbrain.raftnode.routes import ROUTES

VALUES: Any = some.recursive(
    some.none()
    | some.booleans()
    | some.integers(-(2**70), 2**70)
    | some.floats(allow_nan=False)
    | some.text(max_size=3),
    lambda inner: some.lists(inner, max_size=3) | some.dictionaries(some.text(max_size=3), inner, max_size=3),
    max_leaves=6,
)
KEYS = some.text(max_size=3) | some.just("k" * (KEY_LIMIT + 1))
OPERATIONS = some.fixed_dictionaries(
    {"op": some.sampled_from(["get", "put", "delete", "append", "cas", "other"])},
    optional={"key": KEYS, "value": VALUES, "element": VALUES, "expect": VALUES},
)
CONDITIONS = some.fixed_dictionaries(
    {"key": KEYS, "op": some.sampled_from(["=", "!=", "<", ">=", "exists", "absent", "=="])}, optional={"value": VALUES}
)
BODIES = some.one_of(
    VALUES,
    some.fixed_dictionaries({"value": VALUES}, optional={"expect": VALUES}),
    some.fixed_dictionaries({"element": VALUES}),
    some.fixed_dictionaries({"operations": some.lists(OPERATIONS, max_size=4)}),
    some.fixed_dictionaries(
        {},
        optional={
            "compare": some.lists(CONDITIONS, max_size=3),
            "then": some.lists(OPERATIONS, max_size=3),
            "else": some.lists(OPERATIONS, max_size=3),
        },
    ),
)
PATHS = some.sampled_from(
    [route.path.replace("{key}", key) for route in ROUTES for key in ("k", "%41", "a%2Fb", "%", "")]
)
QUERIES = some.sampled_from(
    ["", "?", "?trace=true", "?prefix=a&limit=2", "?from=1", "?consistency=stale", "?=", "?a&b", "?%ff=1"]
)
METHODS = some.sampled_from(["GET", "PUT", "POST", "DELETE", "HEAD", "BREW"])


def check(call: Call) -> None:
    result = read_call(call)
    if isinstance(result, HttpAnswer):
        refused = msgspec.json.decode(result.body, type=Refusal)
        assert 400 <= result.status < 500
        assert refused.definite
        assert refused.message
    elif isinstance(result, Asked):
        serve(result)
    else:
        assert isinstance(result, LocalRequest)


def serve(asked: Asked) -> None:
    """It is applied, survives the wire and the disk as it is, and has an answer."""
    if isinstance(asked.ask, Transfer | Change):
        return  # what a leader does, and no entry of the log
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
    answer = answer_for(HONEST, asked, outcome, {})
    assert answer.status in {200, 404, 409}
    msgspec.json.decode(answer.body)


@settings(max_examples=300, deadline=None)
@given(METHODS, PATHS, QUERIES, BODIES)
@example("PUT", "/kv/k", "", {"value": "\ud800"})
@example("POST", "/batch", "", {"operations": [{"op": "put", "key": "\udfff", "value": 1}]})
@example("GET", "/kv", "?prefix=%ED%A0%80", None)
def test_whatever_is_asked_in_json_is_refused_or_can_be_served(method: str, path: str, query: str, body: Any) -> None:
    """Hypothesis draws the requests."""
    content = json_of(body)
    check(Call(method, (path + query).encode(), content))


def json_of(body: Any) -> bytes:
    """JSON as others write it: with escapes, so that halves of surrogate pairs can be written, too."""
    return json.dumps(body).encode()


@settings(max_examples=300, deadline=None)
@given(METHODS, some.binary(max_size=40), some.binary(max_size=40), some.none() | some.binary(max_size=10))
def test_whatever_bytes_come_are_refused_or_can_be_served(
    method: str, path: bytes, body: bytes, key: bytes | None
) -> None:
    for target in (path, b"/kv/" + path, b"/kv?" + path, b"/log?from=" + path):
        check(Call(method, target, body, key))
