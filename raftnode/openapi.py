"""Generates the OpenAPI 3.1 document from the same routes, types and limits that the server uses."""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec

from .bodies import BODY_LIMIT, DEPTH_LIMIT, KEY_LIMIT, MAX_OPERATIONS, Refusal
from .routes import HTTP_VERSION, ROUTES, ResponseSpec, Route

_REF = "#/components/schemas/{name}"
_API_DESCRIPTION = (
    "A replicated key-value store. "
    "The body of every error has a code, a message, and `definite`: true if the operation\n"
    "certainly did not happen and never will. "
    "HEAD is answered like GET, without the body. "
    "The header X-Raft-Members of every\nanswer is the log index of the list of members. "
    "Any request can get 400 bad-http if it is not HTTP/1.1, 401 unauthorized if the cluster has a\n"
    "token (all but /health need Authorization: Bearer), 404 unknown-path, 405 method-not-allowed (with Allow), "
    "and 431 headers-too-large. "
    f"A key has 1 to {KEY_LIMIT} bytes of UTF-8, percent-encoded in a\npath; a body has at most {BODY_LIMIT} bytes, "
    f"lists and objects are nested at most {DEPTH_LIMIT} deep, whole numbers lie between\n-2**63 and 2**64 - 1. "
    f"A transaction or batch has 1 to {MAX_OPERATIONS} conditions and operations together."
)
_KEY_PARAMETER = {
    "name": "key",
    "in": "path",
    "required": True,
    "schema": {"type": "string", "minLength": 1},
    "description": f"1 to {KEY_LIMIT} bytes of UTF-8, percent-encoded",
}
_IDEMPOTENCY_KEY_PARAMETER = {
    "name": "Idempotency-Key",
    "in": "header",
    "required": False,
    "schema": {"type": "string", "pattern": r"^[!-9;-~]{1,64}:[1-9][0-9]{0,17}$"},
    "description": (
        "<session>:<sequence>, with a session from POST /sessions: "
        "the write takes effect at most once, however often it is sent"
    ),
}
_LOCATION_HEADER = {"description": "the leader's address, if this node knows it", "schema": {"type": "string"}}
_LEADER_HEADER = {"description": "the leader's id", "required": True, "schema": {"type": "string"}}
_RETRY_AFTER_HEADER = {
    "description": "whole seconds",
    "required": True,
    "schema": {"type": "string", "pattern": "^[0-9]+$"},
}
_HEADERS_BY_STATUS = {
    307: {"Location": _LOCATION_HEADER, "X-Raft-Leader": _LEADER_HEADER},
    503: {"Retry-After": _RETRY_AFTER_HEADER},
}
_STATUS_DESCRIPTIONS = {
    200: "Done",
    202: "Started",
    307: "Another node leads",
    400: "Bad request",
    403: "Not allowed",
    404: "Not found",
    409: "Refused in the present state",
    413: "Too large",
    503: "Not possible now, try again",
    504: "Not done in time",
}


@cache
def render_openapi_document() -> bytes:
    """Returns the OpenAPI description of the node's HTTP API, as JSON."""
    response_types = []
    for route in ROUTES:
        response_types += [spec for spec in route.responses.values() if isinstance(spec, type)]
    request_types = [route.body for route in ROUTES if route.body is not None]
    types = list(dict.fromkeys([Refusal, *response_types, *request_types]))
    _, components = msgspec.json.schema_components(types, ref_template=_REF)
    paths: dict[str, Any] = {}
    for route in ROUTES:
        paths.setdefault(route.path, {})[route.method.lower()] = _describe_operation(route)
    info = {"title": "Splitbrain's Raft node", "version": str(HTTP_VERSION), "description": _API_DESCRIPTION}
    license_ = {"name": "Apache-2.0", "identifier": "Apache-2.0"}
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {**info, "license": license_},
            "servers": [{"url": "/"}],
            "paths": paths,
            "components": {"schemas": components},
        }
    )


def _describe_operation(route: Route) -> dict[str, Any]:
    parameters: list[dict[str, Any]] = []
    if "{key}" in route.path:
        parameters.append(_KEY_PARAMETER)
    for parameter in route.query:
        (schema,), _ = msgspec.json.schema_components([parameter.type])
        parameters.append(
            {
                "name": parameter.name,
                "in": "query",
                "required": False,
                "description": parameter.description,
                "schema": schema,
            }
        )
    if route.accepts_idempotency_key:
        parameters.append(_IDEMPOTENCY_KEY_PARAMETER)
    operation: dict[str, Any] = {"operationId": route.name.partition(".")[0], "summary": route.description}
    if parameters:
        operation["parameters"] = parameters
    if route.body is not None:
        schema = {"$ref": _REF.format(name=route.body.__name__)}
        operation["requestBody"] = {"required": True, "content": {"application/json": {"schema": schema}}}
    operation["responses"] = {
        str(status): _describe_response(route, status, spec) for status, spec in route.responses.items()
    }
    return operation


def _describe_response(route: Route, status: int, spec: ResponseSpec) -> dict[str, Any]:
    media_type = "application/json"
    schema: dict[str, Any]
    if spec is None and route.media_type == "application/json":
        schema = {"type": "object"}
    elif spec is None:
        media_type = route.media_type
        schema = {"type": "string"}
    elif isinstance(spec, tuple):
        codes = {"properties": {"code": {"enum": list(spec)}}}
        schema = {"allOf": [{"$ref": _REF.format(name=Refusal.__name__)}, codes]}
    else:
        schema = {"$ref": _REF.format(name=spec.__name__)}
    response: dict[str, Any] = {
        "description": _STATUS_DESCRIPTIONS[status],
        "content": {media_type: {"schema": schema}},
    }
    if status in _HEADERS_BY_STATUS:
        response["headers"] = _HEADERS_BY_STATUS[status]
    return response
