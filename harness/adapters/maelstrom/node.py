"""Runs one node of a Maelstrom program, and relays messages between its standard streams and the network.

The adapter starts this file as a script, so it uses only the standard library. Messages cross the network as lines of
JSON over TCP. The client port opens once the program has responded to `init`. As in Maelstrom, a message between nodes
is dropped if it takes longer than MESSAGE_TTL_SECONDS, although TCP would deliver it late. Standard output is the
`MessageLog` of this node.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any

# The maximum age of a message between nodes. Older messages are dropped. The limit is shorter than a partition lasts,
# so that partitions lose messages instead of only delaying them. It is also long enough that a busy machine loses none.
MESSAGE_TTL_SECONDS = 1.5
RECONNECT_INTERVAL_SECONDS = 0.05
SLOW_INIT_WARNING_SECONDS = 10.0
MAX_QUEUED_MESSAGES_PER_PEER = 10_000
MAX_LINE_BYTES = 1 << 26
MAX_UNREAD_STDIN_BYTES = 1 << 26
MAX_LOGGED_FIELD_LENGTH = 400
MAX_MESSAGE_LOG_BYTES = 200 << 20
MSG_ID_FIELDS = frozenset({"msg_id", "in_reply_to"})
# The harness uses this Maelstrom client id for its own setup messages, such as `init` and `topology`.
HARNESS_CLIENT = "c0"
INIT_MSG_ID = 1
TOPOLOGY_MSG_ID = 2
SERVICE_NAMES = ("lin-kv", "seq-kv", "lww-kv", "lin-tso")

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
ConnectionHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]
Message = dict[str, Any]


class MessageLog:
    """Writes one line of JSON for each message that is sent or arrives. Only the sender logs the message's body."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._remaining_bytes = MAX_MESSAGE_LOG_BYTES

    def record_sent(self, message: Mapping[str, Any], **extra_fields: str) -> int:
        """Logs an outgoing message, and returns its timestamp in nanoseconds.

        The sender's name and this timestamp together serve as the message's ID.
        """
        now_ns = time.monotonic_ns()
        body = {name: _truncate_field(value) for name, value in message["body"].items()}
        # The report pairs requests with replies by using their message ids as dict keys. A program may use a list or an
        # object as an id, which cannot be a dict key, so convert those to text.
        for name in MSG_ID_FIELDS & body.keys():
            if isinstance(body[name], list | dict):
                body[name] = json.dumps(body[name])
        sender = _actual_sender(message)
        self._write_entry({"at": now_ns, "src": sender, "dest": message["dest"], **extra_fields, "body": body})
        return now_ns

    def record_arrival(self, message: Mapping[str, Any]) -> None:
        self._write_entry({"at": time.monotonic_ns(), "src": _actual_sender(message), "sent": message["sent"]})

    def _write_entry(self, entry: Mapping[str, Any]) -> None:
        """Writes a line with a single system call, because several processes may append to the same file."""
        line = json.dumps(entry).encode() + b"\n"
        self._remaining_bytes -= len(line)
        if self._remaining_bytes > 0:
            os.write(self._fd, line)


def _actual_sender(message: Mapping[str, Any]) -> str:
    """Returns the name of the node or client that really sent a message.

    The field `src` can be misleading: if a node forwards a client's request unchanged, `src` still names the client. So
    this module adds the field `by`, with the node's name, to each message that a node sends. That field takes
    precedence.
    """
    return str(message.get("by") or message["src"])


def _truncate_field(value: Any) -> Any:
    """Returns a field of a message's body, or only the start of its JSON if it is too long to be logged."""
    text = json.dumps(value)
    if len(text) <= MAX_LOGGED_FIELD_LENGTH:
        return value
    return f"{text[:MAX_LOGGED_FIELD_LENGTH]}... ({len(text)} characters)"


def encode_message(message: Mapping[str, Any]) -> bytes:
    return json.dumps(message).encode() + b"\n"


class PeerLink:
    """Sends messages to another node, or to Maelstrom's services such as `lin-kv`, without ever blocking.

    A message is dropped if the queue is full, or if it has waited for longer than MESSAGE_TTL_SECONDS.
    """

    def __init__(self, connect: Callable[[], Awaitable[Streams]], receive_replies: ConnectionHandler) -> None:
        self._connect = connect
        self._receive_replies = receive_replies
        self._queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(MAX_QUEUED_MESSAGES_PER_PEER)
        # The event loop keeps only weak references to tasks, so this object has to keep them alive.
        self._send_task = asyncio.create_task(self._send_queued_messages())
        self._receive_task: asyncio.Task[None] | None = None

    def enqueue_message(self, line: bytes) -> None:
        if not self._queue.full():
            self._queue.put_nowait((asyncio.get_running_loop().time() + MESSAGE_TTL_SECONDS, line))

    async def _send_queued_messages(self) -> None:
        writer: asyncio.StreamWriter | None = None
        while True:
            deadline, line = await self._queue.get()
            if deadline < asyncio.get_running_loop().time():
                continue
            try:
                async with asyncio.timeout_at(deadline):
                    if writer is None or writer.is_closing():
                        writer = await self._connect_with_retries()
                    writer.write(line)
                    await writer.drain()
            except (OSError, TimeoutError):
                if writer is not None:
                    writer.transport.abort()
                    writer = None

    async def _connect_with_retries(self) -> asyncio.StreamWriter:
        while True:
            try:
                reader, writer = await self._connect()
            except OSError:
                await asyncio.sleep(RECONNECT_INTERVAL_SECONDS)
                continue
            connection = writer.get_extra_info("socket")
            if connection.family == socket.AF_INET:
                # Limit retransmissions. By default, TCP retransmits for minutes, and would deliver very old messages
                # after a partition.
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(MESSAGE_TTL_SECONDS * 1000))
            self._receive_task = asyncio.create_task(self._receive_replies(reader, writer))
            return writer


class MaelstromRelay:
    """Connects one node's Maelstrom program to the other nodes, to the clients, and to services such as `lin-kv`."""

    def __init__(self, settings: Mapping[str, Any], program_stdin: asyncio.StreamWriter) -> None:
        self._settings = settings
        self._program_stdin = program_stdin
        self._name: str = settings["name"]
        self._message_log = MessageLog(sys.stdout.fileno())
        # Maps each sender to the connection on which its latest message arrived. Replies go out on that connection.
        self._reply_connections: dict[str, asyncio.StreamWriter] = {}
        self._client_connections: dict[str, asyncio.StreamWriter] = {}
        self._links: dict[str, PeerLink] = {}
        self._is_initialized = asyncio.Event()

    async def start_serving(self) -> None:
        """Opens the peer port and sends `init`. Opens the client port once the program has responded."""
        settings = self._settings
        host, client_port = settings["nodes"][self._name], settings["port"]
        peer_port = client_port + 1
        receive_from_peer = partial(self._receive_messages, ttl_seconds=MESSAGE_TTL_SECONDS + settings["latency"])
        await asyncio.start_server(receive_from_peer, host, peer_port, limit=MAX_LINE_BYTES)
        for name, peer_host in settings["nodes"].items():
            if name != self._name:
                connect = partial(asyncio.open_connection, peer_host, peer_port, limit=MAX_LINE_BYTES)
                self._links[name] = PeerLink(connect, receive_from_peer)
        connect_to_services = partial(asyncio.open_unix_connection, settings["services"], limit=MAX_LINE_BYTES)
        self._links |= dict.fromkeys(SERVICE_NAMES, PeerLink(connect_to_services, self._receive_messages))

        node_ids = list(settings["nodes"])
        self._send_as_harness({"type": "init", "msg_id": INIT_MSG_ID, "node_id": self._name, "node_ids": node_ids})
        try:
            await asyncio.wait_for(self._is_initialized.wait(), SLOW_INIT_WARNING_SECONDS)
        except TimeoutError:
            print_error(f"{self._name} has not responded to `init` in {SLOW_INIT_WARNING_SECONDS:g} s; still waiting")
            await self._is_initialized.wait()
        if settings["topology"]:
            self._send_as_harness({"type": "topology", "msg_id": TOPOLOGY_MSG_ID, "topology": settings["topology"]})
        receive_from_client = partial(self._receive_messages, is_client=True)
        await asyncio.start_server(receive_from_client, host, client_port, limit=MAX_LINE_BYTES)

    def _send_as_harness(self, body: Message) -> None:
        self._write_to_program({"src": HARNESS_CLIENT, "dest": self._name, "body": body})

    async def _receive_messages(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        is_client: bool = False,
        ttl_seconds: float = math.inf,
    ) -> None:
        """Passes the messages from one connection to the program, and drops those that are older than `ttl_seconds`."""
        try:
            async for line in reader:
                message = json.loads(line)
                if time.monotonic_ns() - message["sent"] > ttl_seconds * 1e9:
                    continue
                if message["dest"] != self._name:
                    # The message is addressed to a client. This node has forwarded that client's request to a peer, and
                    # the peer has replied. Pass the reply on to the client.
                    _send_reply(self._client_connections, message)
                    continue
                self._reply_connections[message["src"]] = writer
                if is_client:
                    self._client_connections[message["src"]] = writer
                self._message_log.record_arrival(message)
                self._write_to_program(message)
        except OSError:
            pass  # The peer has disconnected, so replies to it will be dropped.
        finally:
            writer.close()

    def _write_to_program(self, message: Message) -> None:
        if self._program_stdin.transport.get_write_buffer_size() < MAX_UNREAD_STDIN_BYTES:
            self._program_stdin.write(encode_message({name: message[name] for name in ("src", "dest", "body")}))

    async def relay_program_output(self, program_stdout: asyncio.StreamReader) -> None:
        """Routes the program's messages until it exits. Raises `ValueError` for a line that is not a valid message."""
        async for line in program_stdout:
            if line.strip():
                self._route_message(parse_message(self._name, line))

    def _route_message(self, message: Message) -> None:
        recipient, body = message["dest"], message["body"]
        if recipient == HARNESS_CLIENT and not self._is_initialized.is_set():
            if (body.get("type"), body.get("in_reply_to")) != ("init_ok", INIT_MSG_ID):
                expected = f'expected the type init_ok and "in_reply_to": {INIT_MSG_ID}'
                raise ValueError(f"{self._name} responded to `init` with {json.dumps(body)}; {expected}")
            self._is_initialized.set()
            return
        if recipient == HARNESS_CLIENT and body.get("in_reply_to") == TOPOLOGY_MSG_ID:
            return
        message["sent"] = self._message_log.record_sent(message)
        if recipient == self._name:
            self._message_log.record_arrival(message)
            self._write_to_program(message)
        elif recipient in self._links:
            enqueue = self._links[recipient].enqueue_message
            asyncio.get_running_loop().call_later(self._settings["latency"], enqueue, encode_message(message))
        else:
            _send_reply(self._reply_connections, message)


def _send_reply(connections: Mapping[str, asyncio.StreamWriter], message: Message) -> None:
    """Sends a message over its recipient's connection, or drops the message if that connection is closed."""
    connection = connections.get(message["dest"])
    if connection and not connection.is_closing():
        connection.write(encode_message(message))


def parse_message(node_name: str, line: bytes) -> Message:
    """Parses a line of a program's output. Raises `ValueError` with an explanation if the line is not a message."""
    excerpt = line.decode(errors="replace").strip()[:MAX_LOGGED_FIELD_LENGTH]
    try:
        message = json.loads(line)
    except ValueError as error:
        raise ValueError(
            f"{node_name} wrote to its standard output, but not as JSON: {excerpt!r};"
            " other output belongs on standard error"
        ) from error
    types = {"src": str, "dest": str, "body": dict}
    if not isinstance(message, dict) or any(not isinstance(message.get(key), kind) for key, kind in types.items()):
        raise ValueError(
            f"{node_name} wrote JSON that is not a message: {excerpt}; expected an object with src, dest and body"
        )
    return {**{key: message[key] for key in types}, "by": node_name}


def print_error(message: str) -> None:
    """Prints to standard error. If the node fails to start, the harness shows this output to the user."""
    print(message, file=sys.stderr, flush=True)


async def run_program(settings: Mapping[str, Any]) -> int:
    """Starts the program, relays its messages until it exits, and returns its exit status."""
    command = settings["command"]
    pipe = asyncio.subprocess.PIPE
    try:
        program = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=MAX_LINE_BYTES)
    except OSError as error:
        print_error(f"{command[0]} cannot be started: {error.strerror}")
        return 127
    assert program.stdin is not None
    assert program.stdout is not None
    relay = MaelstromRelay(settings, program.stdin)
    start_task = asyncio.create_task(relay.start_serving())
    output_task = asyncio.create_task(relay.relay_program_output(program.stdout))
    await asyncio.wait({start_task, output_task}, return_when=asyncio.FIRST_COMPLETED)
    if start_task.done():
        start_task.result()  # This call raises the error if a port could not be opened.
    try:
        await output_task
    except ValueError as error:
        print_error(str(error))
        program.kill()
        return 1
    status = await program.wait()
    print_error(f"the program of {settings['name']} exited unexpectedly (exit status {status})")
    return status if status >= 0 else 128 - status


async def main() -> None:
    """Runs the Maelstrom program, and exits with its status as soon as it ends. Messages in flight are dropped."""
    os._exit(await run_program(json.loads(sys.argv[1])))


if __name__ == "__main__":
    asyncio.run(main())
