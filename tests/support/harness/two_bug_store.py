"""A store of one node with its adapter. The variable STORE_BUGS, which Splitbrain does not see, names its bugs.

| bug | effect |
|---|---|
| no-sync | a power cut loses updates |
| short-replay | every start drops the last records |
| bad-compaction | with `compaction=on`, a list now and then loses an element |
| clock-expiry | a jump of the clock drops the last element of each list |
| abort-on-stall, abort-on-restart | the node aborts after a pause, or soon after a restart |
"""

import json
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

BUGS = os.environ.get("STORE_BUGS", "").split("+")


def abort(message):
    sys.stderr.write(f"store: store.c:12: serve: Assertion `{message}' failed.\n")
    os.abort()


class Store:
    def __init__(self, folder, compaction):
        self.lock, self.lists, self.count = threading.Lock(), {}, 0
        self.compacts_badly = "bad-compaction" in BUGS and compaction == "on"
        self.log = os.open(folder / "log", os.O_RDWR | os.O_CREAT | os.O_APPEND)
        lines = (folder / "log").read_bytes().split(b"\n")[:-1]
        if "short-replay" in BUGS:
            del lines[-3:]
        os.ftruncate(self.log, sum(len(line) + 1 for line in lines))
        os.fsync(self.log)
        os.fsync(os.open(folder, os.O_RDONLY))
        for line in lines:
            self.apply(*json.loads(line))
        self.marker = folder / "aborted"
        self.is_doomed = "abort-on-restart" in BUGS and lines and not self.marker.exists()

    def apply(self, key, element):
        if element is None:
            del self.lists[key][-1:]
        else:
            self.lists.setdefault(key, []).append(element)

    def update(self, key, element):
        try:
            os.write(self.log, f"{json.dumps([key, element])}\n".encode())
            if "no-sync" not in BUGS:
                os.fsync(self.log)
        except OSError:
            os._exit(1)
        self.apply(key, element)

    def serve(self, key, element):
        with self.lock:
            if element is None:
                return list(self.lists.get(key, []))
            self.count += 1
            self.update(key, element)
            if self.compacts_badly and self.count % 60 == 0:
                self.update(key, None)
            if self.is_doomed and self.count == 10:
                self.marker.touch()
                abort("index->is_loaded")
            return None

    def watch_clocks(self):
        while True:
            wall, monotonic = time.time(), time.monotonic()
            time.sleep(0.05)
            if "abort-on-stall" in BUGS and time.monotonic() - monotonic > 0.5:
                abort("timer.is_fresh")
            if "clock-expiry" in BUGS and abs(time.time() - wall - time.monotonic() + monotonic) > 5:
                with self.lock:
                    for key in self.lists:
                        self.update(key, None)


def main(host, port, folder, compaction):
    store = Store(Path(folder), compaction)

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        wbufsize = -1

        def do_POST(self):
            body = json.dumps(store.serve(*json.loads(self.rfile.read(int(self.headers["Content-Length"]))))).encode()
            self.send_response_only(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    threading.Thread(target=store.watch_clocks, daemon=True).start()
    ThreadingHTTPServer.request_queue_size = 128
    server = ThreadingHTTPServer((host, int(port)), Handler)
    server.handle_error = lambda *_: None
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
else:
    from splitbrain.systems import System, http_request

    class TwoBugs(System):
        port = 8000
        settings = {"compaction": ("off", "on")}  # noqa: RUF012
        varied = {"compaction": ("off", "on")}  # noqa: RUF012

        def command(self, node, nodes):
            return [sys.executable, "-S", __file__, node.host, node.port, node.data, self.settings["compaction"]]

        def append(self, node, key, element):
            http_request(node, "POST", "/", [key, element])

        def elements(self, node, key):
            return http_request(node, "POST", "/", [key, None]).json
