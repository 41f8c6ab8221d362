"""What an adapter says about a store: how a node starts, who leads, and what a client does. The whole of it: docs/systems.md.

Standard library and msgspec alone: this module is imported in the environment of each adapter.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from email.message import Message
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.http_connection import HttpConnection, ensure_parsed_headers

LINEARIZABLE, SEQUENTIAL, SESSIONS, STALE_READS = "linearizable", "sequential", "sessions", "stale reads"
CONSISTENCY_MODELS = (LINEARIZABLE, SEQUENTIAL, SESSIONS, STALE_READS)
"""What a store may promise its clients, the strongest first."""


class NotDone(Exception):
    """Raised by an operation that certainly did not happen and never will. Another node is asked then."""

    def __init__(self, reason: object = "", *, leader: str = "", final: bool = False) -> None:
        """`leader`: who can do it, if the store said so: its name, or its address as the store writes it (a URL, HOST:PORT or HOST).

        `final`: no other node would answer otherwise.
        """
        super().__init__(str(reason))
        self.leader = str(leader or "")
        self.final = final


class Doubt(Exception):
    """Raised where nobody knows whether it happened, and where trying again would not tell (see `System.repeats`)."""


class RolledBack(NotDone):
    """Raised by `transact` if the store has rolled the transaction back, as after a deadlock: none of its steps took effect."""

    def __init__(self, reason: object = "rolled back") -> None:
        super().__init__(reason, final=True)


class Unreachable(NotDone):
    """Nobody answered there at all."""


class Differs(NotDone):
    """Raised by `cas` instead of returning False, where the store says which value it met."""

    def __init__(self, found: object) -> None:
        super().__init__("cas-mismatch", final=True)
        self.found = found


@dataclass(frozen=True)
class Node:
    """One node, as everybody reaches it: other nodes, clients and itself."""

    name: str  # n1, n2, ...
    number: int  # 1, 2, ...
    host: str  # an IP address that is its own: all ports are free
    port: int  # that of its clients: `System.port`
    data: Path  # a folder of its own, empty at the first start
    seconds: float = field(default=1.0, compare=False)  # how long this call may take
    client: str = field(default="", compare=False)  # who asks: c0, c1, ...; "": no client
    operation: int = field(default=0, compare=False)  # its number, which is the same each time that it is tried
    first_start: bool = field(default=True, compare=False)  # for `command`, asked before each start if it looks at this

    @property
    def address(self) -> str:
        """HOST:PORT for its clients."""
        return f"{self.host}:{self.port}"


@dataclass(frozen=True)
class Members:
    """Who is in the cluster, as a node has it. `index` grows with each configuration; `settled`: no change goes on."""

    index: int
    settled: bool
    voters: Sequence[str]
    learners: Sequence[str] = ()


@dataclass(frozen=True)
class Position:
    """How far a node is: the last entry that it has applied, the one up to which its snapshot reaches, the first of its log."""

    applied: int
    snapshot: int
    first: int


class System:
    """A store under test: subclass it in a file of your own. docs/systems.md has an example, and all methods; what is not there is not asked.

    What clients do gets what `connect` returned, and may be `async`. Whatever it raises means that nobody knows whether it happened;
    only a failed `connect`, or NotDone, means that it did not. None of it repeats anything, nor do the libraries that it calls.
    """

    port: int = 8000
    """Where a node listens for its clients."""
    promises: str = LINEARIZABLE
    """What the store promises: one of PROMISES, or an isolation level such as "snapshot isolation". It is judged by that."""
    tempo: float = 1.0
    """How much longer than usual faults last, for a store that takes long to notice one: 1 means a new leader in a second.

    Where it is 1, it is measured in each run: as long as the store takes to replace a leader."""
    packages: Sequence[str] = ()
    """Debian packages that bring its programs: to tell what to install, and for containers if no image is named below."""
    image: str = ""
    """The container image with its programs, by name; `prepare` may set it."""
    dockerfile: str = ""
    """The same, to be built: the path of a Dockerfile, seen from the adapter's file. It may copy what lies in its own folder."""
    environment: Mapping[str, str] = {}
    """Variables of the nodes' environment, on top of that of the harness. If they differ, it may be a method: environment(node)."""
    workloads: Sequence[str] = ()
    """What clients do in a run that does not say it. Where this is empty, the methods of the adapter decide."""
    run_as: str = ""
    """The user as which nodes run if Splitbrain runs as root, for stores that refuse that. What is in `node.data` belongs to it."""
    patience: float = 1.0
    """For how many seconds clients wait for an answer, on average."""
    durable: bool = True
    """Whether a node that was killed still has what it had; if not, nodes are killed only where that is asked for."""
    survives_power_cuts: bool = True
    """Whether the store promises to keep acknowledged updates through a power cut. If not, chaos makes no power cuts."""
    fails_fast: bool = False
    """Whether a node may end by itself when it cannot go on safely, and counts on being started again. Else that is a violation."""
    events: bool = False
    """Whether nodes write protocol events to their standard output, as docs/node.md has them."""
    repeats: bool = False
    """Whether an operation may be tried again although nobody knows what came of it: the store knows it by `node.operation`."""
    moves: bool = True
    """Whether a client asks another node if its own cannot do an operation. False: it stays, as in a session with that node."""
    build: str = ""
    """What `--build` names; "" where it was not given."""
    repository: str = ""
    """The folder with the store's sources, as seen from the adapter's file, in a git repository: `--build git:REVISION` tests any revision of it."""
    make: Sequence[object] = ()
    """The command that builds the store in that folder, such as ("cargo", "build", "--release")."""
    source: Path = Path()
    """The folder with the sources under test, which `make` has built: `repository`, or the same folder of another revision."""
    settings: Mapping[str, Any] = {}
    """What `--set NAME=VALUE` can change: {"flush": 1, "level": ("weak", "strong")}. A tuple has all values that are allowed, the default first.

    An adapter that runs finds the chosen values here. It also finds what is known of the run, `cluster` (local or docker), `run` (a word
    of its own), `seed` and `node_count` (not while a campaign only inspects the adapter), and what `prepare` returned."""

    # These declarations have no defaults here, which would hide an older adapter's attributes of the same names.
    varied: Mapping[str, Sequence[Any]]
    """Settings whose values chaos chooses by the seed: {"snapshot_count": (10, 100, 10_000)}."""
    maintenance: Sequence[str]
    """Names of methods `action(self, node)` that must not change the data, such as a compaction. Faults call them."""
    log_errors: Sequence[str]
    """Regular expressions for lines in a node's log that are findings, in addition to the default patterns."""
    log_ignore: Sequence[str]
    """Regular expressions for lines in a node's log that are never findings."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        """The command line that starts a node; it is also used after a kill. Files of settings go into `node.data`."""
        raise NotImplementedError(f"{type(self).__name__} has no method command(node, nodes), which starts a node")

    def prepare(self) -> Mapping[str, Any]:
        """Called once before a run: makes the build ready that `self.build` names. What it returns is added to `settings`.

        Under `facts` may stand what is to be kept with the run: `digest`, `revision`, and so on.
        """
        return {}

    def version(self) -> Sequence[object]:
        """A command that says which version of the store this is, such as ["etcd", "--version"]; for the report."""
        return []

    def begin(self, nodes: Sequence[Node]) -> None:
        """Called once, when all nodes serve: creates a table, or waits until a failover would work."""

    def connect(self, node: Node, nodes: Sequence[Node]) -> Any:
        """A client's connection to a node, for the operations. What fails here certainly changed nothing."""
        return node

    def disconnect(self, client: Any) -> Any:
        """Ends a connection that `connect` has made, after an operation that failed. Operations do not wait for it."""
        return getattr(client, "close", lambda: None)()

    def one_by_one(self: Any, client: Any, steps: Sequence[Any], lists: object) -> list[Any]:
        """For `transact`: does each step by the method that does it alone, and returns them all."""
        done = []
        for what, key, value in steps:
            if what == "r":
                done.append((what, key, (self.elements if lists else self.read)(client, key)))
            else:
                (self.append if what == "append" else self.write)(client, key, value)
                done.append((what, key, value))
        return done


class _Sent:
    """What was sent for one operation, in whichever thread: `async` methods run in another one than their client."""

    def __init__(self, address: str) -> None:
        self.address = address  # of whoever was asked last, or was connected to: HOST:PORT
        self.anything = False
        self.status = 0  # of the last answer
        self.last: Answer | None = None


_mine = threading.local()  # of each client: its connections
_operation: ContextVar[_Sent | None] = ContextVar("operation", default=None)


def begin_operation(address: str = "") -> None:
    """An operation of this thread begins: nothing has been sent for it. `address`: where its connection leads."""
    _operation.set(_Sent(address))


def record_connect_event(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook, which hears where libraries connect to for an operation."""
    if event == "socket.connect" and (sent := _operation.get()) and isinstance(arguments[1], tuple):
        sent.address = "{}:{}".format(*arguments[1])


def last_contacted_address() -> str:
    """The address to which this client's operation went last; "" if it is not known."""
    sent = _operation.get()
    return sent.address if sent else ""


class Answer:
    """What a node answered."""

    def __init__(self, status: int, headers: Message | bytes, content: bytes) -> None:
        self._headers = headers
        self._status, self._content = status, content
        self.refuses = status >= 300  # until somebody has looked: see `overlooked`
        self.asked = False  # whether somebody has looked at the status itself

    @cached_property
    def headers(self) -> Message:
        """The HTTP headers: `headers["Content-Type"]`, however the node spells the name."""
        return ensure_parsed_headers(self._headers)

    @property
    def status(self) -> int:
        """The HTTP status."""
        self.refuses, self.asked = False, True
        return self._status

    @property
    def content(self) -> bytes:
        """What it says, as it came."""
        self.refuses = False
        return self._content

    @property
    def json(self) -> Any:
        """The content, read as JSON."""
        try:
            return msgspec.json.decode(self.content)
        except (ValueError, msgspec.DecodeError):
            pass  # `json` is slower, but accepts more (NaN, UTF-16), and raises the errors that adapters expect
        return json.loads(self.content)


def ignored_error_status() -> int:
    """The status of the last answer to this client's operation, if it is an error at which the adapter has not looked; else 0.

    Such an operation must not count as done: that would accuse a store that has said the opposite.
    """
    sent = _operation.get()
    last = sent.last if sent else None
    return last.status if last and last.refuses else 0


def last_response_status() -> int:
    """The status of the last answer to this client's operation; 0 if there was none."""
    sent = _operation.get()
    return sent.status if sent else 0


def unchecked_error_status() -> int:
    """The status of that answer, if it is an error and the adapter has looked at its content alone; else 0."""
    sent = _operation.get()
    return sent.status if sent and sent.last and not sent.last.asked and sent.status >= 300 else 0


def ask(
    node: Node,
    method: str,
    path: str,
    body: Any = None,
    headers: Mapping[str, str] | None = None,
    *,
    port: int = 0,
) -> Answer:
    """One HTTP request with a JSON body, over a connection that is kept, and never repeated. Any status is an answer.

    `port`: another one than that of the node's clients.

    Raises Unreachable, which is NotDone, if nobody listens there and nothing of this operation had been sent before; else
    OSError or HTTPException. In threads that the adapter starts itself it is always one of these.
    """
    operation = _operation.get()
    sent = operation or _Sent("")
    kept: dict[tuple[str, int], HttpConnection] = _mine.__dict__.setdefault("connections", {})
    where = (node.host, port or node.port)
    try:
        connection = kept.pop(where, None) or HttpConnection(*where, node.seconds)
    except OSError as error:
        # An earlier request of the same operation has left, or may have: this thread is the adapter's own.
        if operation is None or sent.anything:
            raise
        raise Unreachable("connect-failed") from error
    sent.anything, sent.status, sent.address = True, 0, "{}:{}".format(*where)
    try:
        typed = {}
        if body is not None and not isinstance(body, bytes):
            body, typed = json.dumps(body).encode(), {"Content-Type": "application/json"}
        response = connection.exchange(method, path, body, {**typed, **(headers or {})}, node.seconds)
    except BaseException:
        connection.close()
        raise
    if response.will_close:
        connection.close()
    else:
        kept[where] = connection
    sent.status = response.status
    told = sent.last = Answer(response.status, response.headers, response.content)
    return told
