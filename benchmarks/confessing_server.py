"""A node of a small store that loses data at its first restart, and then says in its log whether that mattered.

The first node orders all updates in a log, and syncs each before it responds. The others redirect updates to it, and
fetch its new entries before each read. So without a loss the store is linearizable and durable. A node loses an entry
by leaving it out of its own state, as if it had skipped it in recovery.

Usage: confessing_server.py HOST PORT PRIMARY LOSS. It needs only the standard library.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from collections.abc import Collection
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

CONFESSION = "the bug struck"
LOSSES = {
    "nothing": "nothing",
    "last": "its last acknowledged update",
    "one": "the latest update of one key",
    "cold": "one key that has rested for two seconds",
    "delete": "the last delete of a key that is still missing",
}
COLD_SECONDS = 2
OPENING_BALANCE = 100
LOG, LOST = Path("log"), Path("lost")

State = dict[str, Any]  # Its values are never changed in place.
Step = list[Any]  # [function, key, argument]


def apply_step(state: State, step: Step) -> Any:
    """Returns the key's earlier value, or whether a condition held."""
    f, key, argument = step
    result = value = state.get(key)
    if f == "w":
        value = argument
    elif f == "cas":
        result = value == argument[0]
        value = argument[1] if result else value
    elif f == "append":
        value = [*(value or ()), argument]
    elif f == "add":
        value = (value or 0) + argument
    elif f == "take" and value:
        result, value = value[0], value[1:] or None
    elif f == "transfer":
        (source, target, amount), old = argument, value or {}
        if result := old.get(source, OPENING_BALANCE) >= amount:
            changes = {source: -amount, target: amount}
            value = old | {name: old.get(name, OPENING_BALANCE) + change for name, change in changes.items()}
    if value is None:
        state.pop(key, None)
    else:
        state[key] = value
    return result


class Replica:
    def __init__(self, primary: str, loss: str) -> None:
        self.primary = primary  # empty at the primary itself
        self.entries = read_log()
        self.lost: list[int] = json.loads(LOST.read_text(encoding="utf-8")) if LOST.exists() else []
        self._is_confession_due = bool(self.entries) and not LOST.exists()
        if self._is_confession_due:
            self.lost = self._choose_lost_entries(loss)
            replace_durably(LOST, json.dumps(self.lost))
        # The primary may have died before it acknowledged its last entry. The others have only what it has.
        self._unacknowledged = [] if primary else [len(self.entries) - 1]
        replace_durably(LOG, "".join(json.dumps(entry) + "\n" for entry in self.entries))
        self._log = LOG.open("a", encoding="utf-8")
        self.state = self._replay(self.lost)

    def _replay(self, without: Collection[int]) -> State:
        state: State = {}
        for index, entry in enumerate(self.entries):
            for step in () if index in without else entry["steps"]:
                apply_step(state, step)
        return state

    def _choose_lost_entries(self, loss: str) -> list[int]:
        entries, last = self.entries, len(self.entries) - 1
        newest = {key: index for index, entry in enumerate(entries) for f, key, _ in entry["steps"] if f != "r"}
        acknowledged = sorted({index for index in newest.values() if index < last})
        if loss == "last":
            return [last - 1, last]
        if loss == "one":
            return random.sample(acknowledged, min(1, len(acknowledged)))
        if loss == "delete":
            state = self._replay(())
            return sorted(index for key, index in newest.items() if index < last and key not in state)[-1:]
        cold = [key for key, index in newest.items() if entries[index]["time"] < entries[last]["time"] - COLD_SECONDS]
        if loss == "cold" and cold:
            key = random.choice(cold)
            return [index for index, entry in enumerate(entries) if any(step[1] == key for step in entry["steps"])]
        return []

    def execute(self, steps: list[Step]) -> list[Any]:
        if self._is_confession_due:  # Only now: what the primary has overwritten meanwhile is no loss.
            self._is_confession_due = False
            if self.state not in (self._replay(()), self._replay(self._unacknowledged)):
                print(CONFESSION, flush=True)
        before = [self.state.get(key) for _, key, _ in steps]
        results = [apply_step(self.state, step) for step in steps]
        if before != [self.state.get(key) for _, key, _ in steps]:
            self._append([{"steps": steps, "time": time.time()}])
        return results

    def catch_up(self) -> bool:
        """Returns False if the primary did not respond."""
        connection = HTTPConnection(self.primary, timeout=1)
        try:
            connection.request("GET", f"/{len(self.entries)}")
            entries = json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError):
            return False
        finally:
            connection.close()
        for step in (step for entry in entries for step in entry["steps"]):
            apply_step(self.state, step)
        if entries:
            self._append(entries)
        return True

    def _append(self, entries: list[dict[str, Any]]) -> None:
        try:
            self._log.writelines(json.dumps(entry) + "\n" for entry in entries)
            self._log.flush()
            os.fsync(self._log.fileno())
        except OSError as error:
            print(f"giving up: {error}", flush=True)
            os._exit(1)
        self.entries += entries


def read_log() -> list[dict[str, Any]]:
    entries = []
    for line in LOG.read_bytes().split(b"\n")[:-1] if LOG.exists() else ():
        try:
            entries.append(json.loads(line))
        except ValueError:  # a torn tail
            break
    return entries


def replace_durably(path: Path, text: str) -> None:
    with Path("new").open("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    Path("new").replace(path)
    folder = os.open(".", os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


def serve(host: str, port: str, primary: str, loss: str) -> None:
    replica = Replica("" if primary == f"{host}:{port}" else primary, loss)

    class Handler(BaseHTTPRequestHandler):
        timeout = 1  # A partition can leave a connection half open, which would block the only thread for ever.

        def do_GET(self) -> None:
            self.respond(200, replica.entries[int(self.path[1:]) :])

        def do_POST(self) -> None:
            steps = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if replica.primary and any(f != "r" for f, _, _ in steps):
                self.respond(307, replica.primary)
            elif replica.primary and not replica.catch_up():
                self.respond(503, "")
            else:
                self.respond(200, replica.execute(steps))

        def respond(self, status: int, content: object) -> None:
            body = json.dumps(content).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    HTTPServer.request_queue_size = 100
    HTTPServer((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
