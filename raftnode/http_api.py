"""Validates a parsed HTTP request, and converts it into an input for the Raft logic or into an error response.

This module does no I/O, so the server and the simulator share it. The Raft logic decides whether this node may serve
the request, and `answers.py` converts the outcome into a response.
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
    NodeBody,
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
MAX_INDEX = (1 << 63) - 1

_KEY_PATH = KEY_PATH.encode()
_ROUTES = {(route.path.encode(), route.method): route for route in ROUTES}
_COMMAND_TYPE_BY_BODY: dict[type, Callable[..., Operation]] = {
    body: command for command, body in BODY_TYPE_BY_COMMAND.items()
}
_DECODERS: dict[Any, msgspec.json.Decoder[Any]] = {
    route.body: msgspec.json.Decoder(route.body) for route in ROUTES if route.body
}
_msgpack_encoder = msgspec.msgpack.Encoder()

_IDEMPOTENCY_KEY = re.compile(rb"([!-9;-~]{1,64}):([1-9][0-9]{0,17})")
_NO_PARAMETERS: Mapping[str, str] = {}
_BAD_PERCENT_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")


class Call(msgspec.Struct, frozen=True):
    """A parsed HTTP request. Of its headers, only Idempotency-Key and Authorization are kept."""

    method: str
    target: bytes  # path and query, percent-encoded
    body: bytes = b""
    idempotency_key: bytes | None = None  # None if the header is absent
    authorization: bytes = b""  # empty if the header is absent


class LocalRequest(msgspec.Struct, frozen=True):
    """A request that the server handles without consensus, such as /status or /metrics."""

    name: str
    first: int = 0  # for /log: the first index, or 0 if the request does not specify one
    limit: int = PAGE_ITEMS  # for /log: the maximum number of entries
    # For POST /points: which fault to inject, and at which place in the storage code.
    failpoint: PointBody | None = None


class _InvalidRequestError(Exception):
    """Aborts the parsing of a request, and carries the error response."""

    def __init__(self, status: int, code: str, message: str, headers: tuple[tuple[str, str], ...] = ()) -> None:
        super().__init__(message)
        self.response = error_response(status, code, message, definite=True, headers=headers)


def read_call(call: Call) -> Asked | LocalRequest | HttpAnswer:
    """Returns the validated request, or an error response. This function never raises. HEAD is treated as GET."""
    path, _, query = call.target.partition(b"?")
    key = b""
    if path.startswith(b"/kv/"):
        key, slash, verb = path[4:].partition(b"/")
        path = _KEY_PATH + slash + verb
    method = call.method
    if method == "HEAD":
        method = "GET"
    try:
        route = _ROUTES.get((path, method))
        if route is None:
            _reject_unknown_route(call, path)
        parameters = _NO_PARAMETERS
        if query:
            parameters = _parse_query(query, route)
        if route.is_local:
            return _parse_local_request(call, route, parameters)
        payload = _parse_payload(call, route, key, parameters)
        # Only writes use the Idempotency-Key header. It holds a session id and a sequence number, which let the cluster
        # detect a retry. Reads do not need it, because they are safe to repeat. POST /sessions cannot use it, because
        # the client has no session id yet.
        identity = None
        if route.accepts_idempotency_key:
            identity = _parse_idempotency_key(call.idempotency_key)
        return Asked(route.name, payload, identity, call.target.decode("latin-1"), _is_trace_requested(parameters))
    except _InvalidRequestError as error:
        return error.response


def _reject_unknown_route(call: Call, path: bytes) -> NoReturn:
    methods = [method for route_path, method in _ROUTES if route_path == path]
    if "GET" in methods:
        methods.append("HEAD")
    if methods:
        allowed = ", ".join(methods)
        message = f"expected {allowed}, not {call.method}"
        raise _InvalidRequestError(405, "method-not-allowed", message, (("allow", allowed),))
    if path.startswith(_KEY_PATH):
        message = "only /cas and /append can follow a key; write a slash in a key as %2F"
        raise _InvalidRequestError(404, "unknown-path", message)
    known_paths = ", ".join(dict.fromkeys(route.path for route in ROUTES))
    raise _InvalidRequestError(404, "unknown-path", f"known paths are {known_paths}")


def _parse_local_request(call: Call, route: Route, parameters: Mapping[str, str]) -> LocalRequest:
    failpoint = None
    if route.body:
        failpoint = _decode_body(call, route)
    first = _parse_positive_int(parameters, "from", 0)
    limit = _parse_positive_int(parameters, "limit", PAGE_ITEMS, MAX_PAGE_ITEMS)
    return LocalRequest(route.name, first, limit, failpoint)


def _parse_payload(call: Call, route: Route, key: bytes, parameters: Mapping[str, str]) -> RequestPayload:
    match route.name:
        case "get":
            return Read(
                _decode_path_key(key),
                stale=_is_stale_read(parameters),
                since=_parse_positive_int(parameters, "since", 0),
            )
        case "put":
            return Put(_decode_path_key(key), _validate_value(_decode_body(call, route).value))
        case "delete":
            return Delete(_decode_path_key(key))
        case "cas":
            decoded_key = _decode_path_key(key)
            cas = _decode_body(call, route)
            return Cas(decoded_key, _validate_value(cas.expect), _validate_value(cas.value))
        case "append":
            return Append(_decode_path_key(key), _validate_value(_decode_body(call, route).element))
        case "scan":
            return _parse_scan(parameters)
        case "txn":
            return _parse_txn(_decode_body(call, route))
        case "batch":
            operations = _decode_body(call, route).operations
            _check_operation_count(len(operations))
            return Batch(tuple(map(_parse_operation, operations)))
        case "transfer":
            return Transfer(_decode_body(call, route).target)
        case "change":
            return _parse_change(_decode_body(call, route))
        case _:
            return Register()


def _parse_change(body: ChangeBody) -> Change:
    voters = tuple(map(_parse_member, body.voters))
    learners = tuple(map(_parse_member, body.learners))
    return Change(voters, learners, body.remove)


def _parse_member(node: NodeBody) -> Member:
    if node.peer and parse_address(node.peer) is None:
        raise _InvalidRequestError(400, "bad-request", f"peer must be HOST:PORT, not {node.peer!r}")
    return Member(node.id, node.peer, node.client)


def _parse_scan(parameters: Mapping[str, str]) -> Scan:
    prefix, after = parameters.get("prefix", ""), parameters.get("after", "")
    for text in (prefix, after):
        if len(text.encode()) > KEY_LIMIT:
            raise _InvalidRequestError(400, "bad-key", f"prefix and after can have at most {KEY_LIMIT} bytes")
    return Scan(
        prefix, after, _parse_positive_int(parameters, "limit", PAGE_ITEMS, MAX_PAGE_ITEMS), _is_stale_read(parameters)
    )


def _parse_positive_int(parameters: Mapping[str, str], name: str, default: int, maximum: int = MAX_INDEX) -> int:
    text = parameters.get(name)
    if text is None:
        return default
    if not (text.isascii() and text.isdecimal()) or len(text) > len(str(maximum)) or not 1 <= int(text) <= maximum:
        raise _InvalidRequestError(400, "bad-query", f"{name} is a whole number from 1 to {maximum}, not {text[:40]!r}")
    return int(text)


def _parse_txn(body: TxnBody) -> Txn:
    _check_operation_count(len(body.compare) + len(body.then) + len(body.otherwise))
    compares = tuple(
        Compare(_validate_body_key(condition.key), condition.op, _validate_value(condition.value))
        for condition in body.compare
    )
    then = tuple(map(_parse_operation, body.then))
    otherwise = tuple(map(_parse_operation, body.otherwise))
    return Txn(compares, then, otherwise)


def _check_operation_count(count: int) -> None:
    if not 1 <= count <= MAX_OPERATIONS:
        message = f"a request must have 1 to {MAX_OPERATIONS} conditions and operations; this one has {count}"
        raise _InvalidRequestError(400, "bad-request", message)


def _parse_operation(body: BatchOperation) -> Operation:
    key, *values = msgspec.structs.astuple(body)
    return _COMMAND_TYPE_BY_BODY[type(body)](_validate_body_key(key), *map(_validate_value, values))


def _validate_body_key(key: str) -> str:
    r"""Validates a key from a JSON request body, and returns it.

    The key must have an allowed length and be encodable as UTF-8. A JSON escape such as `\ud800` (a lone surrogate) is
    not.
    """
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise _InvalidRequestError(
            400, "bad-key", "a key must be Unicode text, without halves of surrogate pairs"
        ) from None
    if not 1 <= size <= KEY_LIMIT:
        raise _InvalidRequestError(400, "bad-key", f"a key has 1 to {KEY_LIMIT} bytes, this one {size}")
    return key


def _decode_path_key(raw: bytes) -> str:
    data = raw
    if b"%" in raw:
        if _BAD_PERCENT_ESCAPE.search(raw):
            raise _InvalidRequestError(400, "bad-key", "a % in the path must be followed by two hexadecimal digits")
        data = unquote_to_bytes(raw)
    if not 1 <= len(data) <= KEY_LIMIT:
        raise _InvalidRequestError(400, "bad-key", f"a key has 1 to {KEY_LIMIT} bytes, this one {len(data)}")
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _InvalidRequestError(400, "bad-key", "a key must be UTF-8, percent-encoded in the path") from None


def _parse_query(raw: bytes, route: Route) -> dict[str, str]:
    """Parses a query string. Rejects unknown and repeated parameters."""
    known = [parameter.name for parameter in route.query]
    if not known:
        raise _InvalidRequestError(400, "bad-query", f"{route.path} has no parameters")
    try:
        pairs = parse_qsl(raw.decode("ascii"), keep_blank_values=True, strict_parsing=True, errors="strict")
    except ValueError:
        raise _InvalidRequestError(
            400, "bad-query", "the query must be NAME=VALUE&..., percent-encoded UTF-8"
        ) from None
    parameters = dict(pairs)
    unknown = [name for name in parameters if name not in known]
    if unknown:
        problem = f"there is no parameter {unknown[0]!r}"
    elif len(parameters) < len(pairs):
        problem = "a parameter is given twice"
    else:
        return parameters
    raise _InvalidRequestError(400, "bad-query", f"{problem}; known are {', '.join(known)}")


def _is_stale_read(parameters: Mapping[str, str]) -> bool:
    return bool(parameters) and _parse_two_valued_parameter(parameters, "consistency", "linearizable", "stale")


def _is_trace_requested(parameters: Mapping[str, str]) -> bool:
    return bool(parameters) and _parse_two_valued_parameter(parameters, "trace", "false", "true")


def _parse_two_valued_parameter(parameters: Mapping[str, str], name: str, default: str, other: str) -> bool:
    """Parses a parameter with two allowed values. Returns False for `default` and True for `other`."""
    text = parameters.get(name, default)
    if text not in {default, other}:
        raise _InvalidRequestError(400, "bad-query", f"{name} must be {default} (the default) or {other}, not {text!r}")
    return text == other


def _decode_body(call: Call, route: Route) -> Any:
    try:
        return _DECODERS[route.body].decode(call.body)
    except msgspec.ValidationError as error:
        raise _InvalidRequestError(400, "bad-request", str(error)) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise _InvalidRequestError(400, "bad-json", f"the body is not JSON: {error}") from None
    except RecursionError:
        raise _InvalidRequestError(400, "bad-value", f"nested deeper than {DEPTH_LIMIT}") from None


def _validate_value(value: Any) -> Any:
    """Returns `value` after checking that it can be replicated: it has no deep nesting and no huge integers.

    Nodes exchange values as MessagePack, which limits integers to 64 bits.
    """
    if type(value) is str or value is None or (type(value) is int and -(1 << 63) <= value < 1 << 64):
        return value
    nested = [value]  # the JSON values at the nesting depth that is being checked
    for _ in range(DEPTH_LIMIT + 1):
        containers = [element for element in nested if isinstance(element, list | dict)]
        if not containers:
            break
        nested = []
        for container in containers:
            if isinstance(container, dict):
                nested += container.values()
            else:
                nested += container
    else:
        raise _InvalidRequestError(400, "bad-value", f"nested deeper than {DEPTH_LIMIT}")
    try:
        _msgpack_encoder.encode(value)
    except OverflowError:
        raise _InvalidRequestError(400, "bad-value", "whole numbers are limited to -2**63 .. 2**64 - 1") from None
    return value


def _parse_idempotency_key(header: bytes | None) -> Identity | None:
    if header is None:
        return None
    match = _IDEMPOTENCY_KEY.fullmatch(header)
    if match is None:
        raise _InvalidRequestError(
            400,
            "bad-idempotency-key",
            "Idempotency-Key must be <session>:<sequence>: a session from POST /sessions, and a whole number above 0",
        )
    return Identity(match[1].decode(), int(match[2]))
