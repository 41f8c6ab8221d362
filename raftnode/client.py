"""Clients of the node's HTTP API over httpx, a synchronous and an asynchronous one with the same operations.

An operation is sent until it is answered or its time is up: to the leader, which nodes name, and under one idempotency
key. An error says whether it certainly did not happen. What each operation does stands in `operations.py`.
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
from .operations import Attempt, CasMismatchError, KvError, Operations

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


def _blocking(operation: Callable[Concatenate[Operations, P], Plan[T]]) -> Callable[Concatenate[Client, P], T]:
    """An operation that returns once it is done."""

    @wraps(operation)
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return carry_out(operation(self._operations, *args, **kwargs), self._send, time.sleep)

    return method


def _awaited(
    operation: Callable[Concatenate[Operations, P], Plan[T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    """The same for asyncio."""

    @wraps(operation)
    async def method(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(operation(self._operations, *args, **kwargs))

    return method


class Client:
    """A client of one cluster; not for several threads. Use as a context manager, or call `close`.

    Every operation raises `KvError` if it does not succeed; `definite` says whether it certainly did not happen.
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
        """`endpoints`: node id to base URL, at least one; the client learns of the others, and of those that come later.
        `deadline_seconds`: for one operation with all its attempts.

        `on_attempt` is told of each request of an operation, with the life of the request as the node tells it. `token`: the
        cluster's, where it asks for one. `authority`: the PEM file of who signed the nodes' certificates; "": those that httpx trusts.
        """
        self._operations = Operations(endpoints, deadline_seconds, time.monotonic_ns, on_attempt)
        self._http = httpx.Client(**_settings(token, authority), transport=transport)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._http.close()

    get = _blocking(Operations.get)
    put = _blocking(Operations.put)
    delete = _blocking(Operations.delete)
    cas = _blocking(Operations.cas)
    append = _blocking(Operations.append)
    txn = _blocking(Operations.txn)
    batch = _blocking(Operations.batch)
    scan = _blocking(Operations.scan)
    transfer = _blocking(Operations.transfer)
    change = _blocking(Operations.change)
    members = _blocking(Operations.members)
    snapshot = _blocking(Operations.snapshot)
    status = _blocking(Operations.status)
    ready = _blocking(Operations.ready)
    log = _blocking(Operations.log)

    def items(self, prefix: str = "") -> Iterator[Item]:
        """All keys with this prefix and their values, page after page: the store may change between two pages."""
        page = self.scan(prefix, limit=MAX_PAGE_ITEMS)
        yield from page.items
        while page.next is not None:
            page = self.scan(prefix, after=page.next, limit=MAX_PAGE_ITEMS)
            yield from page.items

    def _send(self, wanted: Try) -> Got:
        try:
            return _got(wanted, self._http.request(**_sent(self._operations, wanted)))
        except httpx.TransportError as error:
            return _unanswered(wanted, error)


class AsyncClient:
    """As `Client`, for asyncio; tasks may share it. Use as an asynchronous context manager, or await `close`.

    Operations that are under way at once are written under a session each.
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
        """See `Client`."""
        self._operations = Operations(endpoints, deadline_seconds, time.monotonic_ns, on_attempt)
        self._http = httpx.AsyncClient(**_settings(token, authority), transport=transport)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        await self._http.aclose()

    get = _awaited(Operations.get)
    put = _awaited(Operations.put)
    delete = _awaited(Operations.delete)
    cas = _awaited(Operations.cas)
    append = _awaited(Operations.append)
    txn = _awaited(Operations.txn)
    batch = _awaited(Operations.batch)
    scan = _awaited(Operations.scan)
    transfer = _awaited(Operations.transfer)
    change = _awaited(Operations.change)
    members = _awaited(Operations.members)
    snapshot = _awaited(Operations.snapshot)
    status = _awaited(Operations.status)
    ready = _awaited(Operations.ready)
    log = _awaited(Operations.log)

    async def items(self, prefix: str = "") -> AsyncIterator[Item]:
        """See `Client.items`."""
        page = await self.scan(prefix, limit=MAX_PAGE_ITEMS)
        for item in page.items:
            yield item
        while page.next is not None:
            page = await self.scan(prefix, after=page.next, limit=MAX_PAGE_ITEMS)
            for item in page.items:
                yield item

    async def _run(self, plan: Plan[T]) -> T:
        got: Got | None = None
        try:
            while True:
                wanted = plan.send(got)
                if isinstance(wanted, Pause):
                    await asyncio.sleep(wanted.time / 1e9)
                    got = None
                else:
                    got = await self._send(wanted)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            plan.close()  # a task that is cancelled gives its session back

    async def _send(self, wanted: Try) -> Got:
        seconds = wanted.time / 1e9
        try:
            async with asyncio.timeout(seconds):
                return _got(wanted, await self._http.request(**_sent(self._operations, wanted)))
        except httpx.TransportError as error:
            return _unanswered(wanted, error)
        except TimeoutError:
            return Got(wanted.node, error="broken", body={"message": f"no answer within {seconds:g} s"})


def _settings(token: str, authority: str) -> dict[str, Any]:
    """What both clients tell httpx."""
    secured = {"verify": ssl.create_default_context(cafile=authority)} if authority else {}
    headers = {"authorization": f"Bearer {token}"} if token else {}
    return {"follow_redirects": False, "trust_env": False, "headers": headers, **secured}


def _sent(operations: Operations, wanted: Try) -> dict[str, Any]:
    """A request as httpx takes it."""
    request = wanted.request
    return {
        "method": request.method,
        "url": operations.addresses.urls[wanted.node] + request.path,
        "content": request.content,
        "headers": {"idempotency-key": request.key} if request.key else {},
        "timeout": wanted.time / 1e9,
    }


def _got(wanted: Try, answer: httpx.Response) -> Got:
    location, members = (answer.headers.get(name, "") for name in ("location", "x-raft-members"))
    return understood(wanted.node, answer.status_code, answer.content, location, members)


def _unanswered(wanted: Try, error: httpx.TransportError) -> Got:
    """A request without an answer: where no connection came about it was certainly not sent."""
    about = {"message": str(error) or type(error).__name__}
    if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout):
        return Got(wanted.node, error="unreachable", sent=False, body=about)
    return Got(wanted.node, error="broken", body={"message": f"{type(error).__name__} {error}".strip()})
