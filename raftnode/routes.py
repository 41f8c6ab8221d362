"""Every path and method of the HTTP API as data: what it takes and what it may answer. No behaviour lives here.

The server dispatches by this table, and `openapi.py` generates the description from it. A test requests every path, method and status
of a running server and compares each answer with its schema.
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
"""Of the paths, bodies and meanings together; what is only added leaves it as it is."""


Told: TypeAlias = type[msgspec.Struct] | tuple[str, ...] | None
"""What an answer is: a body of this type, an error with one of these codes, or what the route's `media` says."""


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter of a query."""

    name: str
    type: Any
    says: str


@dataclass(frozen=True, slots=True)
class Route:
    """One method of one path. `answers` is by status."""

    name: str  # for the metrics
    method: str
    path: str
    says: str
    responses: Mapping[int, Told]
    query: tuple[Parameter, ...] = ()
    body: type[msgspec.Struct] | None = None
    identified: bool = False  # may carry an Idempotency-Key
    is_local: bool = False  # the node answers from what it is, and asks nobody
    media: str = "application/json"


METRICS_MEDIA = "text/plain; version=0.0.4; charset=utf-8"

TRACE = Parameter("trace", bool, "true: the answer lists the stages of the request, with their times")
CONSISTENCY = Parameter(
    "consistency",
    Literal["linearizable", "stale"],
    "stale: this node answers from its own state, which may be old",
)
SINCE = Parameter(
    "since",
    Annotated[int, msgspec.Meta(ge=1)],
    "with stale: waits until this node has applied the log up to the `index` of an earlier answer, so that reads never go back",
)
LIMIT = Parameter("limit", Annotated[int, msgspec.Meta(ge=1, le=MAX_PAGE_ITEMS)], f"default: {PAGE_ITEMS}")
AFTER = Parameter("after", Annotated[str, msgspec.Meta(max_length=KEY_LIMIT)], "only keys after this one")
PREFIX = Parameter("prefix", Annotated[str, msgspec.Meta(max_length=KEY_LIMIT)], "only keys that begin with this")
FROM = Parameter(
    "from", Annotated[int, msgspec.Meta(ge=1)], "the first index; default: the page shows the end of the log"
)

KEY_PATH = "/kv/{key}"
_REDIRECT = ("not-leader",)
_WAITING = ("no-leader", "busy", "overwritten")
_SESSIONS = ("unknown-session", "sequence-passed", "sequence-reused")
_BAD_KEY = ("bad-key", "bad-query")
_BAD_BODY = ("bad-json", "bad-request", "bad-value")
_TIMEOUT = ("timeout",)


def _read(name: str, path: str, says: str, done: type[msgspec.Struct], *query: Parameter) -> Route:
    answers: dict[int, Told] = {200: done, 400: _BAD_KEY}
    if path == KEY_PATH:
        answers[404] = ("key-not-found",)
    answers |= {503: ("no-leader", "unconfirmed"), 504: _TIMEOUT}
    return Route(name, "GET", path, says, answers, (*query, CONSISTENCY, TRACE))


def _write(
    name: str,
    method: str,
    path: str,
    says: str,
    done: type[msgspec.Struct],
    *refused: str,
    body: type[msgspec.Struct] | None = None,
) -> Route:
    bad = (*_BAD_KEY, *(_BAD_BODY if body else ()), "bad-idempotency-key")
    answers: dict[int, Told] = {200: done, 307: _REDIRECT, 400: bad, 409: (*refused, *_SESSIONS)}
    if body is not None:
        answers[413] = ("too-large",)
    answers |= {503: _WAITING, 504: _TIMEOUT}
    return Route(name, method, path, says, answers, (TRACE,), body, identified=True)


def _page(name: str, says: str, told: Told, *query: Parameter, media: str = "application/json") -> Route:
    return Route(name, "GET", f"/{name}", says, {200: told, 400: ("bad-query",)}, query, is_local=True, media=media)


_OPENED: Mapping[int, Told] = {200: Opened, 307: _REDIRECT, 400: ("bad-query",), 503: _WAITING, 504: _TIMEOUT}
_READY: Mapping[int, Told] = {200: Readiness, 400: ("bad-query",), 503: Readiness}

_MOVED: Mapping[int, Told] = {
    200: Leads,
    307: _REDIRECT,
    400: ("bad-query", *_BAD_BODY[:2]),
    409: ("not-transferred",),
    413: ("too-large",),
    503: ("no-leader",),
    504: _TIMEOUT,
}

_CHANGED: Mapping[int, Told] = {
    200: Written,
    307: _REDIRECT,
    400: ("bad-query", *_BAD_BODY[:2], "no-voters", "named-twice"),
    404: ("unknown-member",),
    409: ("change-under-way", "nothing-changes"),
    413: ("too-large",),
    503: ("no-leader", "term-not-committed", "transfer-under-way", "leader-changed"),
    504: ("timeout", "not-caught-up"),
}

_POINTS: Mapping[int, Told] = {200: Points, 400: ("bad-query",), 403: ("no-points",)}
_POINT = {**_POINTS, 400: ("bad-query", *_BAD_BODY[:2]), 413: ("too-large",)}
_TAKEN: Mapping[int, Told] = {202: SnapshotBegun, 400: ("bad-query",)}

ROUTES = (
    _read("get", KEY_PATH, "Reads the value of a key", Found, SINCE),
    _write("put", "PUT", KEY_PATH, "Writes a value", Written, body=PutBody),
    _write("delete", "DELETE", KEY_PATH, "Removes a key", Deleted),
    _write("cas", "POST", f"{KEY_PATH}/cas", "Compares and sets", Written, "cas-mismatch", body=CasBody),
    _write("append", "POST", f"{KEY_PATH}/append", "Appends to a list", Appended, "wrong-type", body=AppendBody),
    _read("scan", "/kv", "Reads a page of keys and their values, in order", Page, PREFIX, AFTER, LIMIT),
    _write(
        "txn",
        "POST",
        "/txn",
        "Checks conditions, and does all operations of one branch or none",
        TxnDone,
        "wrong-type",
        "answer-too-large",
        body=TxnBody,
    ),
    _write("batch", "POST", "/batch", "Operations one after the other", BatchDone, "answer-too-large", body=BatchBody),
    Route("session", "POST", "/sessions", "Opens a session for writes that may be repeated", _OPENED, (TRACE,)),
    Route(
        *("transfer", "POST", "/leader/transfer", "Transfers the leadership to another node", _MOVED),
        query=(TRACE,),
        body=TransferBody,
    ),
    _page("members", "The members of the cluster, as this node knows them", Members),
    Route(
        *("change", "POST", "/members", "Changes the members; answers once the change is complete", _CHANGED),
        query=(TRACE,),
        body=ChangeBody,
    ),
    _page("status", "The node's role, term, log and problems", Status),
    Route("snapshot", "POST", "/snapshot", "Takes a snapshot now", _TAKEN, is_local=True),
    Route(
        "points", "GET", "/points", "The fault points that are set, and those that were reached", _POINTS, is_local=True
    ),
    Route(
        *("point", "POST", "/points", "Makes a node under test crash, stall or fail at a fault point", _POINT),
        body=PointBody,
        is_local=True,
    ),
    _page("health", "Whether the node runs", Health),
    Route("ready", "GET", "/ready", "Whether the node can serve clients", _READY, is_local=True),
    _page("log", "A part of the node's log", LogPage, FROM, LIMIT),
    _page("metrics", "Metrics, in Prometheus' text format", None, media=METRICS_MEDIA),
    _page("openapi.json", "This description", None),
)
"""In the order in which they are described."""
