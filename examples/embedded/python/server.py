"""Serves an embedded database over TCP, with a thread and a session for each client.

The arguments are `address=HOST:PORT` and the adapter's settings, as `NAME=VALUE`. A request is one line: `compact`, or
the steps of a transaction, separated by tabs. A step is `get KEY`, `put KEY VALUE`, `append KEY SUFFIX` or
`delete KEY`. The response is one line, too:

- `ok`, and the value of each `get` after a tab. The value of a missing key is empty.
- `conflict`, if the database has refused the transaction and guarantees that it had no effect.
- `error`, a tab and a message. The outcome is unknown, and the server exits a second later.

An SQL database also takes `sql [STATEMENT, PARAMETERS]`, in JSON. It responds with `ok` and `[ROW_COUNT, ROWS]`, with
`duplicate` if a key exists, or as above. After `conflict`, the client sends ROLLBACK.
"""

import json
import os
import socketserver
import sys
import threading
import time

SETTINGS = dict(argument.split("=", 1) for argument in sys.argv[1:])
# The pause after each step makes transactions overlap.
STEP_PAUSE_SECONDS = 0.001
# Many databases must be reopened after an I/O error. Until the exit, clients can still see what such an error does.
EXIT_DELAY_SECONDS = 1


class Conflict(Exception):
    """The database has refused the transaction, and guarantees that it had no effect."""


class Duplicate(Exception):
    """A statement has failed because a key exists."""


def is_read_only(steps):
    return all(step[0] == "get" for step in steps)


def run_steps(session, steps):
    """Calls the session's method for each step, and returns the value of each `get`."""
    values = []
    for name, *arguments in steps:
        result = getattr(session, name)(*arguments)
        if name == "get":
            values.append(result)
        time.sleep(STEP_PAUSE_SECONDS)
    return values


def execute(session, request):
    if request == "compact":
        session.compact()
        return ["ok"]
    if request.startswith("sql "):
        result = session.execute(*json.loads(request.removeprefix("sql ")))
        time.sleep(STEP_PAUSE_SECONDS)
        return ["ok", json.dumps(result)]
    return ["ok", *session.transact([step.split(" ", 2) for step in request.split("\t")])]


def report_error_and_exit_soon(error):
    message = " ".join(f"{type(error).__name__}: {error}".split())
    sys.stderr.write(f"unexpected error: {message}\n")
    threading.Timer(EXIT_DELAY_SECONDS, os._exit, [1]).start()
    return ["error", message]


def serve(open_session):
    """Serves until the process ends. A session has the methods `transact(steps)`, `compact()` and `close()`."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            session = None
            try:
                while (line := self.rfile.readline()).endswith(b"\n"):
                    try:
                        session = session or open_session()
                        response = execute(session, line[:-1].decode())
                    except Conflict:
                        response = ["conflict"]
                    except Duplicate:
                        response = ["duplicate"]
                    except BaseException as error:  # noqa: BLE001 - a panic in a Rust library is no `Exception`
                        response = report_error_and_exit_soon(error)
                    self.wfile.write(("\t".join(response) + "\n").encode())
            except ConnectionError:
                pass  # The client has given up.
            finally:
                if session:
                    session.close()

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True
        request_queue_size = 128

    host, port = SETTINGS["address"].split(":")
    Server((host, int(port)), Handler).serve_forever()
