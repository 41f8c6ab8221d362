"""A small store whose reads wait for earlier writes, and its adapter.

The nodes share their state in a file, which a node uses only while it can reach a peer. With the bug `no-quorum`, a
leader serves reads from its own copy. If it is cut off, those are stale, until the first write blocks them all.
"""

import fcntl
import json
import sys
import threading
import time
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PING_TIMEOUT_SECONDS = 0.5
POLL_SECONDS = 0.1

ADAPTER = f"""
from splitbrain.systems import NotDone, System, http_request

class Store(System):
    settings = {{"bug": "none"}}

    def command(self, node, nodes):
        peers = [other.address for other in nodes if other.name != node.name]
        arguments = [nodes[0].data.parent, self.settings["bug"], node.address, *peers]
        return [{sys.executable!r}, "-P", {__file__!r}, *arguments]

    def call(self, node, *request):
        reply = http_request(node, "POST", "/", list(request)).json
        if "leader" in reply:
            raise NotDone("not the leader", leader=reply["leader"])
        return reply["value"]

    def read(self, node, key):
        return self.call(node, key)

    def write(self, node, key, value):
        self.call(node, key, value)

    def is_leader(self, node):
        return http_request(node, "GET", "/").json
"""


def is_reachable(address):
    connection = HTTPConnection(address, timeout=PING_TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/")
        return bool(connection.getresponse().read())
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, folder, bug, address, *peers):
        host, port = address.split(":")
        super().__init__((host, int(port)), Handler)
        self.file, self.bug, self.address, self.peers = Path(folder, "shared-state"), bug, address, list(peers)
        self.state = {"term": 0, "leader": "", "data": {}}
        self.queue = threading.Lock()

    @contextmanager
    def commit(self):
        while not is_reachable(peer := self.peers[0]):
            self.peers = sorted(self.peers, key=peer.__eq__)
            time.sleep(POLL_SECONDS)
        with self.file.open("a+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            self.state = json.loads(file.read() or "null") or self.state
            yield self.state
            file.truncate(0)
            json.dump(self.state, file)

    def campaign(self):
        while True:
            leader = self.state["leader"]
            is_vacant = leader != self.address and not (leader and is_reachable(leader))
            with self.commit() as state:
                if is_vacant and state["leader"] == leader:
                    state.update(term=state["term"] + 1, leader=self.address)
            time.sleep(POLL_SECONDS)

    def execute(self, key, value=None):
        with self.queue:
            if self.state["leader"] != self.address:
                return {"leader": self.state["leader"]}
            if value is None and self.bug == "no-quorum":
                return {"value": self.state["data"].get(key)}
            with self.commit() as state:
                if state["leader"] != self.address:
                    return {"leader": state["leader"]}
                if value is not None:
                    state["data"][key] = value
                return {"value": state["data"].get(key)}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        state = self.server.state
        self.respond(state["leader"] == self.server.address and state["term"])

    def do_POST(self):
        self.respond(self.server.execute(*json.loads(self.rfile.read(int(self.headers["Content-Length"])))))

    def respond(self, reply):
        body = json.dumps(reply)
        with suppress(OSError):
            self.wfile.write(
                f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
            )


if __name__ == "__main__":
    server = Server(*sys.argv[1:])
    threading.Thread(target=server.campaign, daemon=True).start()
    server.serve_forever()
