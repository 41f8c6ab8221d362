"""Kills real nodes during snapshots and membership changes, with and without TLS, and checks the clients' history."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Self

import pytest

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.harness.clusters.dev_cluster_tls import create_certificate_authority, issue_node_certificate
from splitbrain.raftnode.client import Client, KvError, NodeBody, PutOp
from tests.support.raftnode.loopback_cluster import HTTP, TIMEOUT_SECONDS, LoopbackCluster, LoopbackNode, wait_until

KEYS = ("a", "b", "c")
SHORT_LOG_LIMITS = "kept_entries=50,snapshot_entries=200,segment_bytes=20000"


class BackgroundLoad:
    """Runs clients that read and write in threads, and records their history."""

    def __init__(self, endpoints: Mapping[str, str], workers: int = 4, **credentials: str) -> None:
        self._endpoints = endpoints
        self._credentials = credentials
        self._events: list[dict[str, Any]] = []
        self._values = itertools.count(1)
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run_client, args=(number,)) for number in range(workers)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, _type: type[BaseException] | None, _error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _run_client(self, number: int) -> None:
        rng = Random(number)
        process = number
        with Client(self._endpoints, deadline_seconds=5.0, **self._credentials) as client:
            while not self._stop.is_set():
                key = rng.choice(KEYS)
                f = rng.choice(("read", "write"))
                value = None
                if f == "write":
                    value = next(self._values)
                self._record(process, "invoke", f, key, value)
                try:
                    if f == "read":
                        value = getattr(client.get(key), "value", None)
                    else:
                        client.put(key, value)
                except KvError as error:
                    if f == "write" and not error.definite:
                        self._record(process, "info", f, key, value)
                        process += 100  # the write may still be running, so continue as a new process
                    else:
                        self._record(process, "fail", f, key, value)
                else:
                    self._record(process, "ok", f, key, value)
                time.sleep(0.002)

    def _record(self, process: int, type_: str, f: str, key: str, value: Any) -> None:
        with self._lock:
            self._events.append({"process": process, "type": type_, "f": f, "key": key, "value": value})

    def count_writes(self) -> int:
        """Returns the number of acknowledged writes so far."""
        with self._lock:
            return sum((event["type"], event["f"]) == ("ok", "write") for event in self._events)

    def await_progress(self) -> None:
        """Waits for ten more acknowledged writes."""
        target_count = self.count_writes() + 10
        wait_until(lambda: self.count_writes() >= target_count, "more writes")

    def assert_linearizable(self) -> None:
        verdict = check(History.from_events(self._events), make_model("cas-register"), Budget(seconds=60))
        assert verdict.verdict == "valid", verdict.explanation or verdict.reason
        assert self.count_writes() > 100


def kill_after_event(
    node: LoopbackNode, marker: bytes, action: Callable[[], object], delay_seconds: float = 0.0
) -> list[str]:
    """Runs `action`, waits for `marker` in the node's events, and kills the node after `delay_seconds`.

    Returns the kinds of the events that follow the marker.
    """
    with node.events_path.open("rb") as events:
        events.seek(0, os.SEEK_END)
        action()
        new_lines = b""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while marker not in new_lines:
            assert time.monotonic() < deadline, f"{node.name} never wrote {marker!r}"
            time.sleep(0.0005)
            new_lines += events.read()
        time.sleep(delay_seconds)
        node.kill()
        new_lines += events.read()
    return re.findall(r'"kind":"([a-z-]+)"', new_lines[new_lines.index(marker) :].decode())


def remove_member(endpoints: Mapping[str, str], name: str) -> None:
    """Requests a removal whose leader will be killed. The next leader either completes the change or never sees it."""
    with Client(endpoints) as client, contextlib.suppress(KvError):
        client.change(remove=[name])


@pytest.fixture
def large_cluster(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Yields three nodes with a few megabytes of data, so that a snapshot is slow and has many parts."""
    nodes = LoopbackCluster(
        tmp_path, 3, f"{SHORT_LOG_LIMITS},snapshot_part=10000".replace("snapshot_entries=200", "snapshot_entries=0")
    )
    try:
        nodes.start()
        with Client({node.name: node.url for node in nodes}) as client:
            for number in range(40):
                client.batch([PutOp(f"large/{number}/{position}", "x" * 1000) for position in range(100)])
        yield nodes
    finally:
        nodes.close()


def has_snapshot(node: LoopbackNode) -> bool:
    """Checks whether the node has taken a snapshot since its last start."""
    kinds = node.event_kinds()
    last_start = len(kinds) - kinds[::-1].index("started")
    return "snapshot-taken" in kinds[last_start:]


@pytest.mark.thorough
def test_lagging_follower_installs_a_snapshot_with_values_larger_than_a_frame(tmp_path: Path) -> None:
    """The large values are a list that grew by appends, and a cached response to a batch of reads."""
    with contextlib.closing(LoopbackCluster(tmp_path, 3, "kept_entries=0,snapshot_entries=0")) as nodes:
        nodes.start()
        lagging_node, *others = [*nodes.followers(), nodes.leader()]
        lagging_node.kill()
        element = "x" * 1_000_000
        for _ in range(10):
            assert nodes.request("POST", "/kv/large/append", {"element": element}).status_code == 200
        nodes.request("PUT", "/kv/value", {"value": element})
        key = nodes.request("POST", "/sessions").json()["session"] + ":1"
        reads = {"operations": [{"op": "get", "key": "value"}] * 9}
        response = nodes.request("POST", "/batch", reads, key).json()
        with Client({node.name: node.url for node in nodes}) as operator:
            for node in others:
                operator.snapshot(node.name)
                wait_until(partial(has_snapshot, node), "a snapshot")
        lagging_node.start()
        wait_until(lambda: "snapshot-installed" in lagging_node.event_kinds(), "the snapshot")
        assert HTTP.get(lagging_node.url + "/kv/large?consistency=stale").json()["value"] == [element] * 10
        assert nodes.request("POST", "/batch", reads, key).json() == response
        assert not any(node.has_exited() for node in nodes)


@pytest.mark.thorough
def test_history_is_linearizable_with_kills_during_snapshots_and_membership_changes(
    large_cluster: LoopbackCluster,
) -> None:
    """Kills a node while it writes a snapshot, while it installs one, and while it changes the membership."""
    endpoints = {node.name: node.url for node in large_cluster}
    with BackgroundLoad(endpoints) as load, Client(endpoints) as operator:
        events_after_marker = []  # on a busy machine, a node can get further before it is killed
        for node in large_cluster:
            load.await_progress()
            events_after_marker.append(
                kill_after_event(node, b'"snapshot-begun"', partial(operator.snapshot, node.name))
            )
            load.await_progress()
            node.start()
        assert any("snapshot-taken" not in kinds for kinds in events_after_marker)

        lagging_node = large_cluster.followers()[0]
        lagging_node.kill()
        for _ in range(10):
            load.await_progress()  # write more entries than the log keeps
        for node in large_cluster:
            if node is not lagging_node:
                operator.snapshot(node.name)
                wait_until(partial(has_snapshot, node), "a snapshot")
        assert "snapshot-kept" not in kill_after_event(lagging_node, b'"leader-known"', lagging_node.start, 0.02)
        kill_after_event(lagging_node, b'"snapshot-kept"', lagging_node.start)
        lagging_node.start()

        events_after_marker.clear()
        for leaving_node in ("n1", "n2", "n3"):
            leader = large_cluster.leader()
            change_thread = threading.Thread(target=remove_member, args=(endpoints, leaving_node))
            events_after_marker.append(kill_after_event(leader, b'"old":["', change_thread.start))
            leader.start()
            change_thread.join()  # its retries at the next leader must not undo the following change
            operator.change(voters=[NodeBody(leaving_node)])
            load.await_progress()
        assert any("configured" not in kinds for kinds in events_after_marker)
    load.assert_linearizable()


@pytest.mark.thorough
def test_secured_cluster_is_linearizable_under_kills_transfers_and_membership_changes(tmp_path: Path) -> None:
    if shutil.which("openssl") is None:
        pytest.skip("no openssl command here: certificates cannot be made")
    secrets = tmp_path / "secrets"
    secrets.mkdir()
    authority, token = create_certificate_authority(secrets), secrets / "token"
    token.write_text("a-token-that-nobody-guesses")
    nodes = LoopbackCluster(tmp_path / "nodes", 3, SHORT_LOG_LIMITS)
    for node in nodes:
        certificate, key = issue_node_certificate(secrets, node.name)
        node.arguments += ["--tls-certificate", str(certificate), "--tls-key", str(key), "--token-file", str(token)]
        node.arguments += ["--tls-authority", str(authority)]
    endpoints = {node.name: node.url.replace("http:", "https:") for node in nodes}
    credentials = {"token": token.read_text(), "authority": str(authority)}
    try:
        nodes.start()
        with BackgroundLoad(endpoints, **credentials) as load, Client(endpoints, **credentials) as operator:
            for node in nodes:
                load.await_progress()
                assert operator.transfer(node.name) == node.name
                node.kill()
                load.await_progress()
                node.start()
                operator.change(remove=[node.name])
                load.await_progress()
                operator.change(voters=[NodeBody(node.name)])
                assert operator.snapshot(node.name) > 0
        load.assert_linearizable()
    finally:
        nodes.close()
