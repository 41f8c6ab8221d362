"""A one-node store of lists, and its adapter. `--set after_error` chooses what it does when an append to its log fails.

`truncate` and `exit` are correct. `go-on` leaves the torn record, behind which its next start reads nothing.
"""

import json
import mmap
import os
import signal
import sys
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import ClassVar


class Log:
    def __init__(self, after_error):
        self.after_error, self.lock = after_error, threading.Lock()
        self.fd = os.open("log", os.O_RDWR | os.O_CREAT | os.O_APPEND)
        self.records, self.size = [], 0
        for line in Path("log").read_bytes().split(b"\n")[:-1]:
            try:
                self.records.append(json.loads(line))
            except ValueError:
                break
            self.size += len(line) + 1
        os.ftruncate(self.fd, self.size)
        self.sync()
        Path("index").write_bytes(b"unused")
        self.index = mmap.mmap(os.open("index", os.O_RDWR), 0)

    def sync(self):
        try:
            os.fsync(self.fd)
        except OSError:
            os._exit(1)

    def append(self, record):
        rest = line = json.dumps(record).encode().ljust(40) + b"\n"  # never aligned to blocks
        try:
            while rest:
                rest = rest[os.write(self.fd, rest) :]
        except OSError as error:
            print(f"error: {error}", file=sys.stderr, flush=True)
            if self.after_error == "truncate":
                os.ftruncate(self.fd, self.size)
            elif self.after_error == "exit":
                os._exit(1)
            elif self.after_error == "segfault":
                signal.raise_signal(signal.SIGSEGV)
            return False
        self.sync()
        self.records.append(record)
        self.size += len(line)
        return True


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        key, element = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with log.lock:
            is_done = element is None or log.append([key, element])
            content = json.dumps([element for name, element in log.records if name == key]).encode()
        self.send_response_only(200 if is_done else 500)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


if __name__ == "__main__":
    host, port, folder, after_error = sys.argv[1:]
    os.chdir(folder)
    log = Log(after_error)
    ThreadingTCPServer.allow_reuse_address = ThreadingTCPServer.daemon_threads = True
    ThreadingTCPServer.request_queue_size = 128
    ThreadingTCPServer((host, int(port)), Handler).serve_forever()
else:
    from splitbrain.systems import System, http_request

    class ShortWriteStore(System):
        port = 8000
        settings: ClassVar = {"after_error": ("go-on", "truncate", "exit", "segfault")}

        def command(self, node, nodes):
            return [sys.executable, "-IS", __file__, node.host, node.port, node.data, self.settings["after_error"]]

        def append(self, node, key, element):
            if http_request(node, "POST", "/", [key, element]).status != 200:
                raise OSError("the write has failed")

        def elements(self, node, key):
            return http_request(node, "POST", "/", [key, None]).json
