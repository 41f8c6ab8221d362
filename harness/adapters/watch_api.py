"""The part of the adapter API that the method `watch_changes` uses. docs/watches.md is the reference.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from splitbrain.harness.adapters.protocols.declaration import declaration_only

if TYPE_CHECKING:
    from splitbrain.harness.adapters.api import Node

WATCH_METHOD = "watch_changes"
MAX_ERROR_BYTES = 200


class Change(NamedTuple):
    """A watch event that says that `key` was set to `value` at `revision`. If the key was deleted, `value` is None."""

    revision: int
    key: str | bytes
    value: str | bytes | None


class Progress(NamedTuple):
    """The store's promise that the watch has delivered all changes up to and including `revision`."""

    revision: int


class Compacted(Exception):
    """The exception that a watch raises if the store has compacted away changes that were not yet delivered.

    A new watch can start at `revision`.
    """

    def __init__(self, revision: int) -> None:
        super().__init__(f"compacted up to revision {revision}")
        self.revision = int(revision)


@declaration_only
class SupportsWatch(Protocol):
    """Streams of changes, for the workload `watch`. `write` and `delete` must return their revisions."""

    def watch_changes(
        self, client: Any, prefix: str, revision: int, /
    ) -> Iterator[Change | Progress] | AsyncIterator[Change | Progress]:
        """Yields the changes of the keys with this prefix from `revision` on, and waits for more.

        Raises `Compacted` if the store has discarded changes that are due.
        """


def http_stream(
    node: Node, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None, *, port: int = 0
) -> Iterator[bytes]:
    """Sends one HTTP request as `http_request` does, and yields each non-empty line of the response as it arrives.

    `node.seconds` limits only the wait for the response's headers. Raises `OSError` unless the status is 200.
    """
    all_headers = dict(headers or {})
    if body is not None and not isinstance(body, bytes):
        body = json.dumps(body).encode()
        all_headers.setdefault("Content-Type", "application/json")
    with closing(HTTPConnection(node.host, port or node.port, timeout=node.seconds)) as connection:
        connection.request(method, path, body, all_headers)
        connection_socket = connection.sock  # Save the socket now, because `getresponse` may reset `sock` to None.
        with connection.getresponse() as response:
            if response.status != 200:
                raise OSError(f"{response.status} {response.read(MAX_ERROR_BYTES).decode(errors='replace').strip()}")
            connection_socket.settimeout(None)
            for line in response:
                if not line.endswith(b"\n"):
                    raise ConnectionError("the response ended in the middle of a line")
                if line.strip():
                    yield line.strip()
