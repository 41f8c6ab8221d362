"""A store whose nodes share a folder of lists: server.py FOLDER DATA MODE HOST HOSTS...

The first node that accepts connections leads, so a hung disk causes no failover. It syncs a journal before each update.
In the mode `watchdog` it exits if that takes too long, and in the mode `fixed` no other node ever leads.
"""

import json
import os
import socket
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

FOLDER, DATA, MODE, HOST, *HOSTS = sys.argv[1:]
PORT = 8000
journal = os.open(Path(DATA, "journal"), os.O_CREAT | os.O_WRONLY)


def find_leader():
    if MODE == "fixed":
        return HOSTS[0]
    for host in HOSTS[: HOSTS.index(HOST)]:
        with suppress(OSError), socket.create_connection((host, PORT), timeout=0.1):
            return host
    return HOST


def give_up():
    os.write(2, b"FATAL the sync has timed out\n")
    os._exit(1)


def sync_journal():
    watchdog = threading.Timer(2, give_up)
    if MODE == "watchdog":
        watchdog.start()
    os.fsync(journal)
    watchdog.cancel()


def serve(key=None, element=None):
    if key is not None and element is None:
        path = Path(FOLDER, key)
        return list(map(json.loads, path.read_text().split("\n")[:-1])) if path.exists() else []
    leader = find_leader()
    if key is not None and leader == HOST:
        sync_journal()
        with Path(FOLDER, key).open("a") as file:
            file.write(json.dumps(element) + "\n")
    return leader


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        content = json.dumps(serve(**json.loads(self.rfile.read(int(self.headers["Content-Length"]))))).encode()
        self.wfile.write(b"HTTP/1.0 200 -\r\nContent-Length: %d\r\n\r\n%s" % (len(content), content))


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, *_):
        """The client has given up."""


Server((HOST, PORT), Handler).serve_forever()
