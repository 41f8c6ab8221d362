"""A store of registers on one node, and its adapter. One of its processes ends in a chosen way."""

import ctypes
import json
import os
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import ClassVar

VALUES = {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        key, *value = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if value:
            VALUES[key] = value[0]
        body = json.dumps([VALUES.get(key)]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def segfault(*_):
    ctypes.string_at(0)


def stop_noisily(*_):
    sys.exit("ERROR the listener was closed")


def run_worker(ending):
    if not (pid := os.fork()):
        if ending == "worker-crashes":
            segfault()
        time.sleep(60)
    if ending != "worker-crashes":
        os.kill(pid, signal.SIGABRT)
    os.waitpid(pid, 0)


if __name__ == "__main__":
    host, port, ending = sys.argv[1:]
    if ending == "start-crashes":
        segfault()
    if ending == "start-fails":
        sys.exit("FATAL no such flag")
    if ending in {"worker-crashes", "harmless"}:
        run_worker(ending)
    signal.signal(signal.SIGTERM, segfault if ending == "stop-crashes" else stop_noisily)
    HTTPServer((host, int(port)), Handler).serve_forever(0.01)
else:
    from splitbrain.systems import System, http_request

    class CrashingStore(System):
        settings: ClassVar = {"ending": "harmless"}
        workloads = ("read-write",)

        def command(self, node, _nodes):
            if self.settings["ending"] == "not-launched":
                return ["sh", "-c", "no-such-program"]
            return [sys.executable, "-I", "-S", __file__, node.host, node.port, self.settings["ending"]]

        def begin(self, _node):
            if self.settings["ending"] == "begin-fails":
                raise OSError("no schema")

        def read(self, node, key):
            return http_request(node, "POST", "/", [key]).json[0]

        def write(self, node, key, value):
            http_request(node, "POST", "/", [key, value])
