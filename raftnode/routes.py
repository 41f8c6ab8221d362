"""The routing table of the HTTP API: every path and method, with its parameters, its body and its possible responses.

The server dispatches requests by this table, and `openapi.py` generates the OpenAPI document from it. A test triggers
every path, method and status on a running server, and validates each response against its schema.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Literal, TypeAlias

import msgspec

from .bodies import (
    KEY_LIMIT,
    MAX_PAGE_ITEMS,
    PAGE_ITEMS,
    AppendBody,
    Appended,
    BatchBody,
    BatchDone,
    CasBody,
    ChangeBody,
    Deleted,
    Found,
    Health,
    Leads,
    LogPage,
    Members,
    Opened,
    Page,
    PointBody,
    Points,
    PutBody,
    Readiness,
    SnapshotBegun,
    Status,
    TransferBody,
    TxnBody,
    TxnDone,
    Written,
)

HTTP_VERSION = 1
"""The version of this node's HTTP API, not of the HTTP protocol. Adding to the API does not change the version."""


ResponseSpec: TypeAlias = type[msgspec.Struct] | tuple[str, ...] | None
"""Describes a response: the type of its body, its possible error codes, or None for a body without a schema."""


@dataclass(frozen=True, slots=True)
class Parameter:
    """A query parameter."""

    name: str
    type: Any
    description: str


@dataclass(frozen=True, slots=True)
class Route:
    """An endpoint of the HTTP API: a method and a path. `responses` describes the body for each HTTP status."""

    name: str  # the name of the route in metrics
    method: str
    path: str
    description: str
    responses: Mapping[int, ResponseSpec]
    query: tuple[Parameter, ...] = ()
    body: type[msgspec.Struct] | None = None
    accepts_idempotency_key: bool = False
    is_local: bool = False  # the node responds from its own state, without consensus
    media_type: str = "application/json"


METRICS_MEDIA_TYPE = "text/plain; version=0.0.4; charset=utf-8"

TRACE = Parameter("trace", bool, "true: the answer lists the stages of the request, with their times")
CONSISTENCY = Parameter(
    "consistency",
    Literal["linearizable", "stale"],
    "stale: this node answers from its own state, which may be old",
)
SINCE = Parameter(
    "since",
    Annotated[int, msgspec.Meta(ge=1)],
    "with stale: waits until this node has applied the log up to the `index` of an earlier answer, "
    "so that reads never go back",
)
LIMIT = Parameter("limit", Annotated[int, msgspec.Meta(ge=1, le=MAX_PAGE_ITEMS)], f"default: {PAGE_ITEMS}")
AFTER = Parameter("after", Annotated[str, msgspec.Meta(max_length=KEY_LIMIT)], "only keys after this one")
PREFIX = Parameter("prefix", Annotated[str, msgspec.Meta(max_length=KEY_LIMIT)], "only keys that begin with this")
FROM = Parameter(
    "from", Annotated[int, msgspec.Meta(ge=1)], "the first index; default: the page shows the end of the log"
)

KEY_PATH = "/kv/{key}"
_REDIRECT = ("not-leader",)
_UNAVAILABLE = ("no-leader", "busy", "overwritten")
_SESSION_ERRORS = ("unknown-session", "sequence-passed", "sequence-reused")
_BAD_KEY = ("bad-key", "bad-query")
_BAD_BODY = ("bad-json", "bad-request")
_TIMEOUT = ("timeout",)


def _make_read_route(
    name: str, path: str, description: str, success_type: type[msgspec.Struct], *query: Parameter
) -> Route:
    responses: dict[int, ResponseSpec] = {200: success_type, 400: _BAD_KEY}
    if path == KEY_PATH:
        responses[404] = ("key-not-found",)
    responses |= {503: ("no-leader", "unconfirmed"), 504: _TIMEOUT}
    return Route(name, "GET", path, description, responses, (*query, CONSISTENCY, TRACE))


def _make_write_route(
    name: str,
    method: str,
    path: str,
    description: str,
    success_type: type[msgspec.Struct],
    *conflict_codes: str,
    body: type[msgspec.Struct] | None = None,
) -> Route:
    bad_request_codes: tuple[str, ...] = _BAD_KEY
    if body is not None:
        bad_request_codes += (*_BAD_BODY, "bad-value")
    bad_request_codes += ("bad-idempotency-key",)
    responses: dict[int, ResponseSpec] = {
        200: success_type,
        307: _REDIRECT,
        400: bad_request_codes,
        409: (*conflict_codes, *_SESSION_ERRORS),
    }
    if body is not None:
        responses[413] = ("too-large",)
    responses |= {503: _UNAVAILABLE, 504: _TIMEOUT}
    return Route(name, method, path, description, responses, (TRACE,), body, accepts_idempotency_key=True)


def _make_local_route(
    name: str, description: str, response: ResponseSpec, *query: Parameter, media_type: str = "application/json"
) -> Route:
    return Route(
        name,
        "GET",
        f"/{name}",
        description,
        {200: response, 400: ("bad-query",)},
        query,
        is_local=True,
        media_type=media_type,
    )


_SESSION_RESPONSES: Mapping[int, ResponseSpec] = {
    200: Opened,
    307: _REDIRECT,
    400: ("bad-query",),
    503: _UNAVAILABLE,
    504: _TIMEOUT,
}
_READY_RESPONSES: Mapping[int, ResponseSpec] = {200: Readiness, 400: ("bad-query",), 503: Readiness}

_TRANSFER_RESPONSES: Mapping[int, ResponseSpec] = {
    200: Leads,
    307: _REDIRECT,
    400: ("bad-query", *_BAD_BODY),
    409: ("not-transferred",),
    413: ("too-large",),
    503: ("no-leader",),
    504: _TIMEOUT,
}

_CHANGE_RESPONSES: Mapping[int, ResponseSpec] = {
    200: Written,
    307: _REDIRECT,
    400: ("bad-query", *_BAD_BODY, "no-voters", "named-twice"),
    404: ("unknown-member",),
    409: ("change-under-way", "nothing-changes"),
    413: ("too-large",),
    503: ("no-leader", "term-not-committed", "transfer-under-way", "leader-changed"),
    504: ("timeout", "not-caught-up"),
}

_LIST_POINTS_RESPONSES: Mapping[int, ResponseSpec] = {200: Points, 400: ("bad-query",), 403: ("no-points",)}
_ARM_POINT_RESPONSES = {**_LIST_POINTS_RESPONSES, 400: ("bad-query", *_BAD_BODY), 413: ("too-large",)}
_SNAPSHOT_RESPONSES: Mapping[int, ResponseSpec] = {202: SnapshotBegun, 400: ("bad-query",)}

ROUTES = (
    _make_read_route("get", KEY_PATH, "Reads the value of a key", Found, SINCE),
    _make_write_route("put", "PUT", KEY_PATH, "Writes a value", Written, body=PutBody),
    _make_write_route("delete", "DELETE", KEY_PATH, "Removes a key", Deleted),
    _make_write_route("cas", "POST", f"{KEY_PATH}/cas", "Compares and sets", Written, "cas-mismatch", body=CasBody),
    _make_write_route(
        "append", "POST", f"{KEY_PATH}/append", "Appends to a list", Appended, "wrong-type", body=AppendBody
    ),
    _make_read_route("scan", "/kv", "Reads a page of keys and their values, in order", Page, PREFIX, AFTER, LIMIT),
    _make_write_route(
        "txn",
        "POST",
        "/txn",
        "Checks conditions, and does all operations of one branch or none",
        TxnDone,
        "wrong-type",
        "answer-too-large",
        body=TxnBody,
    ),
    _make_write_route(
        "batch", "POST", "/batch", "Operations one after the other", BatchDone, "answer-too-large", body=BatchBody
    ),
    Route(
        "session", "POST", "/sessions", "Opens a session for writes that may be repeated", _SESSION_RESPONSES, (TRACE,)
    ),
    Route(
        "transfer",
        "POST",
        "/leader/transfer",
        "Transfers the leadership to another node",
        _TRANSFER_RESPONSES,
        query=(TRACE,),
        body=TransferBody,
    ),
    _make_local_route("members", "The members of the cluster, as this node knows them", Members),
    Route(
        "change",
        "POST",
        "/members",
        "Changes the members; answers once the change is complete",
        _CHANGE_RESPONSES,
        query=(TRACE,),
        body=ChangeBody,
    ),
    _make_local_route("status", "The node's role, term, log and problems", Status),
    Route("snapshot", "POST", "/snapshot", "Takes a snapshot now", _SNAPSHOT_RESPONSES, is_local=True),
    Route(
        "points",
        "GET",
        "/points",
        "The fault points that are set, and those that were reached",
        _LIST_POINTS_RESPONSES,
        is_local=True,
    ),
    Route(
        "point",
        "POST",
        "/points",
        "Makes a node under test crash, stall or fail at a fault point",
        _ARM_POINT_RESPONSES,
        body=PointBody,
        is_local=True,
    ),
    _make_local_route("health", "Whether the node runs", Health),
    Route("ready", "GET", "/ready", "Whether the node can serve clients", _READY_RESPONSES, is_local=True),
    _make_local_route("log", "A part of the node's log", LogPage, FROM, LIMIT),
    _make_local_route("metrics", "Metrics, in Prometheus' text format", None, media_type=METRICS_MEDIA_TYPE),
    _make_local_route("openapi.json", "This description", None),
)
"""All routes, in their order in the OpenAPI document."""
