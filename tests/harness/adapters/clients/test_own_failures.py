"""Tests that the failure of a client process is never blamed on the store, nor the store's on that process."""

from __future__ import annotations

import errno
import json
import os
import queue
import socket
import sys
import threading
from pathlib import Path
from unittest.mock import patch

import pytest

from splitbrain.harness.adapters.api import Node, NotDone, System
from splitbrain.harness.adapters.clients.adapter_bugs import find_shortage
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.cluster import OperationRequest
from splitbrain.harness.util.units import SECOND

STORE = Path(__file__).parents[1] / "small_store.py"
# The method `read` runs the statement from its 30th call on. Before that, it may have returned a wrong value.
ADAPTER = """
import ctypes, itertools, os, resource, sys, time
from splitbrain.systems import System, http_request
reads = itertools.count(1)
def use_up_descriptors():
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
    while True:
        os.open(os.devnull, os.O_RDONLY)
class Store(System):
    recovery_timeout_seconds = 4
    def command(self, node, nodes):
        return [sys.executable, "-IS", {store!r}, node.name, node.host, node.port, node.data]
    def write(self, node, key, value):
        http_request(node, "POST", "/put/" + key, dict(value=value))
    def read(self, node, key):
        if (number := next(reads)) >= 30:
            {statement}
        response = http_request(node, "POST", "/get/" + key, dict())
        value = None if response.status == 404 else response.json["value"]
        return "987654" if number == {wrong_read} else value
"""


def catch(function) -> Exception:
    with pytest.raises(Exception, match=r".") as caught:
        function()
    return caught.value


def test_shortage_of_a_system_call_is_found_behind_a_librarys_own_error() -> None:
    def connect() -> None:
        try:
            os.dup2(0, -1)
        except OSError as error:
            error.errno = errno.EMFILE
            raise NotDone("no connection") from error

    assert find_shortage(catch(connect)).errno == errno.EMFILE


def test_any_error_is_a_shortage_while_no_descriptor_can_be_opened() -> None:
    with patch("os.open", side_effect=OSError(errno.ENFILE, "Too many open files in system")):
        assert find_shortage(RuntimeError("connection failed")).errno == errno.ENFILE


def test_unavailable_address_is_a_shortage_only_if_the_ports_are_used_up() -> None:
    with socket.socket() as unbound:
        error = catch(lambda: unbound.bind(("192.0.2.1", 0)))  # It is no address of this machine.
    assert (error.errno, find_shortage(error)) == (errno.EADDRNOTAVAIL, None)
    with patch("socket.socket.bind", side_effect=OSError(errno.EADDRINUSE, "Address already in use")):
        assert find_shortage(error) is error


def test_thread_that_cannot_start_is_a_shortage_but_a_second_start_is_none() -> None:
    earlier_size = threading.stack_size(1 << 60)
    try:
        error = catch(threading.Thread(target=int).start)
    finally:
        threading.stack_size(earlier_size)
    assert find_shortage(error) is error
    (thread := threading.Thread(target=int)).start()
    assert find_shortage(catch(thread.start)) is None


@pytest.mark.parametrize("arguments", [["500: [Errno 24] Too many open files"], [errno.EMFILE, "Too many open files"]])
def test_shortage_that_the_store_reports_is_not_the_adapters(arguments: list[object]) -> None:
    def read() -> None:
        raise OSError(*arguments)

    assert find_shortage(catch(read)) is None


class Exits(System):
    def read(self, node, key):
        sys.exit(3)


class ExitsInCoroutine(System):
    async def read(self, node, key):
        sys.exit(3)


@pytest.mark.parametrize("adapter", [Exits, ExitsInCoroutine])
def test_system_exit_is_reported_with_its_line(adapter: type[System]) -> None:
    failures: queue.Queue[str] = queue.Queue()
    group = ClientGroup(adapter(), [Node("n1", 1, "127.0.0.1", 1, Path())], "n1", print, on_own_failure=failures.put)
    group.start_client(iter([OperationRequest(0, "c0-1", "read", "k", None, "", 60 * SECOND, 60 * SECOND)]))
    line = adapter.read.__code__.co_firstlineno + 1
    assert failures.get(timeout=60) == f"SystemExit: 3 (test_own_failures.py:{line}, in read)"


def run_store(splitbrain, folder: Path, statement: str, wrong_read: int = 0) -> tuple[int, dict]:
    (folder / "store.py").write_text(ADAPTER.format(store=str(STORE), statement=statement, wrong_read=wrong_read))
    options = "--nodes 1 --rate 50 --time 10 --faults none --skip-adapter-check --skip-experiments --json"
    result = splitbrain("run", "--system", str(folder / "store.py"), "--out", str(folder / "out"), *options.split())
    return result.returncode, json.loads(result.stdout)


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement, evidence",
    [
        ("ctypes.PyDLL(None).sleep(600)", "kept the interpreter's lock (store.py:17, in read"),
        pytest.param("sys.exit(1)", "SystemExit: 1 (store.py:17, in read)", marks=pytest.mark.thorough),
        pytest.param("use_up_descriptors()", "Too many open files", marks=pytest.mark.thorough),
    ],
    ids=["freeze", "exit", "descriptors"],
)
def test_own_failure_is_an_infrastructure_error(splitbrain, tmp_path: Path, statement: str, evidence: str) -> None:
    status, result = run_store(splitbrain, tmp_path, statement)
    assert (status, [finding["check"] for finding in result["findings"]]) == (4, ["trouble", "ended"]), result[
        "reasons"
    ]
    assert evidence in result["reasons"][0]
    assert "(store.py:" in result["reasons"][0]


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "statement, wrong_read, check",
    [
        ("raise OSError(24, 'Too many open files')", 0, "liveness"),
        ("ctypes.CDLL(None).sleep(600)", 0, "liveness"),  # It releases the lock, as a call that waits for a store does.
        ("sys.exit(1)", 5, "history"),
        ("ctypes.PyDLL(None).sleep(600)", 5, "history"),
    ],
    ids=["store's shortage", "hung store", "wrong read before an exit", "wrong read before a freeze"],
)
def test_store_is_still_accused(splitbrain, tmp_path: Path, statement: str, wrong_read: int, check: str) -> None:
    status, result = run_store(splitbrain, tmp_path, statement, wrong_read)
    assert (status, result["findings"][0]["check"]) == (1, check), result["reasons"]
