"""Runs one node of a Maelstrom program: starts it, and carries messages between its standard streams and the network.

The adapter (`adapter.py`) starts this file as a program of its own, so it needs the standard library alone. Messages cross the network
as lines of JSON over TCP. A node's door for clients opens once the program has answered `init`. What takes longer than PATIENCE from one node
to another is lost, as in Maelstrom, although TCP would bring it late. Standard output says what was sent and what arrived (`Diary`).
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

PATIENCE = 1.5  # seconds: shorter than partitions, longer than a busy machine needs
AGAIN = 0.05  # seconds between attempts to connect
MOST_WAITING = 10_000  # messages to one node
LONGEST_LINE = 1 << 26
MOST_UNREAD = 1 << 26  # bytes that a program has not read from its standard input
SLOW_START = 10.0
NUMBERS = frozenset({"msg_id", "in_reply_to"})
HARNESS = "c0"  # the client that asks before there are others
INIT, TOPOLOGY = 1, 2  # the numbers of its first requests
SERVICES = ("lin-kv", "seq-kv", "lww-kv", "lin-tso")
LONGEST_FIELD = 400
DIARY_BYTES = 200 << 20

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Hear = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]
Message = dict[str, Any]


class Diary:
    """Writes down messages, a JSON line each: those that left whole, of those that arrived who sent them when."""

    def __init__(self, file: int) -> None:
        self._file = file
        self._left = DIARY_BYTES

    def sent(self, message: Mapping[str, Any], **more: str) -> int:
        """Notes a message; when it left, which names it together with its sender."""
        at = time.monotonic_ns()
        body = {name: _short(value) for name, value in message["body"].items()}
        # Between nodes anything may stand there; whoever joins requests and answers compares it.
        body |= {name: json.dumps(body[name]) for name in NUMBERS & body.keys() if isinstance(body[name], list | dict)}
        self._write({"at": at, "src": _sender(message), "dest": message["dest"], **more, "body": body})
        return at

    def arrived(self, message: Mapping[str, Any]) -> None:
        """Notes that a message has arrived."""
        self._write({"at": time.monotonic_ns(), "src": _sender(message), "sent": message["sent"]})

    def _write(self, entry: Mapping[str, Any]) -> None:
        """In one call each: several processes may write to one file."""
        line = json.dumps(entry).encode() + b"\n"
        self._left -= len(line)
        if self._left > 0:
            os.write(self._file, line)


def _sender(message: Mapping[str, Any]) -> str:
    """The node that really sent a message: it may pass on that of a client in the client's name."""
    return str(message.get("by") or message["src"])


def _short(value: Any) -> Any:
    """A field of a body, or the beginning of what is too long to be kept each time that it is sent."""
    text = json.dumps(value)
    return value if len(text) <= LONGEST_FIELD else f"{text[:LONGEST_FIELD]}... ({len(text)} characters)"


def line_of(message: Mapping[str, Any]) -> bytes:
    """A message as it crosses the network, or a standard stream."""
    return json.dumps(message).encode() + b"\n"


class PeerLink:
    """The way to one other place. Never blocks whoever sends: what cannot leave in time is lost."""

    def __init__(self, connect: Callable[[], Awaitable[Streams]], hear: Hear) -> None:
        """`hear` reads what comes back."""
        self._connect, self._hear = connect, hear
        self._waiting: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(MOST_WAITING)
        self._tasks = [asyncio.create_task(self._run())]

    def send(self, line: bytes) -> None:
        """Takes a message on."""
        if not self._waiting.full():
            self._waiting.put_nowait((asyncio.get_running_loop().time() + PATIENCE, line))

    async def _run(self) -> None:
        writer: asyncio.StreamWriter | None = None
        while True:
            until, line = await self._waiting.get()
            if until < asyncio.get_running_loop().time():
                continue
            try:
                async with asyncio.timeout_at(until):
                    if writer is None or writer.is_closing():
                        writer = await self._connected()
                    writer.write(line)
                    await writer.drain()
            except (OSError, TimeoutError):
                if writer is not None:
                    writer.transport.abort()
                    writer = None

    async def _connected(self) -> asyncio.StreamWriter:
        while True:
            try:
                reader, writer = await self._connect()
            except OSError:
                await asyncio.sleep(AGAIN)
                continue
            if writer.get_extra_info("socket").family == socket.AF_INET:
                # Else the kernel would send again for minutes what a partition has kept back.
                writer.get_extra_info("socket").setsockopt(
                    socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(PATIENCE * 1000)
                )
            self._tasks[1:] = [asyncio.create_task(self._hear(reader, writer))]
            return writer


class MaelstromRelay:
    """Between a program and the others: nodes, clients and services."""

    def __init__(self, settings: Mapping[str, Any], program: asyncio.StreamWriter) -> None:
        """`program`: its standard input."""
        self._settings, self._program = settings, program
        self._diary = Diary(sys.stdout.fileno())
        self._callers: dict[str, asyncio.StreamWriter] = {}  # where answers go: the way that the last request came
        self._clients: dict[str, asyncio.StreamWriter] = {}  # those of them that are at this node's own door
        self._links: dict[str, PeerLink] = {}
        self._name: str = settings["name"]
        self.ready = asyncio.Event()

    async def open(self) -> None:
        """Opens the door for other nodes, starts the program's protocol, and opens the door for clients once it serves."""
        settings = self._settings
        host, port = settings["nodes"][self._name], settings["port"]
        from_nodes = partial(self.hear, patience=PATIENCE + settings["latency"])
        await asyncio.start_server(from_nodes, host, port + 1, limit=LONGEST_LINE)
        for name, address in settings["nodes"].items():
            if name != self._name:
                self._links[name] = PeerLink(
                    partial(asyncio.open_connection, address, port + 1, limit=LONGEST_LINE), from_nodes
                )
        path = settings["services"]
        to_services = PeerLink(partial(asyncio.open_unix_connection, path, limit=LONGEST_LINE), self.hear)
        self._links |= dict.fromkeys(SERVICES, to_services)
        self._tell({"type": "init", "msg_id": INIT, "node_id": self._name, "node_ids": list(settings["nodes"])})
        try:
            await asyncio.wait_for(self.ready.wait(), SLOW_START)
        except TimeoutError:
            complain(f"{self._name} has not answered `init` in {SLOW_START:g} s; still waiting")
            await self.ready.wait()
        if settings["topology"]:
            self._tell({"type": "topology", "msg_id": TOPOLOGY, "topology": settings["topology"]})
        await asyncio.start_server(partial(self.hear, at_door=True), host, port, limit=LONGEST_LINE)

    def _tell(self, body: Message) -> None:
        self._give({"src": HARNESS, "dest": self._name, "body": body})

    async def hear(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        at_door: bool = False,
        patience: float = math.inf,
    ) -> None:
        """Hands the program what comes over a connection, and clients the answers of nodes that their request was passed on to.

        `at_door`: it comes from a client; `patience`: what took longer is lost.
        """
        try:
            async for line in reader:
                message = json.loads(line)
                if time.monotonic_ns() - message["sent"] > patience * 1e9:
                    continue
                if message["dest"] != self._name:
                    _answer(self._clients, message)
                    continue
                self._callers[message["src"]] = writer
                if at_door:
                    self._clients[message["src"]] = writer
                self._diary.arrived(message)
                self._give(message)
        except OSError:
            pass  # whoever is there is gone; his answers are lost
        finally:
            writer.close()

    def _give(self, message: Message) -> None:
        if self._program.transport.get_write_buffer_size() < MOST_UNREAD:
            self._program.write(line_of({name: message[name] for name in ("src", "dest", "body")}))

    async def follow(self, output: asyncio.StreamReader) -> None:
        """Sends on what the program writes, until it ends. Raises `ValueError` for what is no message."""
        async for line in output:
            if line.strip():
                self._send(line)

    def _send(self, line: bytes) -> None:
        message = read_message(self._name, line)
        to, body = message["dest"], message["body"]
        if to == HARNESS and not self.ready.is_set():
            if (body.get("type"), body.get("in_reply_to")) != ("init_ok", INIT):
                wanted = f'expected the type init_ok and "in_reply_to": {INIT}'
                raise ValueError(f"{self._name} answered `init` with {json.dumps(body)}; {wanted}")
            self.ready.set()
            return
        if to == HARNESS and body.get("in_reply_to") == TOPOLOGY:
            return
        message["sent"] = self._diary.sent(message)
        if to == self._name:
            self._diary.arrived(message)
            self._give(message)
        elif to in self._links:
            asyncio.get_running_loop().call_later(self._settings["latency"], self._links[to].send, line_of(message))
        else:
            _answer(self._callers, message)


def _answer(callers: Mapping[str, asyncio.StreamWriter], message: Message) -> None:
    """Sends a message back to who asked; lost if he is gone."""
    caller = callers.get(message["dest"])
    if caller and not caller.is_closing():
        caller.write(line_of(message))


def read_message(name: str, line: bytes) -> Message:
    """What a program wrote, if it is a message. Raises `ValueError` with what it should have been."""
    shown = line.decode(errors="replace").strip()[:LONGEST_FIELD]
    try:
        message = json.loads(line)
    except ValueError as error:
        raise ValueError(
            f"{name} wrote to its standard output, but not as JSON: {shown!r}; other output belongs on standard error"
        ) from error
    kinds = {"src": str, "dest": str, "body": dict}
    if not isinstance(message, dict) or any(not isinstance(message.get(key), kind) for key, kind in kinds.items()):
        raise ValueError(
            f"{name} wrote JSON that is not a message: {shown}; expected an object with src, dest and body"
        )
    return {**{key: message[key] for key in kinds}, "by": name}


def complain(sentence: str) -> None:
    """Says it where the harness looks when a node does not start."""
    print(sentence, file=sys.stderr, flush=True)


async def run(settings: Mapping[str, Any]) -> int:
    """Serves until the program ends; its exit status."""
    command = settings["command"]
    pipe = asyncio.subprocess.PIPE
    try:
        program = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=LONGEST_LINE)
    except OSError as error:
        complain(f"{command[0]} cannot be started: {error.strerror}")
        return 127
    assert program.stdin is not None
    assert program.stdout is not None
    relay = MaelstromRelay(settings, program.stdin)
    opening, following = asyncio.create_task(relay.open()), asyncio.create_task(relay.follow(program.stdout))
    await asyncio.wait({opening, following}, return_when=asyncio.FIRST_COMPLETED)
    if opening.done():
        opening.result()  # raises what kept the doors shut
    try:
        await following
    except ValueError as error:
        complain(str(error))
        program.kill()
        return 1
    status = await program.wait()
    complain(f"the program of {settings['name']} ended by itself (exit status {status})")
    return status if status >= 0 else 128 - status


async def main() -> None:
    """Ends with the program, at once: nobody waits for what was under way."""
    os._exit(await run(json.loads(sys.argv[1])))


if __name__ == "__main__":
    asyncio.run(main())
