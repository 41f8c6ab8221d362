"""A store whose nodes share one folder. Each serves reads, but only while the next node accepts connections."""

import json
import socket
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        key, value = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        file = Path(sys.argv[1], key.encode().hex())
        if value is None:
            socket.create_connection((sys.argv[4], int(sys.argv[3])), 1).close()
        else:
            draft = file.with_suffix(f".{threading.get_native_id()}")
            draft.write_text(json.dumps(value))
            draft.replace(file)
        body = file.read_bytes() if file.exists() else b"null"
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 100

    def handle_error(self, *_):
        pass


if __name__ == "__main__":
    Server((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
else:
    from splitbrain.systems import System, http_request

    class Neighborly(System):
        survives_minority_loss = True
        recovery_timeout_seconds = 4

        def command(self, node, nodes):
            neighbor = nodes[(nodes.index(node) + 1) % len(nodes)]
            return [
                sys.executable,
                "-I",
                "-S",
                Path(__file__).resolve(),
                node.data.parents[1],
                node.host,
                node.port,
                neighbor.host,
            ]

        def read(self, node, key):
            return http_request(node, "POST", "/", [key, None]).json

        def write(self, node, key, value):
            http_request(node, "POST", "/", [key, value])
