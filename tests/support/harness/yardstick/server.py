"""A node of the yardstick's store. It is correct, apart from the one behaviour that its command line switches on.

python server.py BEHAVIOUR DATA_FOLDER ADDRESS PEER...

Each request is a transaction of steps [f, key, value]. Followers forward it to the leader. The status 503 means that
it has not taken effect, and 409 that it was rolled back. `behaviours.py` lists the behaviours, except those
of the tests in `tests/harness/faults/compound/` and `tests/harness/search/`.
"""

import ctypes
import errno
import http.client
import itertools
import json
import os
import resource
import signal
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from raft import COMMIT_SECONDS, HEARTBEAT_SECONDS, MAX_BATCH, Raft, Refused

ONSET = 100  # Behaviours that need no fault begin at this index of the log, after about 3 s of load.
BRIEF_SECONDS = 1.5  # well within the recovery timeout
LONG_SECONDS = 12  # far beyond it
SERVING_SECONDS = {"serves-in-bursts": 0.15, "stutters": 1.2}  # of every two, while a peer is down

BEHAVIOUR, FOLDER, ADDRESS, *PEERS = sys.argv[1:]
IS_FIRST_NODE = min(PEERS) > ADDRESS

values = {}
connections = threading.local()
has_shown = threading.Event()
update_numbers = itertools.count()


def shows(*behaviours, when=True):
    """Returns whether one of these behaviours happens now. The log notes that, in words that give no hint."""
    if BEHAVIOUR not in behaviours or not when:
        return False
    if not has_shown.is_set():
        has_shown.set()
        os.write(1, b"INFO the behaviour shows\n")
    return True


def is_first_time(event):
    """Remembers the event across restarts."""
    path = Path(FOLDER, event)
    if path.exists():
        return False
    path.touch()
    return True


def log(text):
    os.write(2, f"{text}\n".encode())


def hang():
    threading.Event().wait()


def segfault():
    ctypes.string_at(0)


def panic(message):
    log(f"panic: {message}\n\ngoroutine 7 [running]:\nmain.(*Raft).step(0xc000010000)\n\t/src/raft.go:52 +0x2f")
    os._exit(2)


def fail_assertion(condition):
    log(f"store: log.c:61: log_append: Assertion `{condition}' failed.")
    os.abort()


def give_up(message):
    log(f"FATAL {message}")
    os._exit(1)


class Node(Raft):
    has_failed_over = has_caught_up = is_installing = False
    applied_at = elected_at = onset_at = started_at = 0.0
    chosen_key = None
    given_up = {}  # noqa: RUF012 - by peer, the log's length at the last failure to reach it

    @property
    def has_served(self):
        return len(self.log) > 10

    def misses_peer(self):
        """Returns whether the port of some peer is closed."""
        try:
            for peer in PEERS:
                socket.create_connection(peer.split(":"), 1).close()
        except OSError:
            return True
        return False

    def can_vote(self):
        if shows("slow-election", when=self.has_served and time.monotonic() < self.applied_at + 2):
            return False
        return not shows("no-new-leader", when=self.has_served)

    def _count_vote(self, peer, is_granted):
        if shows("needs-all-votes", when=self.has_served and len(self._votes) + 1 < len(PEERS)):
            self._votes[peer] = is_granted
        else:
            super()._count_vote(peer, is_granted)

    def _make_request(self, peer):
        request = super()._make_request(peer)
        if shows("never-resends", when=self.is_leader and self.given_up.get(peer) == len(self.log)):
            time.sleep(HEARTBEAT_SECONDS / 10)
            request["entries"] = []
        return request

    def must_replace(self, index, entries):
        # A smaller batch has reached the end of the leader's log, so only a later request can have brought more.
        is_late = 0 < len(entries) < min(MAX_BATCH, len(self.log) - index) and self.log[-1][0] == self.term
        return super().must_replace(index, entries) or shows("late-append-truncates", when=is_late)

    def receive(self, message):
        if self.is_installing:
            self._reset_timer()
            time.sleep(HEARTBEAT_SECONDS)
            return {"term": self.term, "ok": False, "commit": self.commit_index}
        is_in_old_term = is_restart and message["term"] == self.loaded_term and "entries" in message
        if shows("ignores-old-leader", when=is_in_old_term):
            self._follow(message["from"])
            self._reset_timer()
            time.sleep(HEARTBEAT_SECONDS)
            return {"term": self.term, "ok": False, "commit": self.commit_index}
        reply = super().receive(message)
        is_catching_up = is_restart and not self.has_caught_up and reply["ok"] and message.get("entries")
        if shows("installs-snapshot", "campaigns-during-install", when=is_catching_up):
            self.has_caught_up = self.is_installing = True
            threading.Thread(target=self.install_snapshot, daemon=True).start()
        return reply

    def install_snapshot(self):
        """Only goes through the motions: the entries are in the log."""
        term, temporary = self.term, Path(FOLDER, "snapshot.tmp")
        temporary.touch()
        temporary.rename(Path(FOLDER, "snapshot"))
        if shows("campaigns-during-install", when=self.term > term):
            fail_assertion("state == FOLLOWER")
        self.is_installing = False

    def on_elected(self):
        self.has_failed_over, self.elected_at = self.has_served, time.monotonic()

    def on_write_error(self, error):
        if shows("assertion-names-error"):
            log(f"FATAL write to the log: {error.strerror}")
            fail_assertion("written == size")
        if shows("assertion-after-logged-error"):
            log(f"ERROR write to the log: {error.strerror}")
            fail_assertion("entry->index == last + 1")
        if shows("assertion-after-error"):
            fail_assertion("entry->index == last + 1")
        if shows("segfault-after-error"):
            segfault()
        shows("exit-after-error")
        give_up(f"cannot write the log: {error.strerror}")


def apply(steps):
    results = []
    for f, key, value in steps:
        if f == "r":
            value = values.get(key)
        elif f == "w":
            values[key] = value
        elif f == "append":
            values[key] = [*values.get(key, []), value]
        else:
            expected, new = value
            if value := values.get(key) == expected:
                values[key] = new
        results.append([f, key, value])
    node.applied_at = time.monotonic()
    if not node.onset_at and node.commit_index >= ONSET and steps[0][0] != "r":
        node.onset_at, node.chosen_key = node.applied_at, steps[0][1]
    return results


def post(peer, path, body, timeout_seconds):
    """Returns the status and the body of the response. Each thread keeps its own connections."""
    connection = vars(connections).pop(peer, None) or http.client.HTTPConnection(peer, timeout=timeout_seconds)
    try:
        connection.request("POST", path, json.dumps(body).encode())
        response = connection.getresponse()
        result = response.status, json.load(response)
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        raise TimeoutError("timeout at the leader") from error
    vars(connections)[peer] = connection
    return result


def send(peer, message):
    """Without a timeout, only an error makes a node reconnect."""
    is_patient = BEHAVIOUR == "late-append-truncates" or shows("reconnects-after-errors")
    try:
        return post(peer, "/raft", message, None if is_patient else 1)[1]
    except OSError:
        node.given_up[peer] = len(node.log)
        raise


def route(steps):
    """Answers a client."""
    if shows("never-rejoins", when=is_restart):
        raise Refused("not a member yet")
    if shows("loading", when=is_restart and time.monotonic() < node.started_at + BRIEF_SECONDS):
        raise Refused("loading")
    if (leader := node.leader) == ADDRESS:
        return lead(steps)
    if leader is None or shows("followers-refuse"):
        raise Refused("not the leader")
    if shows("followers-redirect"):
        return 503, {"error": "not the leader", "leader": leader}
    if BEHAVIOUR == "forwards-no-updates" and shows(BEHAVIOUR, when=steps[0][0] != "r" and node.misses_peer()):
        raise Refused("the queue for forwarding is full")
    return post(leader, "/forwarded", steps, COMMIT_SECONDS + 1)


def lead(steps):
    """Answers a client's request at the leader."""
    if any(f != "r" for f, _, _ in steps) and (failure := fail_update(*steps[0][:2])):
        return failure
    results = node.execute(steps)
    if shows("slow-big-reads"):
        time.sleep(0.06 * len(steps))
    if shows("malformed", when=node.onset_at):
        return 200, {"step": results}
    return 200, {"steps": results}


def fail_update(f, key):
    number, now = next(update_numbers), time.monotonic()
    if shows("read-only-leader", when=node.has_failed_over):
        raise Refused("read-only")
    if shows("briefly-read-only-leader", when=node.has_failed_over and now < node.elected_at + BRIEF_SECONDS):
        raise Refused("read-only")
    if now % 2 > SERVING_SECONDS.get(BEHAVIOUR, 2) and shows(BEHAVIOUR, when=node.misses_peer()):
        raise Refused("waiting for a peer")
    if BEHAVIOUR == "stalls-without-follower" and shows(BEHAVIOUR, when=node.misses_peer()):
        raise Refused("a follower lags")
    if shows("many-conflicts", when=node.has_failed_over and number % 5):
        return 409, {"error": "conflict"}
    is_failed = (
        shows("most-updates-fail", when=node.has_failed_over and number % 5)
        or shows("some-updates-fail", when=number % 10 == 9)
        or shows("stuck-cas", when=node.has_failed_over and f == "cas")
        or shows("stuck-key", when=key == node.chosen_key)
        or shows("briefly-stuck-key", when=key == node.chosen_key and now < node.onset_at + BRIEF_SECONDS)
    )
    if shows("failed-comparisons", when=node.has_failed_over and f == "cas"):
        time.sleep(0.3)  # Another update gets there first.
    return (500, {"error": "internal error"}) if is_failed else None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1

    def do_POST(self):
        try:
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        except (TypeError, ValueError):  # A fault has cut the request short.
            self.close_connection = True
            return
        try:
            status, body = self.answer(request)
        except Refused as error:
            status, body = 503, {"error": str(error)}
        except TimeoutError as error:
            status, body = 504, {"error": str(error)}
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def answer(self, request):
        if self.path == "/raft":
            return 200, node.receive(request)
        if self.path == "/state":
            return 200, dict(values)
        if self.path == "/leads":
            term = node.term
            return 200, node.is_leader and node.term == term and term
        if shows("exit-then-outage", when=node.commit_index > 2 * ONSET):
            return 500, {"error": "internal error"}
        if shows("slow-updates", when=self.path == "/" and request[0][0] != "r"):
            time.sleep(0.8)
        return lead(request) if self.path == "/forwarded" else route(request)

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def server_bind(self):
        """Leaves out the look-up of the host's name, which may take seconds."""
        super(http.server.HTTPServer, self).server_bind()

    def handle_error(self, *arguments):
        if not isinstance(sys.exception(), OSError):
            super().handle_error(*arguments)


def misbehave_at_start():
    if shows("segfault-at-first-start", when=IS_FIRST_NODE and not is_restart):
        segfault()
    if shows("hang-before-port", when=is_restart):
        hang()
    if shows("slow-restart", when=is_restart):
        time.sleep(LONG_SECONDS)
    if shows("slow-start"):
        time.sleep(BRIEF_SECONDS)
    if shows("forgets", when=is_restart):
        Path(FOLDER, "entries").unlink()
    if is_restart and BEHAVIOUR.endswith("-at-restart") and is_first_time("restarted"):
        if shows("panic-at-restart"):
            panic("commit index 91 is beyond the last index 88")
        if shows("locked-at-restart"):
            give_up("another process still holds the lock file")


def misbehave_at_onset():
    """Happens once, on one node."""
    if shows("segfault-fails-fast"):
        segfault()
    if shows("exit-fails-fast"):
        give_up("lost contact with the quorum")
    if shows("declared-panic"):
        panic("restarting to reload the configuration")
    if shows("undeclared-panic"):
        panic("applied index is ahead of the commit index")
    if shows("harmless-exit", "exit-then-outage"):
        give_up("the metrics exporter has stopped")
    if shows("own-quota"):
        give_up(f"cannot grow the arena: {os.strerror(errno.ENOSPC)}")
    if shows("alarming-log"):
        for code in (errno.ENOSPC, errno.EMFILE, errno.ENOMEM):
            log(f"WARN cannot export metrics: {os.strerror(code)}")
    if shows("descriptor-leak"):
        resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
        try:
            while True:
                os.open(os.devnull, os.O_RDONLY)
        except OSError as error:
            give_up(f"cannot open a segment: {error.strerror}")
    if shows("segfault-in-worker", "worker-recycled"):
        if not (worker := os.fork()):
            if BEHAVIOUR == "segfault-in-worker":
                segfault()
            os._exit(0)
        os.waitpid(worker, 0)


def misbehave_at_clock_jump():
    if shows("panic-on-clock"):
        panic("commit index moved backwards from 91 to 88")
    if shows("unrelated-exit-on-clock"):
        give_up("two leaders in term 7")
    if shows("exit-on-clock"):
        give_up("the clock is off by more than 500 ms")


def stop(*_):
    if shows("segfault-at-last-stop"):
        segfault()
    if shows("slow-stop"):
        time.sleep(BRIEF_SECONDS)
        os._exit(128 + signal.SIGTERM)
    os._exit(0)


def measure_clock_offset():
    """A thread can be suspended between two readings, but hardly in each of three tries."""
    return max(time.time() - time.monotonic() for _ in range(3))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, stop)
    is_restart = not is_first_time("started")
    misbehave_at_start()
    node = Node(ADDRESS, PEERS, Path(FOLDER, "entries"), send, apply)
    os.fsync(os.open(FOLDER, os.O_RDONLY))
    host, port = ADDRESS.split(":")
    server = Server((host, int(port)), Handler)
    if shows("hang-after-port", when=is_restart):
        hang()
    node.started_at, clock_offset = time.monotonic(), measure_clock_offset()
    node.loaded_term = node.term
    node.start()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    awaits_onset = IS_FIRST_NODE and not is_restart
    while True:
        time.sleep(0.05)
        if abs(measure_clock_offset() - clock_offset) > 0.5:
            misbehave_at_clock_jump()
        if awaits_onset and node.onset_at:
            awaits_onset = False
            misbehave_at_onset()
