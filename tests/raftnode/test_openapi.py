"""Checks the OpenAPI document against a running server: every path, method and status, and each response's schema."""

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
from tests.support.raftnode.loopback_cluster import HTTP, LoopbackCluster, LoopbackNode

# Long election timeouts prevent spontaneous elections, and a short request timeout makes 504s quick.
STABLE_LIMITS = "election_min=2000000000,election_max=4000000000,check_quorum=0,request_timeout=300000000"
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


def forbid_extra_properties(schema: Any) -> Any:
    """Returns a copy of the schema in which objects must not have undocumented properties."""
    if isinstance(schema, list):
        return [forbid_extra_properties(element) for element in schema]
    if not isinstance(schema, dict):
        return schema
    result = {name: forbid_extra_properties(value) for name, value in schema.items()}
    if result.get("type") == "object" and "properties" in result:
        result["additionalProperties"] = False
    return result


@dataclass
class ValidatingClient:
    """Sends requests and validates each response against the document. `covered` collects (path, method, status)."""

    covered: set[tuple[str, str, int]] = field(default_factory=set)
    schemas: Any = field(
        default_factory=lambda: forbid_extra_properties(copy.deepcopy(DOCUMENT["components"]["schemas"]))
    )

    def request(
        self, url: str, route: Route, query: str = "", body: Any = None, key: str = "k", session: str = ""
    ) -> Any:
        content = None
        if body is not None:
            content = msgspec.json.encode(body)
        headers = {}
        if session:
            headers["idempotency-key"] = session
        path = route.path.replace("{key}", key)
        response = HTTP.request(route.method, url + path + query, content=content, headers=headers)
        self.validate_response(route, response)
        return response

    def validate_response(self, route: Route, response: httpx.Response) -> None:
        spec = OPERATIONS[route.method, route.path]["responses"].get(str(response.status_code))
        assert spec is not None, (
            f"{route.method} {route.path} is not said to answer {response.status_code}: {response.text}"
        )
        ((media, content),) = spec["content"].items()
        assert response.headers["content-type"] == media
        if media == "application/json":
            schema = {**content["schema"], "components": {"schemas": self.schemas}}
            Draft202012Validator(schema).validate(response.json())
        for name, header in spec.get("headers", {}).items():
            value = response.headers.get(name)
            assert value is not None or not header.get("required")
            if value is not None:
                Draft202012Validator(header["schema"]).validate(value)
        self.covered.add((route.path, route.method, response.status_code))


def get_documented_responses() -> set[tuple[str, str, int]]:
    responses = set()
    for (method, path), operation in OPERATIONS.items():
        responses.update((path, method, int(status)) for status in operation["responses"])
    return responses


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LoopbackCluster]:
    cluster = LoopbackCluster(tmp_path / "steady", 3, STABLE_LIMITS)
    with contextlib.closing(cluster):
        with monkeypatch.context() as patch:
            patch.setenv(ENVIRONMENT_VARIABLE, "1")
            cluster.start()
        yield cluster


@pytest.fixture
def isolated_node(tmp_path: Path) -> Iterator[LoopbackNode]:
    """Yields the only running node of a three-node cluster."""
    cluster = LoopbackCluster(tmp_path / "lonely", 3)
    with contextlib.closing(cluster):
        yield cluster["n1"].start()


def test_server_produces_exactly_the_documented_responses(
    cluster: LoopbackCluster, isolated_node: LoopbackNode
) -> None:
    client = ValidatingClient()
    leader = cluster.leader()
    follower = cluster.followers()[0]
    cluster.request("PUT", "/kv/text", {"value": "no list"})
    cluster.request("PUT", "/kv/of-get", {"value": 1})
    bodies = {**BODIES, "transfer": {"target": leader.name}}
    for route in ROUTES:
        body = bodies.get(route.name)
        response = client.request(leader.url, route, body=body, key=f"of-{route.name}")
        assert response.status_code in {200, 202}, response.text
        client.request(leader.url, route, "?nonsense=1", body=body)
        if 307 in route.responses:
            client.request(follower.url, route, "?trace=true", body=body)
        if {503, 403} & set(route.responses):
            client.request(isolated_node.url, route, body=body)
        if 413 in route.responses:
            client.request(leader.url, route, body="x" * BODY_LIMIT)
        if 409 in route.responses:
            client.request(leader.url, route, body=body, session="s999999:1")
        if 404 in route.responses:
            client.request(leader.url, route, key="absent")
        if not route.is_local:
            client.request(leader.url, route, "?trace=true", body=body, key=f"of-{route.name}")
    for arguments in make_edge_case_requests():
        client.request(leader.url, *arguments)
    for node in cluster.followers():
        node.signal(signal.SIGSTOP)
    bodies |= {"transfer": {"target": follower.name}, "change": {"learners": [{"id": "n5"}]}}
    # The transfer goes last, because membership changes are rejected while it is in progress.
    for route in sorted(ROUTES, key=lambda route: route.name == "transfer"):
        if 504 in route.responses:
            client.request(leader.url, route, body=bodies.get(route.name))
    assert client.covered == get_documented_responses()


def make_edge_case_requests() -> list[tuple[Any, ...]]:
    """Returns requests whose errors have extra fields, such as a cas mismatch, and requests with unusual parameters."""
    by_name = {route.name: route for route in ROUTES}
    failing_txn = {"then": [{"op": "append", "key": "text", "element": 1}]}
    return [
        (by_name["cas"], "", {"expect": [1], "value": 2}, "text"),
        (by_name["append"], "", {"element": 1}, "text"),
        (by_name["txn"], "", failing_txn),
        (by_name["transfer"], "", {"target": "n9"}),
        (by_name["change"], "", {"remove": ["n9"]}),
        (by_name["log"], "?from=1&limit=1000"),
        (by_name["log"], f"?from={2**63 - 1}"),
        (by_name["scan"], "?prefix=te&after=t&limit=1&consistency=stale&trace=true"),
    ]


@pytest.mark.thorough
def test_document_is_valid_openapi() -> None:
    validate(DOCUMENT)


def test_document_is_served(isolated_node: LoopbackNode) -> None:
    assert HTTP.get(isolated_node.url + "/openapi.json").content == render_openapi_document()


@pytest.mark.parametrize("path", sorted(DOCUMENT["paths"]))
def test_undocumented_methods_get_405_with_the_documented_ones_in_allow(path: str) -> None:
    """RFC 9110, 15.5.6: Allow lists the methods that the resource supports."""
    described = {method.upper() for method in DOCUMENT["paths"][path]}
    if "GET" in described:
        described.add("HEAD")
    for method in {"GET", "PUT", "POST", "DELETE", "PATCH", "HEAD", "OPTIONS"} - described:
        response = read_call(Call(method, path.replace("{key}", "k").encode()))
        assert isinstance(response, HttpAnswer)
        assert response.status == 405
        assert set(dict(response.headers)["allow"].split(", ")) == described


@pytest.mark.parametrize("route", [route for route in ROUTES if route.body is not None], ids=lambda route: route.name)
def test_request_schema_and_server_accept_the_same_bodies(route: Route) -> None:
    """Limits that a schema cannot express, such as key bytes and nesting depth, are stated in the description."""
    schema = {
        **OPERATIONS[route.method, route.path]["requestBody"]["content"]["application/json"]["schema"],
        "components": DOCUMENT["components"],
    }
    valid_body = BODIES[route.name]
    invalid_bodies: list[Any] = [[], "x", {**valid_body, "more": 1}, {}]
    if route.name == "txn":
        invalid_bodies[-1] = {"then": [{"op": "cas", "key": "a", "expect": 1, "value": 2}]}
    if route.name == "transfer":
        invalid_bodies[-1] = {"target": 1}
    if route.name == "change":
        invalid_bodies[-1] = {"voters": [{"id": ""}]}
    for body, expected in [(valid_body, True), *((invalid_body, False) for invalid_body in invalid_bodies)]:
        call = Call(route.method, route.path.replace("{key}", "k").encode(), msgspec.json.encode(body))
        assert isinstance(read_call(call), Asked | LocalRequest) is expected
        assert Draft202012Validator(schema).is_valid(body) is expected


def test_document_states_the_limits() -> None:
    text = DOCUMENT["info"]["description"]
    assert all(str(limit) in text for limit in (KEY_LIMIT, BODY_LIMIT, DEPTH_LIMIT))
    (limit,) = [parameter for parameter in OPERATIONS["GET", "/kv"]["parameters"] if parameter["name"] == "limit"]
    assert limit["schema"]["maximum"] == MAX_PAGE_ITEMS
