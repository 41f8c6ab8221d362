"""A small HTTP store for tests of adapters: n1 (or PRIMARY) answers, the other nodes name it, and what was written outlives a kill.

small_store.py NAME HOST PORT DATA [OTHER_HOSTS...]. With other nodes, n1 answers 504 to an update, which it has made all the same, if it
reaches none of them. Standard library alone, and quick to start. It also listens at "socket" in the folder where it was started, past every network.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import threading
import time
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import TCPServer
from typing import Any

PRIMARY = os.environ.get("PRIMARY", "n1")
SHARDS = int(os.environ.get("SHARDS", "0"))  # if set, the keys are spread over this many nodes
LOCK_SECONDS = float(os.environ.get("LOCK_SECONDS", "0"))  # if set, updates take this long, and others get a 503
WRITE_LOCK = threading.Lock()


def owner_of(key: str) -> str:
    return f"n{zlib.crc32(key.encode()) % SHARDS + 1}" if SHARDS else PRIMARY


def is_locked() -> bool:
    """Holds the write lock for a while, unless another update has it."""
    if not WRITE_LOCK.acquire(blocking=False):
        return True
    time.sleep(LOCK_SECONDS)
    WRITE_LOCK.release()
    return False


class Store:
    """Registers and lists. What changes them is in the log before it is answered."""

    def __init__(self, log: Path) -> None:
        self.held: dict[str, Any] = {}
        self.lock = threading.Lock()
        for line in log.read_text().splitlines() if log.exists() else []:
            key, value = json.loads(line)
            self.held[key] = value
        self._log = log.open("a")

    def put(self, key: str, value: Any) -> None:
        self._log.write(json.dumps([key, value]) + "\n")
        self._log.flush()
        self.held[key] = value

    def step(self, what: str, key: str, value: str | None) -> list[Any]:
        """One step of a transaction."""
        if what != "r":
            self.put(key, value if what == "w" else [*(self.held.get(key) or []), value])
        return [what, key, self.held.get(key) if what == "r" else value]

    def do(self, what: str, key: str, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        """An answer's status and content."""
        with self.lock:
            if what == "txn":
                return 200, {"steps": [self.step(*step) for step in body["steps"]]}
            held = self.held.get(key)
            if what == "get":
                return (404, {}) if held is None else (200, {"value": held})
            if what == "cas" and held != body["expected"]:
                return 409, {}
            if what == "take":  # the first element of a list
                self.put(key, (held or [])[1:])
                return 200, {"value": held[0] if held else None}
            self.put(key, [*(held or []), body["element"]] if what == "append" else body["value"])
            return 200, {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    store: Store
    name = ""
    others: tuple[tuple[str, int], ...] = ()
    lent: tuple[str, Any] | None = None  # the element that this client has and has not confirmed, and its key

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        _, what, key = self.path.split("/", 2)
        if what == "health":
            self.say(200, {"leader": self.name == PRIMARY})
        elif self.name != owner_of(key):
            self.say(421, {"leader": owner_of(key)})
        elif LOCK_SECONDS and what != "get" and is_locked():
            self.say(503, {})
        elif what == "confirm":
            self.lent = None
            self.say(200, {})
        else:
            status, told = self.store.do("take" if what == "lend" else what, key, body)
            if what == "lend" and told["value"] is not None:
                self.lent = key, told["value"]
            self.say(
                *(504, {}) if what != "get" and self.others and not any(map(reaches, self.others)) else (status, told)
            )

    def finish(self) -> None:
        """The client is gone: what it has not confirmed comes back."""
        if self.lent:
            key, element = self.lent
            with self.store.lock:
                self.store.put(key, [element, *(self.store.held.get(key) or [])])
        super().finish()

    def say(self, status: int, body: dict[str, Any]) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        """Says nothing."""

    def address_string(self) -> str:
        return "somebody"


def reaches(place: tuple[str, int]) -> bool:
    try:
        socket.create_connection(place, 0.3).close()
    except OSError:
        return False
    return True


class HandlerBeside(Handler):
    disable_nagle_algorithm = False  # sockets in the file system have none


class Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 100

    def server_bind(self) -> None:
        """Without a look at the names of this machine, which can take seconds."""
        TCPServer.server_bind(self)


class BesideTheNetwork(Server):
    address_family = socket.AF_UNIX

    def get_request(self) -> tuple[socket.socket, Any]:
        return self.socket.accept()[0], ("", 0)


def main(name: str, host: str, port: str, data: str, *others: str) -> None:
    Handler.others = tuple((other, int(port)) for other in others)
    Handler.store, Handler.name = Store(Path(data, "log")), name
    beside = Path("socket")  # in this folder: the whole path may be too long for one
    beside.unlink(missing_ok=True)
    threading.Thread(target=BesideTheNetwork(str(beside), HandlerBeside).serve_forever, daemon=True).start()  # type: ignore[arg-type]
    Server((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
