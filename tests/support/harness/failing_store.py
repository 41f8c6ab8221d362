"""A store of registers and its adapter. Its node n1 fails in a chosen way; the nodes share one SQLite file."""

import contextlib
import itertools
import json
import os
import sqlite3
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar

PANIC = "thread 'apply' panicked at src/apply.rs:12:5:\nassertion failed: index > 0\n"
FAIL_AT = 20  # requests
STARTED = time.monotonic()


def log(text):
    os.write(2, f"{text}\n".encode())


class Handler(BaseHTTPRequestHandler):
    request_numbers = itertools.count(1)

    def do_POST(self):
        statement = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        number = next(self.request_numbers)
        failure, is_first_start = sys.argv[3], Path("starts").read_text() == "x"
        if number == FAIL_AT and is_first_start:
            self.fail(failure)
        if failure == "respawn" and number == 10 * FAIL_AT and is_first_start:
            log("INFO serving\n" * 20_000 + "FATAL committed entry 88 is lost")
            os._exit(1)
        if failure == "panic" and number >= FAIL_AT:
            self.send_error(503)
            return
        if failure == "hang" and Path("starts").read_text() == "xx" and time.monotonic() < STARTED + 8:
            time.sleep(3)
            return
        if failure == "late answers" and Path("starts").read_text() == "xx":
            time.sleep(max(0, STARTED + 8 - time.monotonic()))
        with contextlib.closing(sqlite3.connect("../../shared.db", isolation_level=None)) as database:
            database.execute("pragma synchronous = off")
            database.execute("create table if not exists kv (key primary key, value)")
            body = json.dumps(database.execute(*statement).fetchone() or [None]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def fail(self, failure):
        if failure == "panic":
            log(PANIC)
        elif failure == "slow handler":
            log("FATAL the log is shorter than its index\nFATAL Got signal: 6 (Aborted), collecting the stack")
        elif failure == "respawn":
            log("ERROR worker 3 caught signal 11, respawning")
        elif failure == "fatal":
            log("FATAL:  sorry, too many clients already")
        elif failure == "exit":
            log("[ERROR] the runtime is being shut down\nError: Transport endpoint is not connected (os error 107)")
            os._exit(1)

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, *_):
        pass


if __name__ == "__main__":
    with Path("starts").open("a") as starts:
        starts.write("x")
    if sys.argv[3].startswith("/"):  # a cgroup, in which the node does the work of its restart
        Path(sys.argv[3], "cgroup.procs").write_text("0")
        while Path("starts").read_text() == "xx" and time.process_time() < 0.8:
            pass
    Server((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
else:
    from splitbrain.systems import NotDone, System, http_request

    class FailingStore(System):
        settings: ClassVar = {"failure": ""}
        workloads = ("read-write",)
        recovery_timeout_seconds = 2
        time_scale = 1

        @property
        def client_timeout_seconds(self):
            return 30 if self.settings["failure"] == "late answers" else 1

        def command(self, node, _nodes):
            failure = self.settings["failure"] if node.name == "n1" else ""
            return [sys.executable, "-I", "-S", __file__, node.host, node.port, failure]

        def read(self, node, key):
            return self._ask(node, "select value from kv where key = ?", key)[0]

        def write(self, node, key, value):
            self._ask(node, "replace into kv values (?, ?)", key, value)

        def _ask(self, node, statement, *arguments):
            response = http_request(node, "POST", "/", [statement, arguments])
            if response.status == 503:
                raise NotDone("the worker is gone")
            return response.json
