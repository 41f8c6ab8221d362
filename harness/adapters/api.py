"""The adapter API: how a store's nodes start, which node is the leader, and how clients send operations.

See docs/reference/adapters.md. This module is imported in each adapter's environment, so it uses only the standard
library and msgspec.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from email.message import Message
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, SupportsIndex, TypeAlias, overload

import msgspec

from splitbrain.harness.adapters.declarations.roles import Role
from splitbrain.harness.adapters.http_connection import HttpConnection, parse_headers_if_raw
from splitbrain.harness.adapters.protocols.declaration import MaybeAwaitable, declaration_only
from splitbrain.harness.adapters.protocols.operations import (
    SupportsCas,
    SupportsDelete,
    SupportsList,
    SupportsRegister,
    SupportsTransactions,
)
from splitbrain.workloads.invariants import InvariantWorkload

LINEARIZABLE = "linearizable"
SEQUENTIAL = "sequential"
SESSIONS = "sessions"
STALE_READS = "stale reads"
READ_AFTER_WRITE = "read-after-write"
CONSISTENCY_MODELS = (LINEARIZABLE, SEQUENTIAL, SESSIONS, STALE_READS, READ_AFTER_WRITE)
"""The consistency models that a store can declare besides isolation levels."""


class NotDone(Exception):
    """The operation certainly did not take effect and never will. The client then tries another node."""

    def __init__(self, reason: object = "", *, leader: str = "", final: bool = False) -> None:
        """Creates the error.

        Args:
            reason: the error message for the history.
            leader: the node to which the store redirects, as a node name, a URL, HOST:PORT or HOST.
            final: True if every other node would respond in the same way, so that the client need not try them.
        """
        super().__init__(str(reason))
        self.leader = str(leader or "")
        self.final = final


class OutcomeUnknown(Exception):
    """The operation may or may not have taken effect, and the client must not retry it.

    Most adapters never need this exception, because any unexpected exception is recorded as "outcome unknown" too.

    It is for adapters that set `System.deduplicates_retries`. Their clients retry an update after an unexpected
    exception, and rely on the store to recognize the duplicate. Raise this to prevent a retry if the store could not
    tell whether the first attempt took effect.
    """


class RolledBack(NotDone):
    """The store has rolled a transaction back, for example after a deadlock. None of its steps took effect."""

    def __init__(self, reason: object = "rolled back") -> None:
        super().__init__(reason, final=True)


class Unreachable(NotDone):
    """The client could not connect to the node, so no request was sent."""


class CasMismatch(NotDone):
    """A compare-and-set failed because the key held the value `found` instead of the expected one.

    An adapter's `cas` can simply return False. If the store says which value it found, raise this to pass that value
    on.
    """

    def __init__(self, found: object) -> None:
        super().__init__("cas-mismatch", final=True)
        self.found = found


@dataclass(frozen=True)
class Node:
    """Describes a node to the adapter's methods: its name, address and data folder, and the current call's timeout."""

    name: str
    """The node's name, such as n1. If the adapter declares roles, nodes are named after them, such as db or app2."""
    number: int
    """The node's number, starting at 1. Each kind of node (role) is numbered separately."""
    host: str
    """An IP address that only this node uses, so all of its ports are free."""
    port: int
    """The port for clients, which is `System.port` or the port of the node's role."""
    data: Path
    """The node's data directory. It is empty at the first start."""
    seconds: float = field(default=1.0, compare=False)
    """The timeout of the current call."""
    client: str = field(default="", compare=False)
    """The client that makes the call (c0, c1, ...), or "" if the harness itself makes it."""
    operation: int = field(default=0, compare=False)
    """The number of the client's operation. All attempts of an operation have the same number."""
    first_start: bool = field(default=True, compare=False)
    """Whether the node has never run. If an adapter reads this field, its `command` is called before each start."""
    role: str = field(default="", compare=False)
    """The name of the node's role, or "" if the adapter declares no roles."""
    serves_clients: bool = field(default=True, compare=False)
    """Whether clients send operations to the node."""

    @property
    def address(self) -> str:
        """The HOST:PORT at which the node serves clients."""
        return f"{self.host}:{self.port}"


class Nodes(tuple[Node, ...]):
    """All nodes of a cluster that has several kinds of nodes (roles). `nodes["db"]` lists those with the role `db`."""

    __slots__ = ()

    @overload
    def __getitem__(self, key: SupportsIndex) -> Node: ...
    @overload
    def __getitem__(self, key: slice) -> tuple[Node, ...]: ...
    @overload
    def __getitem__(self, key: str) -> list[Node]: ...
    def __getitem__(self, key: SupportsIndex | slice | str) -> Node | Sequence[Node]:
        if not isinstance(key, str):
            return super().__getitem__(key)
        if nodes := [node for node in self if node.role == key]:
            return nodes
        roles = ", ".join(dict.fromkeys(node.role for node in self))
        raise KeyError(f"there is no role {key!r}; the roles are {roles}")


AllNodes: TypeAlias = Any
"""A `Sequence[Node]`, which is a `Nodes` if the adapter has roles. An adapter may annotate it as either."""


@dataclass(frozen=True)
class Members:
    """The cluster's membership, as one node knows it."""

    index: int
    """A number that grows with each new configuration."""
    settled: bool
    """Whether the configuration is committed, and no membership change is in progress."""
    voters: Sequence[str]
    learners: Sequence[str] = ()


@dataclass(frozen=True)
class Position:
    """The log indexes that describe a node's progress."""

    applied: int
    """The index of the last log entry that the node has applied."""
    snapshot: int
    """The index of the last log entry that the node's snapshot includes."""
    first: int
    """The index of the first entry that is still in the node's log."""


def readiness_check(method: Callable[[Any, Node], object]) -> Callable[[Any, Node], object]:
    """Decorates an adapter's method `ready(node)`, so that a node counts as started only once `ready` returns true.

    An adapter with `roles` or `compose` needs no decorator: its method `ready` is always used.
    """
    method.is_readiness_check = True  # type: ignore[attr-defined]
    return method


@declaration_only
class SupportsLeader(Protocol):
    """For a store that elects a leader. Faults then target the leader, and a pass requires a failover."""

    def is_leader(self, node: Node, /) -> MaybeAwaitable[int | None]:
        """Returns the node's term if it is the leader, or True if the store has no terms. Otherwise returns False."""


class System:
    """The base class of adapters. docs/systems.md has an example.

    Protocols such as `SupportsQueue` declare the optional methods. Name them as further base classes to have a type
    checker compare the signatures.

    The methods for operations get the result of `connect` as their first argument, and may be `async`. Any exception
    means that the outcome is unknown. Only `NotDone` or a failed `connect` means that the operation did not take
    effect. Neither these methods nor the libraries that they call may retry a request.
    """

    port: int = 8000
    """The port at which a node listens for clients."""
    consistency_model: str = LINEARIZABLE
    """The store's guarantee: one of CONSISTENCY_MODELS, or an isolation level such as "snapshot isolation"."""
    time_scale: float = 1.0
    """The factor by which faults and the harness's waits are lengthened for a slow store.

    The default, 1, suits a store that elects a new leader within a second. With that default, each run also measures
    how long the store takes to replace a leader, and lengthens its timeouts accordingly.
    """
    packages: Sequence[str] = ()
    """The Debian packages with the store's programs. Error messages name them, and the default image installs them."""
    image: str = ""
    """The name of a container image with the store's programs. `prepare` may set it."""
    dockerfile: str = ""
    """The path of a Dockerfile that builds the nodes' image, relative to the adapter's file.

    The Dockerfile's folder is the build context.
    """
    environment: Any = {}  # noqa: RUF012 - It is never changed in place.
    """A dict of additional environment variables. If they differ by node, define a method `environment(node)`."""
    workloads: Sequence[str | InvariantWorkload] = ()
    """The workloads to run if the user does not pass `--workload`.

    Each entry is a workload's name, an `InvariantWorkload`, or a Python file next to the adapter. If there are no
    entries, Splitbrain chooses workloads that the adapter's methods support.
    """
    run_as: str = ""
    """The user that runs the nodes and owns `node.data` if Splitbrain runs as root.

    Set this for a store that refuses to run as root.
    """
    client_timeout_seconds: float = 1.0
    """The average time for which a client waits for a response."""
    durable: bool = True
    """Whether a node keeps its data when it is killed. If not, nodes are killed only if `--faults` says so."""
    survives_power_cuts: bool = True
    """Whether acknowledged updates survive a power cut. If not, `--faults chaos` omits power cuts by default."""
    survives_first_start_crash: bool = True
    """Whether a node that is killed during its very first start comes up without an operator's help."""
    survives_minority_loss: bool | None = None
    """Whether updates succeed again, within the recovery timeout, while a minority of the nodes is down or cut off.

    True makes an outage a violation, and False a caveat. With None, the store must serve as it has been seen to."""
    survives_hung_disk: bool = False
    """Whether updates succeed again, within the recovery timeout, while the leader's disk hangs."""
    survives_deaf_leader: bool = False
    """Whether updates succeed again, within the recovery timeout, while the leader can send but not receive."""
    recovery_timeout_seconds: float | None = None
    """How long the store may take to serve again after the last fault. None means 20 s times `time_scale`."""
    fails_fast: bool = False
    """Whether a node may exit when it cannot continue safely, and expects a restart. If not, an exit is a violation."""
    removal_is_final: bool = False
    """Whether a removed member cannot return with its data. It is wiped, and started with `join` once it is added."""
    joins_by_itself: bool = False
    """Whether a new node asks the cluster to add it. With `removal_is_final`, it then starts before it is listed."""
    can_remove_leader: bool = True
    """Whether `change_members` can remove the leader. If not, faults remove a follower in its place."""
    events: bool = False
    """Whether nodes log Raft events, such as votes and commits, to standard output in the format of docs/node.md."""
    deduplicates_retries: bool = False
    """Whether the store recognizes a retry by `node.operation`, so that an indeterminate update may be sent again."""
    client_is_tested: bool = False
    """Whether the client library is part of the system under test. The adapter check then allows it to retry."""
    tries_other_nodes: bool = True
    """Whether a client may try another node if its own node fails. Set this to False if sessions are tied to a node."""
    host_ports: Sequence[int] = ()
    """The ports of this machine that the test may connect to, such as that of a helper. Others are refused."""
    build: str = ""
    """The value of `--build`, or "" if the option was not given."""
    repository: str | Path = ""
    """The store's source folder in a git clone, relative to the adapter's file. It enables `--build git:REVISION`."""
    make: Sequence[object] = ()
    """The command that builds the store in its source folder, such as ("cargo", "build", "--release")."""
    source: Path = Path()
    """The folder with the built sources under test: `repository`, or the same folder in another revision."""
    settings: Mapping[str, Any] = {}
    """The settings that `--set NAME=VALUE` can change, such as {"flush": 1, "level": ("weak", "strong")}.

    A tuple lists all allowed values, with the default first. During a run, this attribute holds the chosen values, the
    result of `prepare`, and metadata of the run: `cluster` (local or docker), `run` (a unique id), `seed` and
    `node_count`. `node_count` is missing while a campaign only inspects the adapter."""

    # The following attributes are optional.
    roles: Mapping[str, Role]
    """The different kinds of nodes, if they are not all alike: {"db": Role(port=5432), "app": Role(count=2)}."""
    faults: str
    """The default of `--faults`, such as "kill:cache,pause:app"."""
    varied: Mapping[str, Sequence[Any]]
    """The settings that a run with `--faults chaos` randomizes, each with its candidate values.

    An example is {"snapshot_count": (10, 100, 10_000)}.
    """
    maintenance: Sequence[str]
    """The names of adapter methods that perform maintenance, such as a compaction. The harness calls them as faults.

    Each method takes a node as its argument, and must not change the data that clients see.
    """
    custom_faults: Mapping[str, type[Any]]
    """Subclasses of `CustomFault` by their names in `--faults`, such as {"reshard": Reshard}."""
    request_kinds: Mapping[str, str]
    """The adapter's own kinds of request with their descriptions, such as {"value:large": "values of 1 MB"}.

    The adapter must not send those in `settings["disabled_requests"]`, and must work with all of them off.
    """
    skip_requests: Sequence[str] | Mapping[str, str]
    """The kinds of request that are never sent, such as ["cas:missing-key"]. A dict also gives the reasons."""
    external_requests: Sequence[str]
    """The kinds of request that a shipped client may send to an external cluster although they may harm its users."""
    full_store_errors: Sequence[str]
    """Regular expressions for the errors of a full external store, which end a run. They replace the defaults."""
    kept_versions: int
    """The number of changes that the store keeps for each key, if a watch may silently skip older ones."""
    log_errors: Sequence[str]
    """Regular expressions for lines in a node's log to report as errors, in addition to the default patterns."""
    log_ignore: Sequence[str]
    """Regular expressions for lines in a node's log that are never reported as errors."""
    expected_crashes: Sequence[str]
    """Regular expressions for the messages or signatures of the crashes that the store makes by design."""
    reuses_builds: bool
    """Whether `make` starts from another revision's build output. That is safe only if it notices every change."""
    build_outputs: Sequence[str]
    """All that a test reads below `source`, as paths or patterns. The cache keeps only these files of a revision."""

    # Type checkers compare these methods with their protocols in every adapter. The other protocols are opt-in, because
    # adapters also use names such as `send`, `start` and `transfer` for helpers and for operations of their own.
    if TYPE_CHECKING:
        read = SupportsRegister.read
        write = SupportsRegister.write
        cas = SupportsCas.cas
        delete = SupportsDelete.delete
        append = SupportsList.append
        elements = SupportsList.elements
        transact = SupportsTransactions.transact
        is_leader = SupportsLeader.is_leader

    def command(self, node: Node, nodes: AllNodes) -> Sequence[object]:
        """Returns the command line that starts or restarts a node. Configuration files belong in `node.data`."""
        raise NotImplementedError(f"{type(self).__name__} has no method command(node, nodes), which starts a node")

    def prepare(self) -> Mapping[str, Any]:
        """Runs once before the nodes start. Override it to download or build the store, for example.

        `self.build` holds the store version that the user chose with `--build`. The returned dict is added to
        `settings`. Under the key `facts`, it may hold a dict of metadata to save with the run, such as `digest` and
        `revision`.
        """
        return {}

    def version(self) -> Sequence[object]:
        """Returns a command that prints the store's version for the report, such as ["etcd", "--version"]."""
        return []

    def begin(self, nodes: AllNodes) -> Any:
        """Initializes the store once all nodes accept connections, for example by creating a table.

        It may also wait until the cluster is ready for a failover.
        """

    def connect(self, node: Node, nodes: AllNodes) -> Any:
        """Returns a client's connection to a node. If this method raises, the operation did not take effect."""
        return node

    def disconnect(self, client: Any) -> Any:
        """Closes a client's connection after a failed operation. This method runs in the background."""
        return getattr(client, "close", lambda: None)()

    def execute_steps(self: Any, client: Any, steps: Sequence[Any], lists: object) -> list[Any]:
        """Runs a transaction's steps one by one with `read`, `write`, `elements` or `append`.

        Returns the steps, with the value of each read filled in.
        """
        completed_steps = []
        for kind, key, value in steps:
            if kind == "r":
                read = self.elements if lists else self.read
                completed_steps.append((kind, key, read(client, key)))
            else:
                update = self.append if kind == "append" else self.write
                update(client, key, value)
                completed_steps.append((kind, key, value))
        return completed_steps


class HttpResponse:
    """A node's response to `http_request`.

    This object remembers whether the adapter has read the status or the body. If the adapter reads neither part of an
    error response, the harness knows that the error was ignored.
    """

    def __init__(self, status: int, headers: Message | bytes, content: bytes) -> None:
        self._status = status
        self._headers = headers
        self._content = content
        self.is_ignored_error = status >= 300
        self.was_status_read = False

    @cached_property
    def headers(self) -> Message:
        """The HTTP headers. Their names are case-insensitive."""
        return parse_headers_if_raw(self._headers)

    @property
    def status(self) -> int:
        """The HTTP status code."""
        self.is_ignored_error = False
        self.was_status_read = True
        return self._status

    @property
    def content(self) -> bytes:
        """The raw body."""
        self.is_ignored_error = False
        return self._content

    @property
    def json(self) -> Any:
        """The body, decoded as JSON."""
        try:
            return msgspec.json.decode(self.content)
        except (ValueError, msgspec.DecodeError):
            # The `json` module is slower, but accepts more (NaN, UTF-16) and raises the errors that adapters expect.
            pass
        return json.loads(self.content)


class _OperationTrace:
    """Records which servers an operation has contacted, whether it has sent a request, and its last response.

    The current trace is kept in a context variable. A thread-local variable would not work, because an adapter's
    `async` methods run in the event loop's thread, and not in the thread of the client that started the operation.
    """

    def __init__(self, address: str) -> None:
        self.last_address = address
        self.addresses: set[str] = set()
        self.has_sent_request = False
        self.last_status = 0
        self.last_response: HttpResponse | None = None


_thread_state = threading.local()
_current_trace: ContextVar[_OperationTrace | None] = ContextVar("operation", default=None)


def start_operation_trace(address: str = "") -> None:
    """Starts to record which address this thread's next operation contacts, and which HTTP responses it gets.

    If the operation will reuse an open connection, `address` is the HOST:PORT of that connection.
    """
    _current_trace.set(_OperationTrace(address))


def record_socket_connect_address(event: str, arguments: tuple[Any, ...]) -> None:
    """Notes which address the current operation connects to, even if a third-party client library opens the socket.

    This function is installed as an audit hook, so Python calls it for every `socket.connect`.
    """
    if event == "socket.connect" and (trace := _current_trace.get()) and isinstance(arguments[1], tuple):
        trace.last_address = "{}:{}".format(*arguments[1])
        trace.addresses.add(trace.last_address)


def addresses_contacted_by_current_operation() -> set[str]:
    """Returns each HOST:PORT to which the current operation has opened a connection or sent an HTTP request."""
    trace = _current_trace.get()
    return trace.addresses if trace else set()


def last_contacted_address() -> str:
    """Returns the HOST:PORT that the current operation contacted last, or "" if that is not known."""
    trace = _current_trace.get()
    return trace.last_address if trace else ""


def get_last_http_status() -> int:
    """Returns the HTTP status of the response to the current operation's last request, or 0 if there was none."""
    trace = _current_trace.get()
    return trace.last_status if trace else 0


def get_http_error_ignored_by_adapter() -> int:
    """Returns the status of the last HTTP response if it was an error that the adapter ignored. Otherwise returns 0.

    An operation that ignored an error must not count as successful. The checker would otherwise blame the store,
    although the store had reported the failure.
    """
    trace = _current_trace.get()
    if trace and trace.last_response and trace.last_response.is_ignored_error:
        return trace.last_response.status
    return 0


def get_http_error_unread_by_adapter() -> int:
    """Returns the status of the last HTTP response if it is 300 or above and the adapter never looked at the status.

    Otherwise returns 0. An adapter that reads only the body may mistake an error response for a result.
    """
    trace = _current_trace.get()
    if trace and trace.last_response and not trace.last_response.was_status_read and trace.last_status >= 300:
        return trace.last_status
    return 0


def http_request(
    node: Node,
    method: str,
    path: str,
    body: Any = None,
    headers: Mapping[str, str] | None = None,
    *,
    port: int = 0,
) -> HttpResponse:
    """Sends one HTTP request over a keep-alive connection, without retries. Returns the response, whatever its status.

    `body` is sent as JSON unless it is bytes. `port` replaces the node's client port.

    Raises:
        Unreachable: connecting failed, and it is certain that the current operation has not sent anything yet. This
            is a subclass of `NotDone`.
        OSError, HTTPException: any other failure. The operation may or may not have taken effect.
    """
    trace = _current_trace.get()
    idle_connections: dict[tuple[str, int], HttpConnection] = _thread_state.__dict__.setdefault("connections", {})
    address = (node.host, port or node.port)
    try:
        connection = idle_connections.pop(address, None) or HttpConnection(*address, node.seconds)
    except OSError as error:
        # Connecting has failed, so this request was not sent. Normally, raise `Unreachable`, which tells the harness
        # that the whole operation had no effect. But re-raise the `OSError` if the operation may have sent another
        # request:
        # - `trace` has recorded an earlier request.
        # - `trace` is None, because the adapter started this thread itself. Requests from other threads are then
        #   unknown.
        if trace is None or trace.has_sent_request:
            raise
        raise Unreachable("connect-failed") from error
    trace = trace or _OperationTrace("")
    trace.has_sent_request = True
    trace.last_status = 0
    trace.last_address = "{}:{}".format(*address)
    trace.addresses.add(trace.last_address)
    try:
        default_headers = {}
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
            default_headers = {"Content-Type": "application/json"}
        response = connection.exchange(method, path, body, {**default_headers, **(headers or {})}, node.seconds)
    except BaseException:
        connection.close()
        raise
    if response.will_close:
        connection.close()
    else:
        idle_connections[address] = connection
    trace.last_status = response.status
    trace.last_response = HttpResponse(response.status, response.headers, response.content)
    return trace.last_response


def close_http_connection(node: Node) -> None:
    """Makes this thread's next `http_request` to the node use a new connection."""
    if connection := getattr(_thread_state, "connections", {}).pop((node.host, node.port), None):
        connection.close()
