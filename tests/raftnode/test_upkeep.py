"""Real nodes that die in the midst of what they do, and secure ones, while clients work: the checker judges what those were answered."""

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
from splitbrain.harness.clusters.certificates import certify, make_authority
from splitbrain.raftnode.client import Client, KvError, NodeBody, PutOp
from tests.raftnode import nodes as real

KEYS = ("a", "b", "c")
SHORT = "kept_entries=50,snapshot_entries=200,segment_bytes=20000"


class Load:
    """Clients that read and write in threads, and all that they asked and were told."""

    def __init__(self, endpoints: Mapping[str, str], workers: int = 4, **secrets: str) -> None:
        self._endpoints, self._secrets = endpoints, secrets
        self._events: list[dict[str, Any]] = []
        self._values = itertools.count(1)
        self._lock, self._over = threading.Lock(), threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(number,)) for number in range(workers)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _work(self, number: int) -> None:
        draw, process = Random(number), number
        with Client(self._endpoints, deadline_seconds=5.0, **self._secrets) as client:
            while not self._over.is_set():
                key, f = draw.choice(KEYS), draw.choice(("read", "write"))
                value = next(self._values) if f == "write" else None
                self._tell(process, "invoke", f, key, value)
                try:
                    found = client.get(key) if f == "read" else client.put(key, value)
                except KvError as error:
                    unknown = f == "write" and not error.definite
                    self._tell(process, "info" if unknown else "fail", f, key, value)
                    process += 100 * unknown  # who does not know goes on as somebody else
                else:
                    told = getattr(found, "value", None) if f == "read" else value
                    self._tell(process, "ok", f, key, told)
                time.sleep(0.002)

    def _tell(self, process: int, type_: str, f: str, key: str, value: Any) -> None:
        with self._lock:
            self._events.append({"process": process, "type": type_, "f": f, "key": key, "value": value})

    def written(self) -> int:
        """How many writes were answered so far."""
        with self._lock:
            return sum((event["type"], event["f"]) == ("ok", "write") for event in self._events)

    def goes_on(self) -> None:
        """Waits until some more writes are answered."""
        enough = self.written() + 10
        real.eventually(lambda: True if self.written() >= enough else None, "more writes")

    def must_be_linearizable(self) -> None:
        verdict = check(History.from_events(self._events), make_model("cas-register"), Budget(seconds=60))
        assert verdict.verdict == "valid", verdict.explanation or verdict.reason
        assert self.written() > 100


def killed_at(node: real.Node, mark: bytes, act: Callable[[], object], seconds: float = 0.0) -> list[str]:
    """Does something, and kills the node so long after it has written the mark; the kinds of its events behind the mark."""
    with node.events_path.open("rb") as events:
        events.seek(0, os.SEEK_END)
        act()
        written = b""
        end = time.monotonic() + real.PATIENCE_SECONDS
        while mark not in written:
            assert time.monotonic() < end, f"{node.name} never wrote {mark!r}"
            time.sleep(0.0005)
            written += events.read()
        time.sleep(seconds)
        node.kill()
        written += events.read()
    return re.findall(r'"kind":"([a-z-]+)"', written[written.index(mark) :].decode())


def leave(endpoints: Mapping[str, str], name: str) -> None:
    """Asks for a change whose leader dies in its midst: the next one completes it, or it never was."""
    with Client(endpoints) as client, contextlib.suppress(KvError):
        client.change(remove=[name])


@pytest.fixture
def large(tmp_path: Path) -> Iterator[real.Nodes]:
    """Three nodes with a few megabytes, so that a snapshot takes its time, in many parts."""
    nodes = real.Nodes(
        tmp_path, 3, f"{SHORT},snapshot_part=10000".replace("snapshot_entries=200", "snapshot_entries=0")
    )
    try:
        nodes.start()
        with Client({node.name: node.url for node in nodes}) as client:
            for number in range(40):
                client.batch([PutOp(f"large/{number}/{place}", "x" * 1000) for place in range(100)])
        yield nodes
    finally:
        nodes.close()


def has_snapshot(node: real.Node) -> bool | None:
    """Whether its newest snapshot was taken since it was started last."""
    kinds = node.event_kinds()
    return "snapshot-taken" in kinds[len(kinds) - kinds[::-1].index("started") :] or None


def test_a_follower_that_lags_gets_a_snapshot_whose_values_are_larger_than_a_frame(tmp_path: Path) -> None:
    """A list that grew by appends, and the answer to a batch of reads in the session table."""
    with contextlib.closing(real.Nodes(tmp_path, 3, "kept_entries=0,snapshot_entries=0")) as nodes:
        nodes.start()
        away, *others = [*nodes.followers(), nodes.leader()]
        away.kill()
        element = "x" * 1_000_000
        for _ in range(10):
            assert nodes.request("POST", "/kv/large/append", {"element": element}).status_code == 200
        nodes.request("PUT", "/kv/value", {"value": element})
        key = nodes.request("POST", "/sessions").json()["session"] + ":1"
        reads = {"operations": [{"op": "get", "key": "value"}] * 9}
        answer = nodes.request("POST", "/batch", reads, key).json()
        with Client({node.name: node.url for node in nodes}) as operator:
            for node in others:
                operator.snapshot(node.name)
                real.eventually(partial(has_snapshot, node), "a snapshot")
        away.start()
        real.eventually(lambda: True if "snapshot-installed" in away.event_kinds() else None, "the snapshot")
        assert real.HTTP.get(away.url + "/kv/large?consistency=stale").json()["value"] == [element] * 10
        assert nodes.request("POST", "/batch", reads, key).json() == answer
        assert not any(node.has_exited() for node in nodes)


@pytest.mark.thorough("raftnode")
def test_nodes_die_while_they_write_a_snapshot_install_one_and_change_the_membership(large: real.Nodes) -> None:
    """Real processes are killed by `kill -9` during each phase."""
    endpoints = {node.name: node.url for node in large}
    with Load(endpoints) as load, Client(endpoints) as operator:
        behind = []  # what the nodes still wrote behind the moment, on a machine that is busy
        for node in large:
            load.goes_on()
            behind.append(killed_at(node, b'"snapshot-begun"', partial(operator.snapshot, node.name)))
            load.goes_on()
            node.start()
        assert any("snapshot-taken" not in kinds for kinds in behind)

        away = large.followers()[0]
        away.kill()
        for _ in range(10):
            load.goes_on()  # more than a log keeps
        for node in large:
            if node is not away:
                operator.snapshot(node.name)
                real.eventually(partial(has_snapshot, node), "a snapshot")
        assert "snapshot-kept" not in killed_at(away, b'"leader-known"', away.start, 0.02)
        killed_at(away, b'"snapshot-kept"', away.start)
        away.start()

        behind.clear()
        for leaves in ("n1", "n2", "n3"):
            leader = large.leader()
            asks = threading.Thread(target=leave, args=(endpoints, leaves))
            behind.append(killed_at(leader, b'"old":["', asks.start))
            leader.start()
            asks.join()  # it asks the next leader, too, and must not undo what comes now
            operator.change(voters=[NodeBody(leaves)])
            load.goes_on()
        assert any("configured" not in kinds for kinds in behind)
    load.must_be_linearizable()


@pytest.mark.thorough("raftnode")
def test_a_secure_cluster_is_killed_changed_and_led_by_others_under_load(tmp_path: Path) -> None:
    """Real processes with TLS, and a token for the whole run."""
    if shutil.which("openssl") is None:
        pytest.skip("no openssl command here: certificates cannot be made")
    secrets = tmp_path / "secrets"
    secrets.mkdir()
    authority, token = make_authority(secrets), secrets / "token"
    token.write_text("a-token-that-nobody-guesses")
    nodes = real.Nodes(tmp_path / "nodes", 3, SHORT)
    for node in nodes:
        certificate, key = certify(secrets, node.name)
        node.arguments += ["--tls-certificate", str(certificate), "--tls-key", str(key), "--token-file", str(token)]
        node.arguments += ["--tls-authority", str(authority)]
    endpoints = {node.name: node.url.replace("http:", "https:") for node in nodes}
    keys = {"token": token.read_text(), "authority": str(authority)}
    try:
        nodes.start()
        with Load(endpoints, **keys) as load, Client(endpoints, **keys) as operator:
            for node in nodes:
                load.goes_on()
                assert operator.transfer(node.name) == node.name
                node.kill()
                load.goes_on()
                node.start()
                operator.change(remove=[node.name])
                load.goes_on()
                operator.change(voters=[NodeBody(node.name)])
                assert operator.snapshot(node.name) > 0
        load.must_be_linearizable()
    finally:
        nodes.close()
