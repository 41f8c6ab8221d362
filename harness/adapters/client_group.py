"""The clients of one place: each does one operation at a time through the adapter, and tries others where that is safe.

What an outcome means for the operation is decided in `harness/driver/worker.py`. Standard library and msgspec alone, as `loader.py`.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import math
import socket
import threading
import time
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from http.client import HTTPException
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.adapter_errors import is_programming_error
from splitbrain.harness.adapters.api import (
    Differs,
    Doubt,
    Node,
    NotDone,
    System,
    Unreachable,
    begin_operation,
    ignored_error_status,
    last_contacted_address,
    last_response_status,
    unchecked_error_status,
)
from splitbrain.harness.adapters.call_threads import CallThreads
from splitbrain.harness.adapters.loader import locate_thread, place_of, raised_at
from splitbrain.harness.adapters.return_values import (
    UNACKNOWLEDGED,
    find_result_error,
    normalize_result,
    normalize_value,
)
from splitbrain.harness.cluster import NANOSECONDS, Completion, OperationAttempt, OperationRequest

FIRST_BACKOFF_SECONDS, LONGEST_PAUSE = 0.04, 0.2  # seconds between two rounds in which no node could do it
# While no node serves, all clients wait and would ask the same nodes hundreds of times a second. So the clients of one
# place share what they learn: for these times, they skip a node that has just refused one of them. An operation's first
# attempt is never skipped. REFUSAL_SECONDS is short because some bugs show only in a new leader's first milliseconds.
UNREACHABLE_SECONDS = 0.1  # after a failed connection
REFUSAL_SECONDS = 0.03  # after NotDone; only for operations that have already asked every node
GRACE_SECONDS = 0.25  # beyond its deadline, for a method to come back
DISCONNECT_SECONDS = 10.0
BETWEEN_STACKS = 1.0  # seconds: all clients stand still while it is looked up where one of them hangs
LONGEST_WORDS = 200
CACHED_ADDRESSES = 256
READ_OPERATIONS = frozenset({"read", "elements", "read_pair", "members", "total", "messages", "contains", "balances"})
RECEIVE = "receive"
GIVES = READ_OPERATIONS | {RECEIVE}  # operations that are answered with a value
ABSENT = frozenset({404, 410})  # statuses that say that nothing is there
CALLERS = ("client_group.py:", "client_daemon.py:")  # the modules that call an adapter's methods
PLAIN_RESULTS = frozenset({type(None), bool, int, str, list})  # certainly not awaitable
CONNECT_FAILED = "connect-failed"
SOMEBODY_ELSE = "*"  # can do it: a node said so without a name

Done = Callable[[Completion], None]


class ClientGroup:
    """What the clients of one place share: the adapter, the nodes in their order, and who could do what others could not."""

    def __init__(
        self,
        system: System,
        nodes: Sequence[Node],
        home: str,
        on_completion: Done,
        on_contract_violation: Callable[[str], None] = lambda _says: None,
        prefix: str = "",
    ) -> None:
        """`broken` is called if the adapter breaks its contract, so that the run can show nothing about the store.

        `prefix` goes in front of every key and client name that the store sees.
        """
        self.prefix = prefix
        self.system, self.nodes, self.home, self.done, self.broken = (
            system,
            tuple(nodes),
            home,
            on_completion,
            on_contract_violation,
        )
        self.has_own_connect = getattr(system.connect, "__func__", None) is not System.connect
        self.file = Path(inspect.getfile(type(system)))
        self.nodes_by_name = {node.name: node for node in nodes}
        self.leader = ""
        self._unreachable_until = dict.fromkeys(self.nodes_by_name, 0.0)
        # Reads and updates are kept apart, because a node may serve reads while it refuses updates.
        self._refuses_until = {reads: dict.fromkeys(self.nodes_by_name, 0.0) for reads in (False, True)}
        self.loop: Any = None  # asyncio's event loop, once an `async` method has been called
        self.lock = threading.Lock()
        self._looked = 0.0
        self._logged_places: set[str] = set()
        self._places: dict[tuple[tuple[int, int], ...], str] = {}  # by the lines and instructions of a traceback
        self.resolve_node = lru_cache(CACHED_ADDRESSES)(self._find_node)

    def wait(self, result: Any, seconds: float) -> Any:
        """What a method returned, whether it is `async` or not."""
        if type(result) in PLAIN_RESULTS or not inspect.isawaitable(result):
            return result
        asyncio = importlib.import_module("asyncio")  # few adapters need it, and it is slow to import
        with self.lock:
            if self.loop is None:
                self.loop = asyncio.new_event_loop()
                threading.Thread(target=self.loop.run_forever, name="async", daemon=True).start()

        async def bounded() -> Any:
            async with asyncio.timeout(seconds):
                return await result

        return asyncio.run_coroutine_threadsafe(bounded(), self.loop).result()

    def place(self, error: BaseException, method: str) -> dict[str, Any]:
        """Returns where in the adapter an attempt failed. Places are cached: followers may refuse most attempts."""
        calls = []
        entry = error.__traceback__
        while entry is not None:
            calls.append((entry.tb_lineno, entry.tb_lasti))  # each access to its frame would call the audit hook
            entry = entry.tb_next
        key = tuple(calls)
        if key not in self._places:
            self._places[key] = raised_at(error, self.file)
        return {"method": method, "at": self._places[key]}

    def log_adapter_error(self, error: BaseException, method: str) -> str | None:
        """Returns a programming error of a method with its file and line, or None for any other error.

        The first traceback from each line goes to standard error, which is the run's adapter.log.
        """
        if not is_programming_error(error):
            return None
        place = raised_at(error, self.file)
        if place.startswith(CALLERS):  # the call itself failed, so the method's signature is wrong
            place = f"{place_of(getattr(self.system, method, None))}, in {method}"
        if place not in self._logged_places:
            self._logged_places.add(place)
            traceback.print_exception(error)
        message = f"{type(error).__name__}: {error}"[:LONGEST_WORDS].encode(errors="replace").decode()
        return f"{message} ({place})"

    def hangs(self, thread: int) -> str:
        """Where in the adapter a client hangs; "" if that was looked up for another one just before."""
        now = time.monotonic()
        if now < self._looked + BETWEEN_STACKS:
            return ""
        self._looked = now
        return locate_thread(thread, self.file)

    def start_client(self, requests: Iterator[OperationRequest]) -> AdapterClient:
        """A new client. The adapter of our own node brings a class for them, which needs no method for each operation."""
        made: AdapterClient = getattr(self.system, "_client", AdapterClient)(self, requests)
        return made

    def _find_node(self, told: str) -> str:
        """The node that a store calls by its name, or by its address: a URL, HOST:PORT or HOST; "" if there is none."""
        word = (told.partition("//")[2] or told).partition("/")[0]
        host = word.rpartition(":")[0] or word
        exact = [node.name for node in self.nodes if word in {node.name, node.address}]
        found = exact or [node.name for node in self.nodes if node.host == host]
        return found[0] if len(found) == 1 else ""

    def record_attempt(self, name: str, attempt: OperationAttempt, *, reads: bool) -> None:
        """Remembers whether a node has refused an attempt."""
        now, is_refused = time.monotonic(), not (attempt.status or attempt.sent)
        self._unreachable_until[name] = now + UNREACHABLE_SECONDS if attempt.error == CONNECT_FAILED else 0.0
        self._refuses_until[reads][name] = now + REFUSAL_SECONDS if is_refused else 0.0

    def refusing_nodes(self, *, reads: bool) -> set[str]:
        """Returns the nodes that have just refused such an operation."""
        now = time.monotonic()
        return {name for name, until in self._refuses_until[reads].items() if until > now}

    def after(self, node: str, named: str, asked: Collection[str]) -> str:
        """Who is asked after a node that could not do it: whom it named, who led, or the next one.

        Returns "" if all have been asked, or have just refused a connection.
        """
        if not self.system.moves:
            return ""
        now, names = time.monotonic(), list(self.nodes_by_name)
        place = names.index(node) + 1
        for name in (self.resolve_node(named), self.leader, *names[place:], *names[:place]):
            if name and name not in asked and self._unreachable_until[name] <= now:
                return name
        return ""


class AdapterClient:
    """One worker: a thread that takes operations; one that does not come back in time is given up, and another takes its place."""

    def __init__(self, home: ClientGroup, requests: Iterator[OperationRequest]) -> None:
        """`requests` blocks until there is a next one."""
        self._group = home
        self.requests = requests
        self.overdue_at = math.inf  # when the open operation must be given up, by time.monotonic()
        self._connections: dict[str, Any] = {}
        self._reached: dict[str, str] = {}  # the addresses to which these lead: libraries look for a leader, too
        self._open: OperationRequest | None = None
        self._made: list[OperationAttempt] = []  # of the open operation
        self._current_node = ""  # that is being asked
        self._waited = 0  # ns between attempts
        self._thread = 0
        self._lock = threading.Lock()
        threading.Thread(target=self._run, name="client", daemon=True).start()

    def given_up(self, now: float) -> Completion | None:
        """The operation that has outlasted its time, if one has: nobody knows what came of it, and this client is of no use."""
        with self._lock:
            request = self._open
            if request is None or now < self.overdue_at:
                return None
            self._open, self.overdue_at = None, math.inf
        place = {"method": request.f, "at": self._group.hangs(self._thread)}
        lost = OperationAttempt(self._current_node, error="timeout: the client did not return in time", body=place)
        return Completion(request.worker, request.op, (*self._made, lost), self._waited)

    def _run(self) -> None:
        self._thread = threading.get_ident()
        try:
            self._serve_requests()
        except msgspec.ValidationError as error:
            self._group.broken(f"a client got a malformed operation from the workload: {error}")

    def _serve_requests(self) -> None:
        for request in self.requests:
            with self._lock:
                self._made, self._current_node, self._waited = [], request.preferred_node or self._group.home, 0
                self._open = request
                self.overdue_at = time.monotonic() + request.deadline_ns / NANOSECONDS + GRACE_SECONDS
            attempts = self._operate_with_prefix(request)
            with self._lock:
                if self._open is not request:
                    break  # given up: another client has taken this one's place
                self._open, self.overdue_at = None, math.inf
            try:
                self._group.done(Completion(request.worker, request.op, tuple(attempts), self._waited))
            except (ValueError, OverflowError):  # it cannot cross the pipe, such as an integer of 65 bits
                unreadable = tuple(OperationAttempt(each.node, error="unreadable") for each in attempts)
                self._group.done(Completion(request.worker, request.op, unreadable, self._waited))
        for name in tuple(self._connections):
            self._drop(name)

    def _operate_with_prefix(self, request: OperationRequest) -> list[OperationAttempt]:
        """Runs an operation under the group's prefix. The store sees the prefix, the history does not."""
        prefix = self._group.prefix
        if not prefix:
            return self._run_attempts(request)
        # The id gets the prefix too, because stores recognize retries and lock holders by the client name in it.
        prefixed = msgspec.structs.replace(request, op=prefix + request.op, key=f"{prefix}{request.key}")
        if request.f != "transact":
            return self._run_attempts(prefixed)
        steps = [[what, f"{prefix}{key}", value] for what, key, value in request.value]
        attempts = self._run_attempts(msgspec.structs.replace(prefixed, value=steps))
        return [_with_keys_of(request, attempt) for attempt in attempts]

    def _run_attempts(self, request: OperationRequest) -> list[OperationAttempt]:
        """Attempts until one decides or the time is over. A client pauses only once no node is left to ask."""
        home, end = self._group, time.monotonic() + request.deadline_ns / NANOSECONDS
        reads = request.f.replace("-", "_") in READ_OPERATIONS
        name = request.preferred_node or (home.home if reads else home.leader or home.home)
        attempts = self._made
        pause, asked, sought = FIRST_BACKOFF_SECONDS, set[str](), False
        while (left := end - time.monotonic()) > 0:
            self._current_node = name
            attempt, named = self._attempt(request, name, min(left, request.attempt_timeout_ns / NANOSECONDS))
            if attempt.status:
                address = self._reached[name] = last_contacted_address()
                by = home.resolve_node(address)
                attempt = attempt if by in {"", name} else msgspec.structs.replace(attempt, served_by=by)
            attempts.append(attempt)
            refused = attempt.status == 0 and not attempt.sent
            home.record_attempt(name, attempt, reads=reads)
            if attempt.status or not (refused or reads or home.system.repeats):
                if not reads and not attempt.status:
                    home.leader = ""  # it may be paused, or cut off, while another leads
                elif attempt.status == 200 and sought and not reads:
                    home.leader = name
                break
            if refused and request.stop_at_refusal:
                break
            sought = sought or bool(named)
            if home.leader == name:
                home.leader = ""
            asked.add(name)
            following = home.after(name, named, asked)
            while not following and (left := end - time.monotonic()) > 0:
                self._back_off(min(pause, left))
                pause = min(pause * 2, LONGEST_PAUSE)
                asked = home.refusing_nodes(reads=reads)
                following = home.after(name, named, asked) if home.system.moves else name
            name = following
        return attempts

    def _back_off(self, seconds: float) -> None:
        """Lets time pass between attempts."""
        began = time.monotonic_ns()
        time.sleep(seconds)
        self._waited += time.monotonic_ns() - began

    def _attempt(self, request: OperationRequest, name: str, seconds: float) -> tuple[OperationAttempt, str]:
        """One call of the adapter's method; also who can do it instead, if this node said anything of that."""
        home = self._group
        who, _, number = request.op.rpartition("-")
        node = copy_node(home.nodes_by_name[name], seconds=max(seconds, 0.05), client=who, operation=int(number or 0))
        try:
            client = self._connected(node) if home.has_own_connect else node
        except Exception as error:  # noqa: BLE001 - whatever an adapter raises: nothing was asked yet
            elsewhere, place = _elsewhere(error) or _refused(error, node), home.place(error, "connect")
            attempt = OperationAttempt(
                name, error=describe_error(error), sent=False, definite=bool(elsewhere), body=place
            )
            return self._blame(attempt, error, "connect"), elsewhere
        begin_operation(self._reached.get(name, ""))
        try:
            result = home.wait(_call(home.system, request, client), seconds)
        except Differs as error:
            return OperationAttempt(
                name, 409, "cas-mismatch", definite=True, body={"actual": normalize_value(error.found)}
            ), ""
        except NotDone as error:
            if error.final:
                return OperationAttempt(
                    name, 409, describe_error(error), definite=True, body={"answered": last_response_status()}
                ), ""
            self._drop(name)  # whoever says that it may not is asked anew where to go
            elsewhere, place = _elsewhere(error), {**home.place(error, request.f), "answered": last_response_status()}
            return OperationAttempt(
                name, error=describe_error(error), sent=False, definite=bool(elsewhere), body=place
            ), elsewhere
        except Doubt as error:
            return OperationAttempt(name, 409, describe_error(error), body={}), ""
        except Exception as error:  # noqa: BLE001 - it may have happened, and its answer may still come over the old connection
            self._drop(name)
            about = {**home.place(error, request.f), "answered": last_response_status()}
            return self._blame(OperationAttempt(name, error=describe_error(error), body=about), error, request.f), ""
        wrong = ""
        if missed := ignored_error_status():
            wrong = f"did not look at an answer with status {missed}"
        elif (
            result is None
            and request.f.replace("-", "_") in GIVES
            and (status := unchecked_error_status())
            and status not in ABSENT
        ):
            wrong = f"took an answer with status {status} for a value"
        if wrong:
            return OperationAttempt(name, error=f"{_named(home.system, request)} {wrong}"), ""
        if wrong := find_result_error(request.f, result, request.value):
            home.broken(f"{_named(home.system, request)} {wrong}")
            return OperationAttempt(name, error="unreadable"), ""
        if request.f in {"cas", "cas-pair"} and result is False:
            return OperationAttempt(name, 409, "cas-refused", definite=True, body={}), ""
        if request.f == RECEIVE and result is not None:
            result = self._acknowledged(name, (result[0], _leave) if request.value else result, seconds)
        return OperationAttempt(name, 200, body={"value": normalize_result(request.f, result, request.value)}), ""

    def _blame(self, attempt: OperationAttempt, error: Exception, f: str) -> OperationAttempt:
        """Marks an attempt that failed through a programming error in the adapter.

        An adapter that stumbles over an HTTP error response is not blamed: the store has failed first.
        """
        status = last_response_status()
        if status >= 300 and status not in ABSENT:
            return attempt
        adapter_error = self._group.log_adapter_error(error, f.replace("-", "_"))
        if adapter_error is None:
            return attempt
        return msgspec.structs.replace(attempt, body={**attempt.body, "adapter_error": adapter_error})

    def _acknowledged(self, name: str, received: tuple[Any, Callable[[], Any]], seconds: float) -> Any:
        """Acknowledges an element that was received; returns what is recorded of it."""
        element, acknowledge = received
        doubtful = {UNACKNOWLEDGED: normalize_value(element)}
        self._made.append(OperationAttempt(name, 200, body={"value": doubtful}))  # all that is known if this hangs
        try:
            done = self._group.wait(acknowledge(), seconds) is not False and not ignored_error_status()
        except Exception as error:  # noqa: BLE001 - it may have arrived, and the store gives back what a lost client had
            done = False
            if not isinstance(error, Doubt):
                self._drop(name)
        self._made.pop()
        return element if done else doubtful

    def _connected(self, node: Node) -> Any:
        """The connection to a node. Where `connect` gives back a node, that is told how much time this call has."""
        kept = self._connections.get(node.name)
        if kept is None:
            home = self._group
            begin_operation()
            kept = self._connections[node.name] = home.wait(home.system.connect(node, home.nodes), node.seconds)
            self._reached[node.name] = last_contacted_address()
        return copy_node(kept, seconds=node.seconds, operation=node.operation) if isinstance(kept, Node) else kept

    def _drop(self, name: str) -> None:
        """Ends a connection. Libraries may take seconds for that, which no operation has."""
        kept = self._connections.pop(name, None)
        self._reached.pop(name, None)
        if kept is not None and not isinstance(kept, Node):
            threading.Thread(target=self._disconnect, args=(kept,), daemon=True).start()

    def _disconnect(self, connection: Any) -> None:
        with contextlib.suppress(Exception):  # it may be broken already
            self._group.wait(self._group.system.disconnect(connection), DISCONNECT_SECONDS)


def copy_node(node: Node, **changes: Any) -> Node:
    """Does what `dataclasses.replace` does in a fifth of the time, which matters since every attempt needs two copies."""
    if type(node) is not Node:
        return replace(node, **changes)  # an adapter's subclass may have its own constructor or slots
    copy = object.__new__(Node)
    copy.__dict__.update(node.__dict__, **changes)
    return copy


def _with_keys_of(transaction: OperationRequest, attempt: OperationAttempt) -> OperationAttempt:
    """Returns the attempt with the transaction's own keys in the steps of its result."""
    if attempt.status != 200:
        return attempt
    pairs = zip(transaction.value, attempt.body["value"], strict=True)
    steps = [[what, key, result[2]] for (what, key, _), result in pairs]
    return msgspec.structs.replace(attempt, body={**attempt.body, "value": steps})


def _elsewhere(error: BaseException) -> str:
    """Who can do it, by the word of a node that could not; "" if no node said so."""
    if isinstance(error, Unreachable) or not isinstance(error, NotDone):
        return ""
    return error.leader or SOMEBODY_ELSE


def _refused(error: BaseException, node: Node) -> str:
    """SOMEBODY_ELSE if the node is there, but lets no clients in, as a replica that listens at another port than the leader."""
    if isinstance(error, ConnectionRefusedError) or "refused" in str(error).lower():
        with contextlib.suppress(OSError), socket.create_connection((node.host, node.port), node.seconds):
            return SOMEBODY_ELSE
    return ""


def _method(system: System, request: OperationRequest) -> Callable[..., Any]:
    """The method that is named as the operation."""
    found: Callable[..., Any] = getattr(system, request.f.replace("-", "_"))
    return found


def _call(system: System, request: OperationRequest, client: Any) -> Any:
    """Calls the method of an operation, with its arguments as strings."""
    method, value = _method(system, request), request.value
    if request.f == "transact":  # its keys stand in its steps
        steps = [[None if each is None else str(each) for each in step] for step in value]
        return method(
            client, steps, *([request.keys_hold_lists] if len(inspect.signature(method).parameters) > 2 else [])
        )
    arguments = [] if value is None or request.f == RECEIVE else value if request.f.startswith("cas") else [value]
    if request.f == "transfer":
        arguments = [value["from"], value["to"], value["amount"]]
    return method(client, request.key, *map(str, arguments))


def _leave() -> None:
    """Acknowledges nothing, like a client that is lost: so `try` asks for it."""
    raise ConnectionError


def _named(system: System, request: OperationRequest) -> str:
    """The method of an operation as its author finds it: "read() (etcd.py:31)"."""
    method = _method(system, request)
    return f"{method.__name__}() ({place_of(method)})"


def describe_error(error: BaseException) -> str:
    """An error as a history keeps it: a word, and what else there is to say."""
    if isinstance(error, (NotDone, Doubt)):
        text = str(error) or type(error).__name__
    elif isinstance(error, TimeoutError):
        text = "timeout"
    elif isinstance(error, ConnectionRefusedError):
        text = CONNECT_FAILED
    elif isinstance(error, ConnectionError | HTTPException):
        text = f"broken: {type(error).__name__}"
    elif type(error) is OSError and error.errno is None:
        text = str(error)  # the adapter's own words: the code with which its store refused, as a rule
    else:
        text = f"{type(error).__name__}: {error}"
    return text[:LONGEST_WORDS].encode(errors="replace").decode()


def replace_overdue(clients: dict[int, AdapterClient], home: ClientGroup, now: float) -> None:
    """Replaces each client whose operation is overdue."""
    for worker, client in clients.items():
        if lost := client.given_up(now):
            clients[worker] = home.start_client(client.requests)
            home.done(lost)


def enforce_deadlines(clients: dict[int, AdapterClient], home: ClientGroup, calls: CallThreads | None = None) -> None:
    """Gives up operations and calls as soon as they are overdue, for as long as this process lives."""
    while True:
        now = time.monotonic()
        first_overdue_at = min(map(attrgetter("overdue_at"), clients.values()), default=math.inf)
        if first_overdue_at <= now:
            replace_overdue(clients, home, now)
        # Whatever begins from now on cannot be overdue before its grace period has passed.
        deadlines = [now + GRACE_SECONDS, first_overdue_at]
        if calls is not None:
            deadlines += calls.report_overdue(now)
        time.sleep(max(0.0, min(deadlines) - time.monotonic()))
