"""The description of the API against a running server: every path, method and status of it, every answer by its schema."""

from __future__ import annotations

import contextlib
import copy
import signal
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
from jsonschema import Draft202012Validator
from openapi_spec_validator import validate

from splitbrain.raftnode.answers import Asked, HttpAnswer
from splitbrain.raftnode.bodies import BODY_LIMIT, DEPTH_LIMIT, KEY_LIMIT, MAX_PAGE_ITEMS
from splitbrain.raftnode.failpoints import ENVIRONMENT_VARIABLE
from splitbrain.raftnode.http_api import Call, LocalRequest, read_call
from splitbrain.raftnode.openapi import render_openapi_document
from splitbrain.raftnode.routes import ROUTES, Route
from tests.raftnode import nodes as real

# Elections do not come by themselves; where nobody answers, a node says so soon.
PATIENT = "election_min=2000000000,election_max=4000000000,check_quorum=0,request_timeout=300000000"
DOCUMENT: dict[str, Any] = msgspec.json.decode(render_openapi_document())
OPERATIONS = {
    (method.upper(), path): operation
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
}
BODIES: dict[str, Any] = {
    "point": {"point": "in-snapshot", "act": "stall", "nth": 1000},
    "transfer": {"target": "n2"},
    "change": {"learners": [{"id": "n4"}]},
    "put": {"value": {"any": [1, 2.5, None, True, "text"]}},
    "cas": {"expect": None, "value": 1},
    "append": {"element": 1},
    "txn": {
        "compare": [{"key": "t", "op": "absent"}, {"key": "t", "op": "<", "value": 3}],
        "then": [{"op": "put", "key": "t", "value": 1}],
        "else": [{"op": op, "key": "t2"} for op in ("get", "delete")] + [{"op": "append", "key": "t3", "element": 1}],
    },
    "batch": {
        "operations": [
            *({"op": op, "key": "b"} for op in ("get", "delete")),
            {"op": "append", "key": "b", "element": 1},
            {"op": "put", "key": "b2", "value": 1},
            {"op": "cas", "key": "b2", "expect": 0, "value": 1},
            {"op": "append", "key": "b2", "element": 1},
        ]
    },
}


def closed(schema: Any) -> Any:
    """The same schema, but an object may have no field that is not described."""
    if isinstance(schema, list):
        return [closed(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    made = {name: closed(value) for name, value in schema.items()}
    if made.get("type") == "object" and "properties" in made:
        made["additionalProperties"] = False
    return made


@dataclass
class Exchanges:
    """Requests of the API, each answer of which must be what the description says; `seen`: path, method and status."""

    seen: set[tuple[str, str, int]] = field(default_factory=set)
    schemas: Any = field(default_factory=lambda: closed(copy.deepcopy(DOCUMENT["components"]["schemas"])))

    def ask(self, url: str, route: Route, query: str = "", body: Any = None, key: str = "k", session: str = "") -> Any:
        content = msgspec.json.encode(body) if body is not None else None
        headers = {"idempotency-key": session} if session else {}
        path = route.path.replace("{key}", key)
        answer = real.HTTP.request(route.method, url + path + query, content=content, headers=headers)
        self.check(route, answer)
        return answer

    def check(self, route: Route, answer: httpx.Response) -> None:
        said = OPERATIONS[route.method, route.path]["responses"].get(str(answer.status_code))
        assert said is not None, (
            f"{route.method} {route.path} is not said to answer {answer.status_code}: {answer.text}"
        )
        ((media, content),) = said["content"].items()
        assert answer.headers["content-type"] == media
        if media == "application/json":
            schema = {**content["schema"], "components": {"schemas": self.schemas}}
            Draft202012Validator(schema).validate(answer.json())
        for name, header in said.get("headers", {}).items():
            value = answer.headers.get(name)
            assert value is not None or not header.get("required")
            if value is not None:
                Draft202012Validator(header["schema"]).validate(value)
        self.seen.add((route.path, route.method, answer.status_code))


def documented() -> set[tuple[str, str, int]]:
    return {(path, method, int(status)) for (method, path), each in OPERATIONS.items() for status in each["responses"]}


@pytest.fixture
def steady(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[real.Nodes]:
    cluster = real.Nodes(tmp_path / "steady", 3, PATIENT)
    with contextlib.closing(cluster):
        with monkeypatch.context() as under_test:
            under_test.setenv(ENVIRONMENT_VARIABLE, "1")
            cluster.start()
        yield cluster


@pytest.fixture
def lonely(tmp_path: Path) -> Iterator[real.Node]:
    """One of three, without the others."""
    cluster = real.Nodes(tmp_path / "lonely", 3)
    with contextlib.closing(cluster):
        yield cluster["n1"].start()


def test_every_path_method_and_status_is_what_the_server_does(steady: real.Nodes, lonely: real.Node) -> None:
    """The OpenAPI description is checked against the server."""
    exchanges = Exchanges()
    leader, (follower, *_) = steady.leader(), steady.followers()
    steady.request("PUT", "/kv/text", {"value": "no list"})
    steady.request("PUT", "/kv/of-get", {"value": 1})
    bodies = {**BODIES, "transfer": {"target": leader.name}}
    for route in ROUTES:
        body = bodies.get(route.name)
        done = exchanges.ask(leader.url, route, body=body, key=f"of-{route.name}")
        assert done.status_code in {200, 202}, done.text
        exchanges.ask(leader.url, route, "?nonsense=1", body=body)
        if 307 in route.responses:
            exchanges.ask(follower.url, route, "?trace=true", body=body)
        if {503, 403} & set(route.responses):
            exchanges.ask(lonely.url, route, body=body)
        if 413 in route.responses:
            exchanges.ask(leader.url, route, body="x" * BODY_LIMIT)
        if 409 in route.responses:
            exchanges.ask(leader.url, route, body=body, session="s999999:1")
        if 404 in route.responses:
            exchanges.ask(leader.url, route, key="absent")
        if not route.is_local:
            exchanges.ask(leader.url, route, "?trace=true", body=body, key=f"of-{route.name}")
    for each in exchanges_in_vain():
        exchanges.ask(leader.url, *each)
    for node in steady.followers():
        node.signal(signal.SIGSTOP)
    bodies |= {"transfer": {"target": follower.name}, "change": {"learners": [{"id": "n5"}]}}
    # The transfer last: while it is tried, there are no changes.
    for route in sorted(ROUTES, key=lambda each: each.name == "transfer"):
        if 504 in route.responses:
            exchanges.ask(leader.url, route, body=bodies.get(route.name))
    assert exchanges.seen == documented()


def exchanges_in_vain() -> list[tuple[Any, ...]]:
    """Refusals with fields of their own: a cas that met another value, an append to no list, alone and in a transaction."""
    by_name = {route.name: route for route in ROUTES}
    vain = {"then": [{"op": "append", "key": "text", "element": 1}]}
    return [
        (by_name["cas"], "", {"expect": [1], "value": 2}, "text"),
        (by_name["append"], "", {"element": 1}, "text"),
        (by_name["txn"], "", vain),
        (by_name["transfer"], "", {"target": "n9"}),
        (by_name["change"], "", {"remove": ["n9"]}),
        (by_name["log"], "?from=1&limit=1000"),
        (by_name["log"], f"?from={2**63 - 1}"),
        (by_name["scan"], "?prefix=te&after=t&limit=1&consistency=stale&trace=true"),
    ]


def test_the_description_is_one_of_openapi() -> None:
    validate(DOCUMENT)


def test_the_description_is_served(lonely: real.Node) -> None:
    assert real.HTTP.get(lonely.url + "/openapi.json").content == render_openapi_document()


@pytest.mark.parametrize("path", sorted(DOCUMENT["paths"]))
def test_methods_that_are_not_described_are_refused_and_those_that_are_are_named(path: str) -> None:
    """RFC 9110, 15.5.6: Allow lists the methods that the resource supports."""
    described = {method.upper() for method in DOCUMENT["paths"][path]}
    described |= {"HEAD"} if "GET" in described else set()
    for method in {"GET", "PUT", "POST", "DELETE", "PATCH", "HEAD", "OPTIONS"} - described:
        answer = read_call(Call(method, path.replace("{key}", "k").encode()))
        assert isinstance(answer, HttpAnswer)
        assert answer.status == 405
        assert set(dict(answer.headers)["allow"].split(", ")) == described


@pytest.mark.parametrize("route", [route for route in ROUTES if route.body is not None], ids=lambda route: route.name)
def test_the_schema_of_a_body_takes_what_the_server_takes(route: Route) -> None:
    """And refuses what is not described; what no schema can say (bytes of a key, depth of a value) stands in the text."""
    schema = {
        **OPERATIONS[route.method, route.path]["requestBody"]["content"]["application/json"]["schema"],
        "components": DOCUMENT["components"],
    }
    good = BODIES[route.name]
    wrong: list[Any] = [[], "x", {**good, "more": 1}, {}]
    if route.name == "txn":
        wrong[-1] = {"then": [{"op": "cas", "key": "a", "expect": 1, "value": 2}]}
    if route.name == "transfer":
        wrong[-1] = {"target": 1}
    if route.name == "change":
        wrong[-1] = {"voters": [{"id": ""}]}
    for body, expected in [(good, True), *((each, False) for each in wrong)]:
        call = Call(route.method, route.path.replace("{key}", "k").encode(), msgspec.json.encode(body))
        assert isinstance(read_call(call), Asked | LocalRequest) is expected
        assert Draft202012Validator(schema).is_valid(body) is expected


def test_the_text_names_the_limits() -> None:
    text = DOCUMENT["info"]["description"]
    assert all(str(limit) in text for limit in (KEY_LIMIT, BODY_LIMIT, DEPTH_LIMIT))
    (limit,) = [each for each in OPERATIONS["GET", "/kv"]["parameters"] if each["name"] == "limit"]
    assert limit["schema"]["maximum"] == MAX_PAGE_ITEMS
