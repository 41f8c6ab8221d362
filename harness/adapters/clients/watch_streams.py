"""Keeps the streams of an adapter's `watch_changes` open between operations, and resumes them after they end.

A thread reads each stream into a buffer. A `watch` operation takes the buffered events, so a stream can stay open
during any number of faults without occupying a client. This module runs in the adapter's environment, so it uses only
the standard library and msgspec.
"""

from __future__ import annotations

import inspect
import itertools
import threading
import time
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import aclosing, closing, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.clients.results import (
    convert_numeric_strings_to_ints,
    format_value,
    stringify_bytes_and_big_ints,
)
from splitbrain.harness.adapters.clients.statements import get_statement_log, start_statement_log
from splitbrain.harness.adapters.watch_api import Change, Compacted, Progress
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

FIRST_REVISION = 1
# A `watch` operation waits this long for a new event, unless it was told to wait for a specific revision.
POLL_SECONDS = 0.02
MAX_CONNECT_SECONDS = 5.0
STREAM_LIFETIME_SECONDS = 1e9
# A `watch` operation that waits for a specific revision gives up after this fraction of its timeout. It can then still
# return the events that it has received, which would be lost if the operation timed out.
WAIT_SHARE_OF_TIMEOUT = 0.9

AwaitResult = Callable[[Any, float], Any]
"""Takes the result of an adapter's method and a timeout in seconds, and awaits the result if the method is `async`."""


class WatchContractError(Exception):
    """The adapter's method `watch_changes` broke the rules of the API.

    The message is a fragment such as "returned 5; ...". The caller puts the method's name in front of it.
    """


@make_struct_decoding_thread_safe
class WatchRequest(msgspec.Struct, frozen=True):
    """The arguments of a `watch` operation."""

    watcher: int
    resume: bool = False
    """Whether to close the watch's event stream, and open a new one that continues after the last event."""
    jump: int | None = None
    """If set, the watch restarts at another revision, which is given as an offset.

    With 0, the watch starts just after the newest revision seen so far. A negative offset starts it in the past.
    """
    until: int | None = None
    """If set, the operation waits until the watcher has passed this revision."""


class EventStream:
    """The events from one call of the adapter's `watch_changes`.

    The condition variable `changed` guards the mutable attributes, and is notified when they change.
    """

    def __init__(self, name: str, node: Node, start: int) -> None:
        self.name = name
        self.node = node
        self.start = start
        self.changed = threading.Condition()
        self.events: list[Change | Progress] = []
        self.taken_count = 0
        self.request_kinds: set[str] = set()  # They count for the operation that takes the first events.
        self.error: Exception | None = None
        # Set this flag to stop the stream. The stream does not stop until its next event arrives, because the adapter's
        # `watch_changes` generator cannot be interrupted while it waits for an event.
        self.is_abandoned = False

    def read_to_end(self, system: Any, nodes: Sequence[Node], prefix: str, await_result: AwaitResult) -> None:
        self.request_kinds = start_statement_log(self.name).request_kinds
        connection = None
        try:
            connection = await_result(system.connect(self.node, nodes), self.node.seconds)
            events = system.watch_changes(connection, prefix, self.start)
            if inspect.isasyncgen(events):
                await_result(self._read_async_generator(events), STREAM_LIFETIME_SECONDS)
            elif inspect.isgenerator(events):
                self._read_generator(events)
            else:
                raise WatchContractError(f"returned {format_value(events)}; it must yield its events")
            raise OSError("the store ended the watch")
        except Exception as error:  # noqa: BLE001 - The next operation on this stream reports the error.
            with self.changed:
                self.error = error
                self.changed.notify_all()
        if connection is not None and not isinstance(connection, Node):
            with suppress(Exception):  # The connection may be broken already.
                await_result(system.disconnect(connection), MAX_CONNECT_SECONDS)

    def _read_generator(self, events: Generator[Any, Any, Any]) -> None:
        with closing(events):
            for event in events:
                if not self._append(event):
                    return

    async def _read_async_generator(self, events: AsyncGenerator[Any, Any]) -> None:
        async with aclosing(events):
            async for event in events:
                if not self._append(event):
                    return

    def _append(self, event: Any) -> bool:
        """Adds an event to the buffer. Returns False if the stream has been abandoned."""
        if not _is_valid_event(event):
            raise WatchContractError(
                f"yielded {format_value(event)}; it must yield Change(revision, key, value) or Progress(revision),"
                " with an int as the revision"
            )
        with self.changed:
            self.events.append(event)
            self.changed.notify_all()
        return not self.is_abandoned


def _is_valid_event(event: Any) -> bool:
    if not isinstance(event, Change | Progress) or type(event.revision) is not int or abs(event.revision) >= 1 << 63:
        return False
    key_and_value: Sequence[object] = event[1:]
    return all(map(isinstance, key_and_value, (str | bytes, str | bytes | int | None)))


class Watcher:
    """One watch on the store: the next revision that it expects, and its current stream of events."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.next_revision = FIRST_REVISION
        self.stream: EventStream | None = None

    def abandon_stream(self) -> None:
        if self.stream is not None:
            self.stream.is_abandoned = True
        self.stream = None


class WatcherGroup:
    """All watches that are shared by the clients assigned to one node."""

    def __init__(
        self,
        system: System,
        nodes: Sequence[Node],
        home: str,
        key_prefix: str,
        await_result: AwaitResult,
        start_thread: Callable[[Callable[[], object], str], None],
    ) -> None:
        """Creates the group. `key_prefix` is this run's prefix for all keys. It is removed from the events' keys."""
        self._system = system
        self._nodes = nodes
        self._key_prefix = key_prefix
        self._await_result = await_result
        self._start_thread = start_thread
        self._stream_names = (f"{home}#{number}" for number in itertools.count(1))
        self._names_lock = threading.Lock()
        self._watchers: dict[tuple[str, int], Watcher] = {}
        self._newest_revision = 0

    def poll(self, prefix: str, request: WatchRequest, node: Node) -> tuple[str, dict[str, Any]]:
        """Fetches the events that a watch has received since the last call. Returns (name of serving node, events).

        A watch keeps one stream of events open between calls. If no stream is open, this method opens one to `node`. If
        the stream has failed, this call still returns the remaining events, and the next call raises the error.

        The events have the format of `checker/models/revisions/watch.py`.
        """
        deadline = time.monotonic() + node.seconds * WAIT_SHARE_OF_TIMEOUT
        watcher = self._watchers.setdefault((prefix, request.watcher), Watcher())
        if request.until is not None:
            # Make a connection attempt time out before the wait for events does. Otherwise, an unresponsive node would
            # not cause an error, and would look like a watch that has stopped delivering events.
            node = replace(node, seconds=min(node.seconds / 2, MAX_CONNECT_SECONDS))
        with watcher.lock:
            if request.resume or request.jump is not None:
                watcher.abandon_stream()
            if request.jump is not None:
                watcher.next_revision = max(FIRST_REVISION, self._newest_revision + 1 + request.jump)
            if watcher.stream is None:
                watcher.stream = self._open_stream(prefix, watcher.next_revision, node)
            stream = watcher.stream
            with stream.changed:
                self._await_events(watcher, stream, request.until, deadline)
                return stream.node.name, self._take_events(watcher, stream)

    def _open_stream(self, prefix: str, start: int, node: Node) -> EventStream:
        with self._names_lock:
            name = next(self._stream_names)
        stream = EventStream(name, node, start)
        self._start_thread(partial(stream.read_to_end, self._system, self._nodes, prefix, self._await_result), "watch")
        return stream

    def _await_events(self, watcher: Watcher, stream: EventStream, until: int | None, deadline: float) -> None:
        if until is None:
            stream.changed.wait_for(lambda: stream.events or stream.error, POLL_SECONDS)
        elif watcher.next_revision <= until:
            stream.changed.wait_for(
                lambda: stream.error or (stream.events and stream.events[-1].revision >= until),
                deadline - time.monotonic(),
            )

    def _take_events(self, watcher: Watcher, stream: EventStream) -> dict[str, Any]:
        events, stream.events = stream.events, []
        result: dict[str, Any] = {"events": [self._encode_event(event) for event in events]}
        result |= {"stream": stream.name, "start": stream.start, "offset": stream.taken_count}
        if events and not stream.taken_count:
            get_statement_log().request_kinds.update(stream.request_kinds)
        stream.taken_count += len(events)
        if events:
            newest_revision = max(event.revision for event in events)
            watcher.next_revision = max(watcher.next_revision, newest_revision + 1)
            self._newest_revision = max(self._newest_revision, newest_revision)
        if isinstance(stream.error, Compacted) and stream.error.revision > watcher.next_revision:
            watcher.next_revision = stream.error.revision
            watcher.abandon_stream()
            result["compacted"] = True
        elif stream.error is not None and not events:
            watcher.abandon_stream()
            raise stream.error
        if (kept_versions := getattr(self._system, "kept_versions", None)) is not None:
            if type(kept_versions) is not int or kept_versions < 1:
                raise WatchContractError(f"needs an int above 0 as `kept_versions`, not {format_value(kept_versions)}")
            result["kept_versions"] = kept_versions
        return {**result, "next": watcher.next_revision}

    def _encode_event(self, event: Change | Progress) -> Any:
        if isinstance(event, Progress):
            return {"progress": event.revision}
        key = str(stringify_bytes_and_big_ints(event.key)).removeprefix(self._key_prefix)
        return [event.revision, key, convert_numeric_strings_to_ints(event.value)]
