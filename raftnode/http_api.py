"""The client side of a node without sockets: a parsed HTTP request becomes a question to the core, or an answer.

The server and the simulator share this. How an outcome reads in HTTP is in `answers.py`; whether this node may answer is decided by
the core.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, NoReturn
from urllib.parse import parse_qsl, unquote_to_bytes

import msgspec

from .answers import Asked, HttpAnswer, error_response
from .bodies import (
    BODY_TYPE_BY_COMMAND,
    DEPTH_LIMIT,
    KEY_LIMIT,
    MAX_OPERATIONS,
    MAX_PAGE_ITEMS,
    PAGE_ITEMS,
    BatchOperation,
    ChangeBody,
    PointBody,
    TxnBody,
)
from .messages import (
    Append,
    Batch,
    Cas,
    Change,
    Compare,
    Delete,
    Identity,
    Member,
    Operation,
    Put,
    Read,
    Register,
    RequestPayload,
    Scan,
    Transfer,
    Txn,
)
from .routes import KEY_PATH, ROUTES, Route
from .wire import parse_address

HEADER_LIMIT = 16 * 1024
MOST_INDEX = (1 << 63) - 1

_KEY_PATH = KEY_PATH.encode()
_ROUTES = {(route.path.encode(), route.method): route for route in ROUTES}
_READ_AS: dict[type, Callable[..., Operation]] = {body: command for command, body in BODY_TYPE_BY_COMMAND.items()}
_DECODERS: dict[Any, msgspec.json.Decoder[Any]] = {
    route.body: msgspec.json.Decoder(route.body) for route in ROUTES if route.body
}
_storable = msgspec.msgpack.Encoder()

_IDEMPOTENCY_KEY = re.compile(rb"([!-9;-~]{1,64}):([1-9][0-9]{0,17})")
_NOTHING: Mapping[str, str] = {}
_BAD_PERCENT = re.compile(rb"%(?![0-9A-Fa-f]{2})")


class Call(msgspec.Struct, frozen=True):
    """An HTTP request as the parser saw it."""

    method: str
    target: bytes  # path and query, percent-encoded
    body: bytes = b""
    idempotency_key: bytes | None = None  # the header, where it came
    authorization: bytes = b""  # the same; b"": it did not


class LocalRequest(msgspec.Struct, frozen=True):
    """A request that the shell answers by itself: `status`, `metrics` and the like."""

    name: str
    first: int = 0  # of the log: the first index, 0 where the request leaves it open
    limit: int = PAGE_ITEMS  # of the log: so many entries at most
    order: PointBody | None = None  # of a point that is to be set off


class _Refused(Exception):
    """The error that a request gets at once."""

    def __init__(self, status: int, code: str, message: str, headers: tuple[tuple[str, str], ...] = ()) -> None:
        super().__init__(message)
        self.answer = error_response(status, code, message, definite=True, headers=headers)


def read_call(call: Call) -> Asked | LocalRequest | HttpAnswer:
    """What a request asks for, or the error that it gets at once. Never raises. A HEAD is a GET but for the body of the answer."""
    path, _, query = call.target.partition(b"?")
    key = b""
    if path.startswith(b"/kv/"):
        key, slash, verb = path[4:].partition(b"/")
        path = _KEY_PATH + slash + verb
    try:
        route = _ROUTES.get((path, "GET" if call.method == "HEAD" else call.method)) or _nothing_there(call, path)
        said = _query(query, route) if query else _NOTHING
        if route.is_local:
            order = _body(call, route) if route.body else None
            return LocalRequest(
                route.name, _whole(said, "from", 0), _whole(said, "limit", PAGE_ITEMS, MAX_PAGE_ITEMS), order
            )
        ask = _ask(call, route, key, said)
        # A query is no command, and a session that is opened has none to name yet.
        identity = _identity(call.idempotency_key) if route.identified else None
        return Asked(route.name, ask, identity, call.target.decode("latin-1"), _traced(said))
    except _Refused as refused:
        return refused.answer


def _nothing_there(call: Call, path: bytes) -> NoReturn:
    methods = [method for each, method in _ROUTES if each == path]
    if methods:
        allowed = ", ".join([*methods, "HEAD"] if "GET" in methods else methods)
        raise _Refused(405, "method-not-allowed", f"expected {allowed}, not {call.method}", (("allow", allowed),))
    if path.startswith(_KEY_PATH):
        raise _Refused(404, "unknown-path", "only /cas and /append can follow a key; write a slash in a key as %2F")
    raise _Refused(404, "unknown-path", f"known paths are {', '.join(dict.fromkeys(each.path for each in ROUTES))}")


def _ask(call: Call, route: Route, key: bytes, said: Mapping[str, str]) -> RequestPayload:
    match route.name:
        case "get":
            return Read(_key(key), stale=_stale(said), since=_whole(said, "since", 0))
        case "put":
            return Put(_key(key), _storable_value(_body(call, route).value))
        case "delete":
            return Delete(_key(key))
        case "cas":
            text, cas = _key(key), _body(call, route)
            return Cas(text, _storable_value(cas.expect), _storable_value(cas.value))
        case "append":
            return Append(_key(key), _storable_value(_body(call, route).element))
        case "scan":
            return _scan(said)
        case "txn":
            return _txn(_body(call, route))
        case "batch":
            operations = _body(call, route).operations
            _check_number(len(operations))
            return Batch(tuple(map(_operation, operations)))
        case "transfer":
            return Transfer(_body(call, route).target)
        case "change":
            return _change(_body(call, route))
        case _:
            return Register()


def _change(body: ChangeBody) -> Change:
    for one in (*body.voters, *body.learners):
        if one.peer and parse_address(one.peer) is None:
            raise _Refused(400, "bad-request", f"peer must be HOST:PORT, not {one.peer!r}")
    voters, learners = (
        tuple(Member(one.id, one.peer, one.client) for one in group) for group in (body.voters, body.learners)
    )
    return Change(voters, learners, body.remove)


def _scan(said: Mapping[str, str]) -> Scan:
    prefix, after = said.get("prefix", ""), said.get("after", "")
    for text in (prefix, after):
        if len(text.encode()) > KEY_LIMIT:
            raise _Refused(400, "bad-key", f"prefix and after can have at most {KEY_LIMIT} bytes")
    return Scan(prefix, after, _whole(said, "limit", PAGE_ITEMS, MAX_PAGE_ITEMS), _stale(said))


def _whole(said: Mapping[str, str], name: str, default: int, most: int = MOST_INDEX) -> int:
    word = said.get(name)
    if word is None:
        return default
    if not (word.isascii() and word.isdecimal()) or len(word) > len(str(most)) or not 1 <= int(word) <= most:
        raise _Refused(400, "bad-query", f"{name} is a whole number from 1 to {most}, not {word[:40]!r}")
    return int(word)


def _txn(body: TxnBody) -> Txn:
    _check_number(len(body.compare) + len(body.then) + len(body.otherwise))
    compares = tuple(Compare(_text_key(one.key), one.op, _storable_value(one.value)) for one in body.compare)
    then, otherwise = (tuple(map(_operation, branch)) for branch in (body.then, body.otherwise))
    return Txn(compares, then, otherwise)


def _check_number(operations: int) -> None:
    if not 1 <= operations <= MAX_OPERATIONS:
        sentence = f"a request must have 1 to {MAX_OPERATIONS} conditions and operations; this one has {operations}"
        raise _Refused(400, "bad-request", sentence)


def _operation(body: BatchOperation) -> Operation:
    key, *values = msgspec.structs.astuple(body)
    return _READ_AS[type(body)](_text_key(key), *map(_storable_value, values))


def _text_key(key: str) -> str:
    """A key as it stands in a body. JSON can write half a surrogate pair, which no text has."""
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise _Refused(400, "bad-key", "a key must be Unicode text, without halves of surrogate pairs") from None
    if not 1 <= size <= KEY_LIMIT:
        raise _Refused(400, "bad-key", f"a key has 1 to {KEY_LIMIT} bytes, this one {size}")
    return key


def _key(raw: bytes) -> str:
    data = raw
    if b"%" in raw:
        if _BAD_PERCENT.search(raw):
            raise _Refused(400, "bad-key", "a % in the path must be followed by two hexadecimal digits")
        data = unquote_to_bytes(raw)
    if not 1 <= len(data) <= KEY_LIMIT:
        raise _Refused(400, "bad-key", f"a key has 1 to {KEY_LIMIT} bytes, this one {len(data)}")
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _Refused(400, "bad-key", "a key must be UTF-8, percent-encoded in the path") from None


def _query(raw: bytes, route: Route) -> dict[str, str]:
    """The parameters of a query, each at most once."""
    known = [parameter.name for parameter in route.query]
    if not known:
        raise _Refused(400, "bad-query", f"{route.path} has no parameters")
    try:
        pairs = parse_qsl(raw.decode("ascii"), keep_blank_values=True, strict_parsing=True, errors="strict")
    except ValueError:
        raise _Refused(400, "bad-query", "the query must be NAME=VALUE&..., percent-encoded UTF-8") from None
    said = dict(pairs)
    unknown = [name for name in said if name not in known]
    if unknown or len(said) < len(pairs):
        what = f"there is no parameter {unknown[0]!r}" if unknown else "a parameter is given twice"
        raise _Refused(400, "bad-query", f"{what}; known are {', '.join(known)}")
    return said


def _stale(said: Mapping[str, str]) -> bool:
    return bool(said) and _one_of(said, "consistency", "linearizable", "stale")


def _traced(said: Mapping[str, str]) -> bool:
    return bool(said) and _one_of(said, "trace", "false", "true")


def _one_of(said: Mapping[str, str], name: str, default: str, other: str) -> bool:
    """Whether a parameter has its other value."""
    word = said.get(name, default)
    if word not in {default, other}:
        raise _Refused(400, "bad-query", f"{name} must be {default} (the default) or {other}, not {word!r}")
    return word == other


def _body(call: Call, route: Route) -> Any:
    try:
        return _DECODERS[route.body].decode(call.body)
    except msgspec.ValidationError as error:
        raise _Refused(400, "bad-request", str(error)) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise _Refused(400, "bad-json", f"the body is not JSON: {error}") from None
    except RecursionError:
        raise _Refused(400, "bad-value", f"nested deeper than {DEPTH_LIMIT}") from None


def _storable_value(value: Any) -> Any:
    """The value itself, if every node can encode and decode it."""
    if type(value) is str or value is None or (type(value) is int and -(1 << 63) <= value < 1 << 64):
        return value
    nested = [value]  # everything at one depth
    for _ in range(DEPTH_LIMIT + 1):
        containers = [one for one in nested if isinstance(one, list | dict)]
        if not containers:
            break
        nested = [inner for one in containers for inner in (one.values() if isinstance(one, dict) else one)]
    else:
        raise _Refused(400, "bad-value", f"nested deeper than {DEPTH_LIMIT}")
    try:
        _storable.encode(value)
    except OverflowError:
        raise _Refused(400, "bad-value", "whole numbers are limited to -2**63 .. 2**64 - 1") from None
    return value


def _identity(header: bytes | None) -> Identity | None:
    if header is None:
        return None
    match = _IDEMPOTENCY_KEY.fullmatch(header)
    if match is None:
        raise _Refused(
            400,
            "bad-idempotency-key",
            "Idempotency-Key must be <session>:<sequence>: a session from POST /sessions, and a whole number above 0",
        )
    return Identity(match[1].decode(), int(match[2]))
