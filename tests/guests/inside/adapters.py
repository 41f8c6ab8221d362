"""The adapters of `go_store.go` and `native_store.c`. Their nodes do not replicate."""

import json
import socket

from splitbrain.systems import System


def send_line(host, port, line, timeout_seconds):
    """Returns the reply, or None if there is none."""
    try:
        with socket.create_connection((host, port), timeout_seconds) as connection, connection.makefile() as replies:
            connection.sendall(f"{line}\n".encode())
            reply = replies.readline()
    except OSError:
        return None
    return reply.strip() if reply else None


class GoStore(System):
    port = 7000

    def command(self, node, nodes):
        return ["go_store", node.address]

    def ask(self, node, line):
        return send_line(node.host, node.port, line, timeout_seconds=2)

    def read(self, node, key):
        reply = self.ask(node, f"read {key.encode().hex()}")
        if reply is None:
            raise ConnectionError("no reply")
        return json.loads(reply or "null")

    def write(self, node, key, value):
        reply = self.ask(node, f"write {key.encode().hex()} {json.dumps(value)}")
        if reply != "ok":
            raise ConnectionError(reply)


class NativeStore(GoStore):
    def command(self, node, nodes):
        return ["native_store", node.host, node.port]
