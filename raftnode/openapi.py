"""The description of the HTTP API (OpenAPI 3.1), made of what the server itself works by: routes, types and limits."""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec

from .bodies import BODY_LIMIT, DEPTH_LIMIT, KEY_LIMIT, MAX_OPERATIONS, Refusal
from .routes import HTTP_VERSION, ROUTES, Route, Told

_REF = "#/components/schemas/{name}"
_ABOUT = f"""A replicated key-value store. The body of every error has a code, a message, and `definite`: true if the operation
certainly did not happen and never will. HEAD is answered like GET, without the body. The header X-Raft-Members of every
answer is the log index of the list of members. Any request can get 400 bad-http if it is not HTTP/1.1, 401 unauthorized if the cluster has a
token (all but /health need Authorization: Bearer), 404 unknown-path, 405 method-not-allowed (with Allow), and 431 headers-too-large. A key has 1 to {KEY_LIMIT} bytes of UTF-8, percent-encoded in a
path; a body has at most {BODY_LIMIT} bytes, lists and objects are nested at most {DEPTH_LIMIT} deep, whole numbers lie between
-2**63 and 2**64 - 1. A transaction or batch has 1 to {MAX_OPERATIONS} conditions and operations together."""
_KEY = {
    "name": "key",
    "in": "path",
    "required": True,
    "schema": {"type": "string", "minLength": 1},
    "description": f"1 to {KEY_LIMIT} bytes of UTF-8, percent-encoded",
}
_IDENTITY = {
    "name": "Idempotency-Key",
    "in": "header",
    "required": False,
    "schema": {"type": "string", "pattern": r"^[!-9;-~]{1,64}:[1-9][0-9]{0,17}$"},
    "description": "<session>:<sequence>, with a session from POST /sessions: the write takes effect at most once, however often it is sent",
}
_LOCATION = {"description": "the leader's address, if this node knows it", "schema": {"type": "string"}}
_LEADER = {"description": "the leader's id", "required": True, "schema": {"type": "string"}}
_RETRY = {"description": "whole seconds", "required": True, "schema": {"type": "string", "pattern": "^[0-9]+$"}}
_HEADERS = {307: {"Location": _LOCATION, "X-Raft-Leader": _LEADER}, 503: {"Retry-After": _RETRY}}
_SAYS = {
    200: "Done",
    307: "Another node leads",
    400: "Bad request",
    403: "Not allowed",
    404: "Not found",
    409: "Refused in the present state",
    413: "Too large",
}
_SAYS |= {202: "Started", 503: "Not possible now, try again", 504: "Not done in time"}


@cache
def render_openapi_document() -> bytes:
    """The description as JSON."""
    told = [answer for route in ROUTES for answer in route.responses.values() if isinstance(answer, type)]
    types = list(dict.fromkeys([Refusal, *told, *(route.body for route in ROUTES if route.body is not None)]))
    _, components = msgspec.json.schema_components(types, ref_template=_REF)
    paths: dict[str, Any] = {}
    for route in ROUTES:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    about = {"title": "Splitbrain's Raft node", "version": str(HTTP_VERSION), "description": _ABOUT}
    license_ = {"name": "Apache-2.0", "identifier": "Apache-2.0"}
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {**about, "license": license_},
            "servers": [{"url": "/"}],
            "paths": paths,
            "components": {"schemas": components},
        }
    )


def _operation(route: Route) -> dict[str, Any]:
    parameters: list[dict[str, Any]] = [_KEY] if "{key}" in route.path else []
    for each in route.query:
        (schema,), _ = msgspec.json.schema_components([each.type])
        parameters.append(
            {"name": each.name, "in": "query", "required": False, "description": each.says, "schema": schema}
        )
    if route.identified:
        parameters.append(_IDENTITY)
    found: dict[str, Any] = {"operationId": route.name.partition(".")[0], "summary": route.says}
    if parameters:
        found["parameters"] = parameters
    if route.body is not None:
        schema = {"$ref": _REF.format(name=route.body.__name__)}
        found["requestBody"] = {"required": True, "content": {"application/json": {"schema": schema}}}
    found["responses"] = {str(status): _response(route, status, told) for status, told in route.responses.items()}
    return found


def _response(route: Route, status: int, told: Told) -> dict[str, Any]:
    media = "application/json"
    if told is None:
        media = route.media
        schema: dict[str, Any] = {"type": "object"} if media == "application/json" else {"type": "string"}
    elif isinstance(told, tuple):
        codes = {"properties": {"code": {"enum": list(told)}}}
        schema = {"allOf": [{"$ref": _REF.format(name=Refusal.__name__)}, codes]}
    else:
        schema = {"$ref": _REF.format(name=told.__name__)}
    found: dict[str, Any] = {"description": _SAYS[status], "content": {media: {"schema": schema}}}
    if status in _HEADERS:
        found["headers"] = _HEADERS[status]
    return found
