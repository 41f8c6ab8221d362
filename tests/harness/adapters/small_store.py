"""A small HTTP store for tests of adapters: small_store.py NAME HOST PORT DATA [OTHER_HOSTS...]

The node n1 (or PRIMARY) serves all requests, and the other nodes redirect to it. Data survives a kill. If OTHER_HOSTS
are given and none of them is reachable, the primary applies an update but responds with status 504. The store also
listens at the Unix socket "socket" in its working directory, which no network fault affects. It uses only the standard
library, so that it starts quickly.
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
SHARDS = int(os.environ.get("SHARDS", "0"))  # If this is set, the keys are spread over this many nodes.
# If this is set, an update takes this long, and concurrent updates get the status 503.
LOCK_SECONDS = float(os.environ.get("LOCK_SECONDS", "0"))
WRITE_LOCK = threading.Lock()


def owner_of(key: str) -> str:
    return f"n{zlib.crc32(key.encode()) % SHARDS + 1}" if SHARDS else PRIMARY


def is_write_lock_busy() -> bool:
    """Holds the write lock for a while, unless another update has it."""
    if not WRITE_LOCK.acquire(blocking=False):
        return True
    time.sleep(LOCK_SECONDS)
    WRITE_LOCK.release()
    return False


class Store:
    """Registers and lists. Each update is written to the log before the response is sent."""

    def __init__(self, log: Path) -> None:
        self.values: dict[str, Any] = {}
        self.lock = threading.Lock()
        for line in log.read_text().splitlines() if log.exists() else []:
            key, value = json.loads(line)
            self.values[key] = value
        self._log = log.open("a")

    def put(self, key: str, value: Any) -> None:
        self._log.write(json.dumps([key, value]) + "\n")
        self._log.flush()
        self.values[key] = value

    def apply_step(self, action: str, key: str, value: str | None) -> list[Any]:
        """Applies one step of a transaction, and returns the completed step."""
        if action != "r":
            self.put(key, value if action == "w" else [*(self.values.get(key) or []), value])
        return [action, key, self.values.get(key) if action == "r" else value]

    def do(self, action: str, key: str, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        """Applies a request, and returns the status and body of the response."""
        with self.lock:
            if action == "txn":
                return 200, {"steps": [self.apply_step(*step) for step in body["steps"]]}
            value = self.values.get(key)
            if action == "get":
                return (404, {}) if value is None else (200, {"value": value})
            if action == "cas" and value != body["expected"]:
                return 409, {}
            if action == "take":  # This action removes and returns the first element of a list.
                self.put(key, (value or [])[1:])
                return 200, {"value": value[0] if value else None}
            self.put(key, [*(value or []), body["element"]] if action == "append" else body["value"])
            return 200, {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    store: Store
    name = ""
    others: tuple[tuple[str, int], ...] = ()
    unconfirmed: tuple[str, Any] | None = None  # This is the key and element that the client has not confirmed yet.

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        _, action, key = self.path.split("/", 2)
        if action == "health":
            self.send_json(200, {"leader": self.name == PRIMARY})
        elif self.name != owner_of(key):
            self.send_json(421, {"leader": owner_of(key)})
        elif LOCK_SECONDS and action != "get" and is_write_lock_busy():
            self.send_json(503, {})
        elif action == "confirm":
            self.unconfirmed = None
            self.send_json(200, {})
        else:
            status, response = self.store.do("take" if action == "lend" else action, key, body)
            if action == "lend" and response["value"] is not None:
                self.unconfirmed = key, response["value"]
            if action != "get" and self.others and not any(map(is_reachable, self.others)):
                self.send_json(504, {})
            else:
                self.send_json(status, response)

    def finish(self) -> None:
        """Puts an unconfirmed element back into its queue when the client disconnects."""
        if self.unconfirmed:
            key, element = self.unconfirmed
            with self.store.lock:
                self.store.put(key, [element, *(self.store.values.get(key) or [])])
        super().finish()

    def send_json(self, status: int, body: dict[str, Any]) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        """Turns off the access log."""

    def address_string(self) -> str:
        return "client"


def is_reachable(address: tuple[str, int]) -> bool:
    try:
        socket.create_connection(address, 0.3).close()
    except OSError:
        return False
    return True


class UnixSocketHandler(Handler):
    disable_nagle_algorithm = False  # Unix sockets do not have this option.


class Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 100

    def server_bind(self) -> None:
        """Binds without looking up this machine's name, which can take seconds."""
        TCPServer.server_bind(self)


class UnixSocketServer(Server):
    address_family = socket.AF_UNIX

    def get_request(self) -> tuple[socket.socket, Any]:
        return self.socket.accept()[0], ("", 0)


def main(name: str, host: str, port: str, data: str, *others: str) -> None:
    Handler.others = tuple((other, int(port)) for other in others)
    Handler.store, Handler.name = Store(Path(data, "log")), name
    socket_path = Path("socket")  # The path is relative, because the absolute one may be too long for a socket.
    socket_path.unlink(missing_ok=True)
    unix_server = UnixSocketServer(str(socket_path), UnixSocketHandler)  # type: ignore[arg-type]
    threading.Thread(target=unix_server.serve_forever, daemon=True).start()
    Server((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
