"""Defines the JSON messages that the harness exchanges with an external client program. See docs/clients.md.

A field may be added to `Hello` or `Request` at any time. Any other change needs a new PROTOCOL_VERSION.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from splitbrain.harness.adapters.clients.results import format_value
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

PROTOCOL_VERSION = 1
LOGGING_ADVICE = "Its standard output is only for responses, one on each line: write logs to standard error"


class ProtocolError(Exception):
    """The client program wrote a line that the protocol does not allow.

    The caller prefixes the error message with "the client program", so the message should start with a verb.
    """


class NodeDescription(msgspec.Struct):
    name: str
    role: str
    host: str
    port: int
    address: str


class Hello(msgspec.Struct):
    """The first message that the harness sends to an external client program."""

    protocol: int
    client: str
    node: str
    """The node that the client program is assigned to. The program stays on that node's side of every partition."""
    nodes: list[NodeDescription]
    settings: dict[str, Any]


@make_struct_decoding_thread_safe
class Ready(msgspec.Struct):
    """The first message that an external client program sends to the harness."""

    protocol: int


class Request(msgspec.Struct, kw_only=True):
    """Asks the client program to try an operation once. `id` and `timeout_ms` are set when the request is sent."""

    id: int = 0
    f: str
    key: str
    value: Any
    node: str
    address: str
    timeout_ms: int = 0
    operation: int
    lists: bool | msgspec.UnsetType = msgspec.UNSET


# Reject unknown fields. Otherwise, if a program misspelled "value", every read would seem to return null.
@make_struct_decoding_thread_safe
class Response(msgspec.Struct, forbid_unknown_fields=True):
    """The outcome of a request. Optional fields may be null, since many JSON libraries cannot leave them out."""

    id: int
    type: Literal["ok", "fail", "info"]
    value: Any = None
    node: str | None = None
    error: str | None = None
    leader: str | None = None
    final: bool | None = None
    unreachable: bool | None = None


def stringify_operation_argument(f: str, value: Any) -> Any:
    """Converts an operation's argument to the form in which it is sent to an external client program.

    Values that the store must save become strings, just as they do for the methods of a Python adapter.
    """
    if isinstance(value, dict):
        return value
    # Do not send the argument of the queue operation `receive` to the client program. That argument only tells the
    # harness whether to acknowledge the received message.
    if value is None or f == "receive":
        return None
    if not isinstance(value, list | tuple):
        return str(value)
    if f == "transact":
        return [[None if part is None else str(part) for part in step] for step in value]
    if f in {"cas", "cas_pair"}:
        return list(map(str, value))
    return value


def encode_line(message: Hello | Request) -> bytes:
    return msgspec.json.encode(message, enc_hook=str) + b"\n"


def validate_handshake_line(line: bytes) -> None:
    """Raises `ProtocolError` unless the first line that a client program prints names our protocol version."""
    try:
        version = msgspec.json.decode(line, type=Ready).protocol
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise ProtocolError(
            f'wrote {_quote(line)} as its first line, instead of {{"protocol": {PROTOCOL_VERSION}}}. {LOGGING_ADVICE}'
        ) from error
    if version != PROTOCOL_VERSION:
        raise ProtocolError(f"uses version {version} of the protocol, but this release has version {PROTOCOL_VERSION}")


def decode_response(line: bytes, request_id: int) -> Response:
    """Returns the response to a request. Raises `ProtocolError` if the line is not a valid response to this request."""
    try:
        response = msgspec.json.decode(line, type=Response)
    except msgspec.ValidationError as error:
        raise ProtocolError(f"wrote {_quote(line)}, which is not a response: {error}. {LOGGING_ADVICE}") from error
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise ProtocolError(f"wrote {_quote(line)}, which is not JSON. {LOGGING_ADVICE}") from error
    if response.id != request_id:
        raise ProtocolError(
            f"responded to request {request_id} with the id {response.id}. Write one response for each request"
        )
    if response.type == "ok" and response.error:
        raise ProtocolError(f'wrote {_quote(line)}, which has both "ok" and an error. Respond with "fail" or "info"')
    return response


def _quote(line: bytes) -> str:
    return format_value(line.decode(errors="replace"))
