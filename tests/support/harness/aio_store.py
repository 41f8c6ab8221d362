"""A one-node store of lists, and its adapter. It writes its log with Linux AIO, and ignores the results.

`--set collector` says who takes the completions: the submitting thread (`inline`), a thread that already waits in
io_getevents (`thread`), or a loop over the kernel's ring, which sleeps on a second context (`ring`). `ring-later` uses
io_getevents for its first write only.
"""

import ctypes
import json
import os
import queue
import struct
import sys
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import ClassVar

SETUP, SUBMIT, GETEVENTS = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}[os.uname().machine]
RECORD_BYTES = 64
LIBC = ctypes.CDLL(None)


def call(*arguments: int) -> int:
    return LIBC.syscall(*map(ctypes.c_long, arguments))


def create_context() -> int:
    context = ctypes.c_ulong()
    assert call(SETUP, 8, ctypes.addressof(context)) == 0
    return context.value


def await_event(context: int, timeout_pointer: int = 0) -> bool:
    event = ctypes.create_string_buffer(32)
    return call(GETEVENTS, context, 1, 1, ctypes.addressof(event), timeout_pointer) == 1


class Log:
    def __init__(self, collector: str) -> None:
        self.collector, self.lock, self.completions = collector, threading.Lock(), queue.Queue()
        self.context, self.sleep_context = create_context(), create_context()
        self.fd = os.open("log", os.O_RDWR | os.O_CREAT)
        content = os.pread(self.fd, os.fstat(self.fd).st_size, 0)
        chunks = (content[start : start + RECORD_BYTES] for start in range(0, len(content), RECORD_BYTES))
        self.records = [json.loads(chunk) if chunk[0] else [None, None] for chunk in chunks]
        if collector == "thread":
            threading.Thread(target=self.collect_forever, daemon=True).start()

    def collect_forever(self) -> None:
        while True:
            if await_event(self.context):
                self.completions.put(None)

    def poll_ring(self) -> None:
        header = (ctypes.c_uint32 * 4).from_address(self.context)  # id, size, head, tail
        pause = (ctypes.c_long * 2)(0, 1_000_000)
        await_event(self.sleep_context, ctypes.addressof(pause))
        while header[2] == header[3]:
            await_event(self.sleep_context, ctypes.addressof(pause))
        header[2] = (header[2] + 1) % header[1]

    def append(self, record: list) -> None:
        data = ctypes.create_string_buffer(json.dumps(record).encode().ljust(RECORD_BYTES))
        fields = (0, 0, 0, 1, 0, self.fd, ctypes.addressof(data), RECORD_BYTES, len(self.records) * RECORD_BYTES)
        request = ctypes.create_string_buffer(struct.pack("=QIIHhIQQQ16x", *fields))
        pointer = ctypes.c_ulong(ctypes.addressof(request))
        assert call(SUBMIT, self.context, 1, ctypes.addressof(pointer)) == 1
        if self.collector == "thread":
            self.completions.get()
        elif self.collector == "ring":
            self.poll_ring()
        else:
            await_event(self.context)
            self.collector = self.collector.removesuffix("-later")
        self.records.append(record)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        key, element = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with log.lock:
            if element is not None:
                log.append([key, element])
            body = json.dumps([value for name, value in log.records if name == key]).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    host, port, folder, collector = sys.argv[1:]
    os.chdir(folder)
    log = Log(collector)
    ThreadingTCPServer.allow_reuse_address = ThreadingTCPServer.daemon_threads = True
    ThreadingTCPServer.request_queue_size = 128
    ThreadingTCPServer((host, int(port)), Handler).serve_forever()
else:
    from splitbrain.systems import System, http_request

    class AioStore(System):
        settings: ClassVar = {"collector": ("inline", "thread", "ring", "ring-later")}

        def command(self, node, nodes):
            return [sys.executable, "-IS", __file__, node.host, node.port, node.data, self.settings["collector"]]

        def append(self, node, key, element):
            http_request(node, "POST", "/", [key, element])

        def elements(self, node, key):
            return http_request(node, "POST", "/", [key, None]).json
