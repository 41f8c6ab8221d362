"""A gateway in front of an object store: server.py ROLE ADDRESS OBJECTS_ADDRESS MODE

Each object is [value, version]. The gateway turns updates into conditional puts, and retries those after an error. In
the mode `careless`, it reports a conflict even if the retry may have conflicted with its own first attempt.
"""

import http.client
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ROLE, ADDRESS, OBJECTS_ADDRESS, MODE = sys.argv[1:]
lock = threading.Lock()
objects = {}


def serve_objects(key, value=None, if_version=None):
    with lock:
        current, version = objects.get(key, (None, 0))
        if value is None:
            return current, version
        if version == if_version:
            objects[key] = value, version + 1
        return version == if_version


def call_objects(**request):
    connection = http.client.HTTPConnection(OBJECTS_ADDRESS, timeout=1)
    try:
        connection.request("POST", "/", json.dumps(request))
        return json.load(connection.getresponse())
    finally:
        connection.close()


def put_if_unchanged(**request):
    try:
        return call_objects(**request)
    except ConnectionError:
        is_applied = call_objects(**request)
        if not is_applied and MODE != "careless":
            raise
        return is_applied


def serve_gateway(key, value=None, expected=None):
    while True:
        current, version = call_objects(key=key)
        if value is None:
            return current
        if expected not in {None, current}:
            return False
        if put_if_unchanged(key=key, value=value, if_version=version):
            return True


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        content = json.dumps((serve_objects if ROLE == "objects" else serve_gateway)(**request)).encode()
        self.wfile.write(b"HTTP/1.0 200 -\r\nContent-Length: %d\r\n\r\n%s" % (len(content), content))


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, *_):
        """The connection closes without a response, so the outcome is unknown."""


host, port = ADDRESS.split(":")
Server((host, int(port)), Handler).serve_forever()
