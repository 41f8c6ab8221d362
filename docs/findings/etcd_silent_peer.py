"""Shows two behaviours of etcd's peer transport with one real member and a fake peer, without Splitbrain.

Usage: python3 etcd_silent_peer.py [PATH_OF_ETCD]

The fake peer accepts etcd's stream connections and then sends nothing, like a machine that has crashed. The script
reports when etcd gives such a stream up. It also posts Raft messages to the member, which has no leader, and reports
which of them get a response.
"""

from __future__ import annotations

import http.client
import queue
import socket
import subprocess
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WAIT_SECONDS = 20
MESSAGE_TYPES = {"heartbeat response": 9, "proposal": 2}  # These are values of raftpb.MessageType.

stream_headers: queue.Queue[dict[str, str]] = queue.Queue()
stream_lifetimes: queue.Queue[float] = queue.Queue()


class SilentPeer(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if not self.path.startswith("/raft/stream/message/"):
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("X-Server-Version", self.headers["X-Server-Version"])
        self.end_headers()
        stream_headers.put({name: value for name, value in self.headers.items() if name.startswith("X-")})
        started = time.monotonic()
        self.rfile.read()  # This returns when etcd closes the connection.
        stream_lifetimes.put(time.monotonic() - started)

    def log_message(self, *_arguments: object) -> None:
        """Keeps the requests out of the output."""


def find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port: int = listener.getsockname()[1]
        return port


def encode_varint(number: int) -> list[int]:
    encoded = []
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return [*encoded, number]


def post_raft_message(port: int, headers: dict[str, str], message_type: int) -> str:
    """Posts a message as etcd's pipeline does, and describes the response."""
    recipient = encode_varint(int(headers["X-Server-From"], 16))
    # These are the protobuf fields `type` and `to`, and one empty entry.
    message = bytes([0x08, message_type, 0x10, *recipient, 0x3A, 0x00])
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS)
    try:
        connection.request("POST", "/raft", message, headers)
        return f"status {connection.getresponse().status}"
    except TimeoutError:
        return f"no response within {WAIT_SECONDS} s"
    finally:
        connection.close()


def main() -> None:
    peer = ThreadingHTTPServer(("127.0.0.1", 0), SilentPeer)
    threading.Thread(target=peer.serve_forever, daemon=True).start()
    peer_port = find_free_port()
    peer_url = f"http://127.0.0.1:{peer_port}"
    client_url = f"http://127.0.0.1:{find_free_port()}"
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.argv[1] if sys.argv[1:] else "etcd", "--name", "real", "--data-dir", folder]
        command += ["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]
        command += ["--listen-client-urls", client_url, "--advertise-client-urls", client_url]
        command += ["--initial-cluster", f"real={peer_url},fake=http://127.0.0.1:{peer.server_port}"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as etcd:
            try:
                headers = stream_headers.get(timeout=60)
                print(f"etcd {headers['X-Server-Version']}")
                try:
                    print(f"silent stream: closed after {stream_lifetimes.get(timeout=WAIT_SECONDS):.0f} s")
                except queue.Empty:
                    print(f"silent stream: still open after {WAIT_SECONDS} s")
                for name, message_type in MESSAGE_TYPES.items():
                    print(f"{name}: {post_raft_message(peer_port, headers, message_type)}")
            finally:
                etcd.kill()


if __name__ == "__main__":
    main()
