"""A correct store of registers and its adapter. The setting `peers` says how its nodes share the data.

With `tcp`, `kept-tcp`, `udp` and `unix`, n1 has all registers, and the others forward each request to it. With `shards`
each key lives on one node, and with `mirrors` the clients write to every node. In both, the nodes never talk.
`greeting` is like `unix`, but a node knocks at n1 over TCP when it starts.
"""

import json
import os
import socket
import socketserver
import sys
import threading
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PEER_PORT = 8001
PEER_TIMEOUT_SECONDS = 0.3
MAX_MESSAGE_BYTES = 4096

if __name__ != "__main__":
    from splitbrain.systems import System, http_request

    class Forwarding(System):
        settings = {"peers": ("tcp", "kept-tcp", "udp", "unix", "greeting", "shards", "mirrors")}  # noqa: RUF012

        def command(self, node, nodes):
            return [sys.executable, "-S", __file__, self.settings["peers"], node.address, nodes[0].host, nodes[0].data]

        def connect(self, node, nodes):
            self.members = list(nodes)
            return node

        def read(self, node, key):
            if self.settings["peers"] == "mirrors":
                return self.mirror(node, key, self.find_newest(key))[1]
            return self.ask(self.route(node, key), key)

        def write(self, node, key, value):
            if self.settings["peers"] == "mirrors":
                self.mirror(node, key, [self.find_newest(key)[0] + 1, value])
            else:
                self.ask(self.route(node, key), key, value=value)

        def route(self, node, key):
            if self.settings["peers"] == "shards":
                return self.members[zlib.crc32(key.encode()) % len(self.members)]
            return node

        def find_newest(self, key):
            return max(self.ask(each, key) or [0, None] for each in self.members)

        def mirror(self, node, key, versioned):
            for each in sorted(self.members, key=lambda each: each.name == node.name):
                self.ask(each, key, **({"versioned": versioned} if versioned[0] else {}))
            return versioned

        def ask(self, node, key, **update):
            response = http_request(node, "POST", "/", {"key": key, **update})
            if response.status != 200:
                raise OSError("n1 did not respond")
            return response.json


registers, lock = {}, threading.Lock()


def apply(message):
    request = json.loads(message)
    key = request["key"]
    with lock:
        if "value" in request:
            registers[key] = request["value"]
        if "versioned" in request:
            registers[key] = max(request["versioned"], registers.get(key, [0]))
        return json.dumps(registers.get(key)).encode()


class StreamPeer(socketserver.BaseRequestHandler):
    def handle(self):
        while message := self.request.recv(MAX_MESSAGE_BYTES):
            self.request.sendall(apply(message))


class DatagramPeer(socketserver.BaseRequestHandler):
    def handle(self):
        message, server = self.request
        server.sendto(apply(message), self.client_address)


def main(peers, address, primary, primary_data):
    host, port = address.split(":")
    server_class, peer_address = socketserver.ThreadingTCPServer, (primary, PEER_PORT)
    if peers == "udp":
        server_class = socketserver.UDPServer
    if peers == "greeting":
        with socket.socket() as greeting:
            greeting.connect_ex(peer_address)
    if peers in {"unix", "greeting"}:  # The folder's own path may be too long for a socket.
        server_class = socketserver.ThreadingUnixStreamServer
        peer_address = f"/proc/self/fd/{os.open(primary_data, os.O_RDONLY)}/peer.sock"
    forwards = host != primary and peers not in {"shards", "mirrors"}

    class Client(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True
        peer = None

        def do_POST(self):
            message = self.rfile.read(int(self.headers["Content-Length"]))
            body = self.forward(message) if forwards else apply(message)
            self.send_response(200 if body else 504)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def forward(self, message):
            try:
                if self.peer is None:
                    self.peer = socket.socket(server_class.address_family, server_class.socket_type)
                    self.peer.settimeout(PEER_TIMEOUT_SECONDS)
                    self.peer.connect(peer_address)
                self.peer.send(message)
                body = self.peer.recv(MAX_MESSAGE_BYTES)
            except OSError:
                body = b""
            if not body or peers != "kept-tcp":
                self.peer.close()
                self.peer = None
            return body

        def log_message(self, *_):
            pass

    if host == primary:
        server_class.allow_reuse_address = True
        server = server_class(peer_address, DatagramPeer if peers == "udp" else StreamPeer)
        threading.Thread(target=server.serve_forever, daemon=True).start()
    ThreadingHTTPServer((host, int(port)), Client).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
