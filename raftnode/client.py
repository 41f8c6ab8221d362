"""Synchronous and asynchronous clients for the node's HTTP API. Both use httpx and have the same operations.

A client retries an operation until it gets a result or the deadline passes. It follows redirects to the leader, and
uses the same idempotency key for all attempts. Every error states whether the operation certainly did not happen. The
operations are defined in `client_operations.py`.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import httpx

from .attempts import Got, Pause, Plan, Try, carry_out, understood
from .bodies import (
    MAX_PAGE_ITEMS,
    AppendOp,
    CasOp,
    Condition,
    DeleteOp,
    Found,
    GetOp,
    Item,
    LogPage,
    Members,
    NodeBody,
    Page,
    PutOp,
    Readiness,
    Result,
    Status,
    Step,
    TxnDone,
)
from .client_operations import Attempt, CasMismatchError, KvError, Operations

__all__ = [
    "AppendOp",
    "AsyncClient",
    "Attempt",
    "CasMismatchError",
    "CasOp",
    "Client",
    "Condition",
    "DeleteOp",
    "Found",
    "GetOp",
    "Item",
    "KvError",
    "LogPage",
    "Members",
    "NodeBody",
    "Page",
    "PutOp",
    "Readiness",
    "Result",
    "Status",
    "Step",
    "TxnDone",
]

P = ParamSpec("P")
T = TypeVar("T")
Watcher = Callable[[Attempt], None]


def _make_blocking_method(
    operation: Callable[Concatenate[Operations, P], Plan[T]],
) -> Callable[Concatenate[Client, P], T]:
    """Wraps a generator method of `Operations` as a blocking method of `Client`."""

    @wraps(operation)
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return carry_out(operation(self._operations, *args, **kwargs), self._send, time.sleep)

    return method


def _make_async_method(
    operation: Callable[Concatenate[Operations, P], Plan[T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    """Wraps a generator method of `Operations` as a coroutine method of `AsyncClient`."""

    @wraps(operation)
    async def method(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(operation(self._operations, *args, **kwargs))

    return method


class Client:
    """A client for one cluster. It is not thread-safe. Use it as a context manager, or call `close`.

    An operation that fails raises `KvError`, whose `definite` is true if the operation certainly did not happen.
    """

    def __init__(
        self,
        endpoints: Mapping[str, str],
        *,
        deadline_seconds: float = 10.0,
        transport: httpx.BaseTransport | None = None,
        on_attempt: Watcher | None = None,
        token: str = "",
        authority: str = "",
    ) -> None:
        """Creates a client. Connections are opened on first use.

        Args:
            endpoints: Maps at least one node id to its base URL. The client discovers the other nodes, including those
                that join later.
            deadline_seconds: The time limit for one operation, including all of its attempts.
            transport: Replaces the default transport of httpx.
            on_attempt: Is called after each HTTP request of an operation, with the node's trace of that request.
            token: The cluster's bearer token, if the cluster requires one.
            authority: A PEM file with the certificate authority that signed the nodes' certificates. By default, the
                client trusts the same authorities as httpx.
        """
        self._operations = Operations(endpoints, deadline_seconds, time.monotonic_ns, on_attempt)
        self._http = httpx.Client(**_make_httpx_options(token, authority), transport=transport)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _type: type[BaseException] | None, _error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._http.close()

    get = _make_blocking_method(Operations.get)
    put = _make_blocking_method(Operations.put)
    delete = _make_blocking_method(Operations.delete)
    cas = _make_blocking_method(Operations.cas)
    append = _make_blocking_method(Operations.append)
    txn = _make_blocking_method(Operations.txn)
    batch = _make_blocking_method(Operations.batch)
    scan = _make_blocking_method(Operations.scan)
    transfer = _make_blocking_method(Operations.transfer)
    change = _make_blocking_method(Operations.change)
    members = _make_blocking_method(Operations.members)
    snapshot = _make_blocking_method(Operations.snapshot)
    status = _make_blocking_method(Operations.status)
    ready = _make_blocking_method(Operations.ready)
    log = _make_blocking_method(Operations.log)

    def items(self, prefix: str = "") -> Iterator[Item]:
        """Yields all items whose key has this prefix.

        The items are fetched one page at a time, so they are not a consistent snapshot of the store.
        """
        page = self.scan(prefix, limit=MAX_PAGE_ITEMS)
        yield from page.items
        while page.next is not None:
            page = self.scan(prefix, after=page.next, limit=MAX_PAGE_ITEMS)
            yield from page.items

    def _send(self, instruction: Try) -> Got:
        try:
            return _decode_response(
                instruction, self._http.request(**_make_request_arguments(self._operations, instruction))
            )
        except httpx.TransportError as error:
            return _classify_transport_error(instruction, error)


class AsyncClient:
    """The asyncio version of `Client`. Use it as an asynchronous context manager, or await `close`.

    Tasks may share one client. Each concurrent write uses a separate session.
    """

    def __init__(
        self,
        endpoints: Mapping[str, str],
        *,
        deadline_seconds: float = 10.0,
        transport: httpx.AsyncBaseTransport | None = None,
        on_attempt: Watcher | None = None,
        token: str = "",
        authority: str = "",
    ) -> None:
        """Creates a client. The arguments are the same as for `Client`."""
        self._operations = Operations(endpoints, deadline_seconds, time.monotonic_ns, on_attempt)
        self._http = httpx.AsyncClient(**_make_httpx_options(token, authority), transport=transport)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, _type: type[BaseException] | None, _error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        await self._http.aclose()

    get = _make_async_method(Operations.get)
    put = _make_async_method(Operations.put)
    delete = _make_async_method(Operations.delete)
    cas = _make_async_method(Operations.cas)
    append = _make_async_method(Operations.append)
    txn = _make_async_method(Operations.txn)
    batch = _make_async_method(Operations.batch)
    scan = _make_async_method(Operations.scan)
    transfer = _make_async_method(Operations.transfer)
    change = _make_async_method(Operations.change)
    members = _make_async_method(Operations.members)
    snapshot = _make_async_method(Operations.snapshot)
    status = _make_async_method(Operations.status)
    ready = _make_async_method(Operations.ready)
    log = _make_async_method(Operations.log)

    async def items(self, prefix: str = "") -> AsyncIterator[Item]:
        """Yields all items whose key has this prefix, like `Client.items`."""
        page = await self.scan(prefix, limit=MAX_PAGE_ITEMS)
        for item in page.items:
            yield item
        while page.next is not None:
            page = await self.scan(prefix, after=page.next, limit=MAX_PAGE_ITEMS)
            for item in page.items:
                yield item

    async def _run(self, plan: Plan[T]) -> T:
        last_result: Got | None = None
        try:
            while True:
                instruction = plan.send(last_result)
                if isinstance(instruction, Pause):
                    await asyncio.sleep(instruction.time / 1e9)
                    last_result = None
                else:
                    last_result = await self._send(instruction)
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            # Run the generator's cleanup code. If a write was cancelled, this makes its client session available to
            # later writes.
            plan.close()

    async def _send(self, instruction: Try) -> Got:
        timeout_seconds = instruction.time / 1e9
        try:
            async with asyncio.timeout(timeout_seconds):
                return _decode_response(
                    instruction, await self._http.request(**_make_request_arguments(self._operations, instruction))
                )
        except httpx.TransportError as error:
            return _classify_transport_error(instruction, error)
        except TimeoutError:
            return Got(instruction.node, error="broken", body={"message": f"no response within {timeout_seconds:g} s"})


def _make_httpx_options(token: str, authority: str) -> dict[str, Any]:
    """Returns the keyword arguments for both `httpx.Client` and `httpx.AsyncClient`."""
    options: dict[str, Any] = {"follow_redirects": False, "trust_env": False}
    if authority:
        options["verify"] = ssl.create_default_context(cafile=authority)
    if token:
        options["headers"] = {"authorization": f"Bearer {token}"}
    return options


def _make_request_arguments(operations: Operations, instruction: Try) -> dict[str, Any]:
    """Returns the keyword arguments for the `request` method of an httpx client."""
    request = instruction.request
    headers = {}
    if request.key:
        headers["idempotency-key"] = request.key
    return {
        "method": request.method,
        "url": operations.addresses.urls[instruction.node] + request.path,
        "content": request.content,
        "headers": headers,
        "timeout": instruction.time / 1e9,
    }


def _decode_response(instruction: Try, response: httpx.Response) -> Got:
    location = response.headers.get("location", "")
    members = response.headers.get("x-raft-members", "")
    return understood(instruction.node, response.status_code, response.content, location, members)


def _classify_transport_error(instruction: Try, error: httpx.TransportError) -> Got:
    """Converts an httpx exception into a failed attempt. Only a failure to connect proves that nothing was sent."""
    if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout):
        message = str(error) or type(error).__name__
        return Got(instruction.node, error="unreachable", sent=False, body={"message": message})
    return Got(instruction.node, error="broken", body={"message": f"{type(error).__name__} {error}".strip()})
