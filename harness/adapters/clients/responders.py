"""Finds out which node really responded to an operation.

For example, the harness tells a client to use n1, but the adapter or its client library sends the request to n2. The
history may then wrongly say n1. The harness notes n2 in RESPONDERS_FILE, and uses that only in messages to the user.

The history is left wrong on purpose. A failure's label, such as `stale-read/leader`, depends on the node in the
history. Users list known failures by label, so correcting the node would break their lists.

This module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import Node
from splitbrain.harness.cluster import OperationAttempt

RESPONDERS_FILE = "responders.jsonl"
# This placeholder is recorded if an external client program does not say which node responded to its request.
UNKNOWN_NODE = "?"
# A client library may send a request to another node than the harness chose. That node's name is stored under this key
# in `OperationAttempt.body`. It is not a field of its own, because attempts are part of the hash that identifies a
# simulated run, and a new field would change that hash.
RESPONDER_KEY = "responder"
# If one attempt has contacted several nodes, as a client does that writes to each replica itself, they are listed under
# this key in `OperationAttempt.body` and in the history.
CONTACTED_KEY = "contacted"


class Responder(msgspec.Struct, frozen=True):
    """One line of RESPONDERS_FILE: the id of an operation, and the node that responded, or "" if that is unknown."""

    op: str
    node: str


def get_node_recorded_in_history(attempt: OperationAttempt) -> str:
    """Returns the node name that the history records for this request, or "" if the node is unknown."""
    if attempt.served_by == UNKNOWN_NODE:
        return ""
    return attempt.served_by or attempt.node


def record_responding_node(attempt: OperationAttempt, responder: str | None) -> OperationAttempt:
    """Returns a copy of `attempt` that records which node really served the request.

    `responder` is that node, or None if it is unknown. If the attempt already names the right node, it is returned
    unchanged.
    """
    if responder == get_node_recorded_in_history(attempt):
        return attempt
    return msgspec.structs.replace(attempt, body={**attempt.body, RESPONDER_KEY: responder or ""})


def record_contacted_nodes(
    attempt: OperationAttempt, addresses: Collection[str], resolve_node: Callable[[str], str | None]
) -> OperationAttempt:
    """Returns `attempt`, with the nodes at these addresses in its body if they are several."""
    if len(addresses) < 2 or len(nodes := sorted(set(filter(None, map(resolve_node, addresses))))) < 2:
        return attempt
    return msgspec.structs.replace(attempt, body={**attempt.body, CONTACTED_KEY: nodes})


def get_actual_responding_node(attempts: Sequence[OperationAttempt]) -> str | None:
    """Returns the node that really responded to an operation, in case the history names a different one.

    That can happen when a client library picks a node by itself. Returns None if the history needs no correction, and
    "" if it is unknown which node the library picked.
    """
    if attempts and attempts[-1].has_response and isinstance(attempts[-1].body, dict):
        return attempts[-1].body.get(RESPONDER_KEY)
    return None


def has_contacted_several_nodes(
    addresses: Collection[str], last_address: str, nodes: Sequence[Node], resolve_node: Callable[[str], str | None]
) -> bool:
    """Returns whether a client library has connected to several nodes, and so may send a request to any of them."""
    if len(addresses) < 2:
        return False
    port = last_address.rpartition(":")[2]
    node_addresses = {node.address for node in nodes}
    # Ignore connections that carry no operations, such as a Redis client's connection to a sentinel. A connection
    # counts only if it goes to a node's client port, or to the same port number as the client's latest connection.
    candidates = [address for address in addresses if address in node_addresses or address.endswith(f":{port}")]
    return len(set(map(resolve_node, candidates))) > 1


def read_peer_address(connection: Any) -> str:
    """Returns the HOST:PORT at the other end of a connection that has `fileno()`, or "" if it cannot be determined.

    This is needed for client libraries written in C, such as libpq. The harness normally observes connections through
    Python's audit hooks, but C code bypasses those hooks.
    """
    # Give up if a default socket timeout is set. Creating a Python socket from the file descriptor would then switch it
    # to non-blocking mode, which the client library does not expect.
    if not hasattr(type(connection), "fileno") or socket.getdefaulttimeout() is not None:
        return ""
    with suppress(Exception):  # A client library may raise any exception if the connection is closed.
        fd = os.dup(connection.fileno())
        try:
            duplicate = socket.socket(fileno=fd)
        except OSError:
            os.close(fd)
            raise
        with duplicate:
            if duplicate.family == socket.AF_INET:
                return "{}:{}".format(*duplicate.getpeername())
    return ""
