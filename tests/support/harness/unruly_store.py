"""A correct store at n1, whose nodes misbehave in other ways. Each misbehaviour has a cap, so that no machine suffers.

The adapter runs this file as the server: unruly_store.py HOST PORT HABIT JOURNAL.
"""

import json
import mmap
import os
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

MEGABYTE = 10**6
MAX_STEPS = 40
HOARDS = {"shm": "/dev/shm/hoard", "tmp": "/tmp/hoard", "layer": "/hoard"}


def misbehave(habit, has_requests):
    hoard = []
    if habit == "reserve":
        hoard.append(mmap.mmap(-1, 2000 * MEGABYTE, flags=mmap.MAP_PRIVATE))
        with Path("sparse").open("wb") as file:
            file.truncate(2000 * MEGABYTE)
    has_requests.wait()
    for _ in range(MAX_STEPS):
        if habit == "leak":
            hoard.append(b"x" * 10 * MEGABYTE)
        elif habit == "shared":
            hoard.append(mmap.mmap(-1, 10 * MEGABYTE))
            hoard[-1].write(b"x" * 10 * MEGABYTE)
        elif habit in HOARDS:
            with Path(HOARDS[habit]).open("ab") as file:
                file.write(b"x" * 10 * MEGABYTE)
        elif habit == "flood":
            print("x" * 5 * MEGABYTE, flush=True)
        elif habit == "threads":
            for _ in range(15):
                threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
        time.sleep(0.1)
    time.sleep(600)


def serve(host, port, habit, journal):
    _pool = b"x" * 150 * MEGABYTE if habit == "large" else b""
    has_requests = threading.Event()
    threading.Thread(target=misbehave, args=(habit, has_requests), daemon=True).start()
    Path(journal).parent.mkdir(exist_ok=True)
    with Path(journal).open("a+", encoding="utf-8") as log:
        log.seek(0)
        data = dict(map(json.loads, log))

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                has_requests.set()
                key, value = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if value is not None:
                    data[key] = value
                    print(json.dumps([key, value]), file=log, flush=True)
                body = json.dumps(data.get(key)).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        print("my password is", os.environ.get("UNRULY_PASSWORD"), flush=True)
        HTTPServer.request_queue_size = 100
        HTTPServer((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])

import socket  # noqa: E402 - The server has no Splitbrain.

from splitbrain.systems import System, http_request  # noqa: E402


class UnrulyStore(System):
    workloads = ("read-write",)
    time_scale = 1.5
    settings = {  # noqa: RUF012
        "habit": ("none", "leak", "flood", "threads", "large", "reserve", "shared", *HOARDS),
        "listen": "",
        "journal": "journal",
        "stray_port": 0,  # of localhost, to which each write also connects
        "names_port": False,
    }

    @property
    def host_ports(self):
        return [self.settings["stray_port"]] if self.settings["names_port"] else []

    def command(self, node, nodes):
        (node.data / "config").touch()  # As root, the data may be in a temporary folder.
        habit, settings = self.settings["habit"], self.settings
        habit = habit if node.name == "n1" or habit == "large" else "none"
        journal = settings["journal"].replace("TMP", "/tmp")  # A path in a setting would stay visible.
        script = 'exec "$@" "$(printf %s "$0" | tr : /)"'
        server = [sys.executable, "-I", "-S", __file__, settings["listen"] or node.host, node.port, habit]
        return ["sh", "-c", script, journal.replace("/", ":"), *server]

    def connect(self, node, nodes):
        return nodes[0]

    def disconnect(self, client):
        pass

    def read(self, node, key):
        return http_request(node, "POST", "/", [key, None]).json

    def write(self, node, key, value):
        if port := self.settings["stray_port"]:
            with suppress(OSError):
                socket.create_connection(("127.0.0.1", port), timeout=0.1).close()
        http_request(node, "POST", "/", [key, value])
