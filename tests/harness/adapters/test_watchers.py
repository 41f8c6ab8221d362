"""Tests the client side of watches: streams that outlive operations, and whole runs on a store with planted bugs."""

from __future__ import annotations

import itertools
import json
import queue
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from splitbrain.harness.adapter_check.cluster_test_fixture import CheckFixture
from splitbrain.harness.adapter_check.conformance import AdapterCheckResult, run_adapter_check
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.step_catalog import list_steps
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.adapters.clients.watch_streams import WatchContractError, WatcherGroup, WatchRequest
from splitbrain.harness.adapters.stores.etcd import parse_watch_responses
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.systems import Change, ClientProgram, Compacted, Node, Progress, System
from splitbrain.workloads.watch import check_watches
from tests.support.harness.cli import RunCli

FEED_STORE = Path(__file__).with_name("feed_store.py")
NODES = [Node(f"n{number}", number, f"127.0.0.{number}", 1, Path(), seconds=60) for number in (1, 2)]


class ScriptedFeed(System):
    """Each watch plays the next script. An exception in a script is raised."""

    def __init__(self, *scripts: list[Any]) -> None:
        self.scripts = list(scripts)
        self.requests: list[tuple[str, str, int]] = []

    def watch_changes(self, node: Node, prefix: str, revision: int) -> Any:
        self.requests.append((node.name, prefix, revision))
        for step in self.scripts.pop(0):
            event = step.get() if isinstance(step, queue.Queue) else step
            if isinstance(event, Exception):
                raise event
            yield event


class AsyncFeed(ScriptedFeed):
    async def watch_changes(self, node: Node, prefix: str, revision: int) -> AsyncIterator[Any]:
        for event in super().watch_changes(node, prefix, revision):
            yield event


def make_watchers(system: System, key_prefix: str = "") -> WatcherGroup:
    return ClientGroup(system, NODES, "n1", lambda _completion: None, prefix=key_prefix).watchers


def test_stream_stays_open_between_operations() -> None:
    later: queue.Queue[Any] = queue.Queue()
    system = ScriptedFeed([Change(3, b"run-ka", b"7"), later])
    watchers = make_watchers(system, "run-")
    first = watchers.poll("run-k", WatchRequest(0, until=3), NODES[0])
    later.put(Change(4, "run-ka", None))
    second = watchers.poll("run-k", WatchRequest(0, until=4), NODES[1])
    assert first == ("n1", {"events": [[3, "ka", 7]], "stream": "n1#1", "start": 1, "offset": 0, "next": 4})
    assert second == ("n1", {"events": [[4, "ka", None]], "stream": "n1#1", "start": 1, "offset": 1, "next": 5})
    assert system.requests == [("n1", "run-k", 1)]


@pytest.mark.parametrize("adapter", [ScriptedFeed, AsyncFeed])
def test_watcher_resumes_after_an_error_and_after_a_compaction(adapter: type[ScriptedFeed]) -> None:
    system = adapter([Change(3, "k", "a"), Progress(5), OSError("gone")], [Compacted(9)], [Change(9, "k", "b")], [])
    watchers, request = make_watchers(system), WatchRequest(0, until=99)
    assert watchers.poll("k", request, NODES[0])[1]["events"] == [[3, "k", "a"], {"progress": 5}]
    with pytest.raises(OSError, match="gone"):
        watchers.poll("k", request, NODES[0])
    assert watchers.poll("k", request, NODES[1])[1]["compacted"]
    watchers.poll("k", request, NODES[1])
    with pytest.raises(OSError, match="the store ended the watch"):
        watchers.poll("k", WatchRequest(0, jump=-3, until=99), NODES[0])
    assert system.requests == [("n1", "k", 1), ("n2", "k", 6), ("n2", "k", 9), ("n1", "k", 7)]


def test_compaction_that_does_not_advance_the_watcher_is_an_error() -> None:
    with pytest.raises(Compacted):
        make_watchers(ScriptedFeed([Compacted(1)])).poll("k", WatchRequest(0, until=9), NODES[0])


@pytest.mark.parametrize("event", [(1, "k", "a"), Change("1", "k", "a"), Change(1, "k", ["a"]), Progress(None)])  # type: ignore[arg-type]
def test_malformed_event_is_the_mistake_of_the_adapter(event: Any) -> None:
    with pytest.raises(WatchContractError, match="it must yield Change"):
        make_watchers(ScriptedFeed([event])).poll("k", WatchRequest(0, until=9), NODES[0])


def test_etcd_adapter_ignores_progress_until_its_watch_is_created() -> None:
    results = [
        {"header": {"revision": "9"}, "watch_id": "-1"},
        {"header": {"revision": "9"}, "created": True},
        {"header": {"revision": "9"}, "events": [{"type": "DELETE", "kv": {"key": "aw==", "mod_revision": "8"}}]},
        {"header": {"revision": "9"}, "watch_id": "-1"},
    ]
    lines = [json.dumps({"result": result}).encode() for result in results]
    assert list(parse_watch_responses(lines)) == [Change(8, b"k", None), Progress(9)]


def test_client_program_cannot_watch() -> None:
    with pytest.raises(TypeError, match="a client program cannot watch"):
        ClientProgram(["./client"], operations=["write", "watch_changes"])


def run_feed_store(splitbrain: RunCli, folder: Path, bug: str, *flags: str, faults: str = "none") -> tuple[int, Path]:
    options = ["--nodes", "1", "--time", "10", "--rate", "100", "--seed", "1", "--faults", faults, "--out", str(folder)]
    options += flags
    result = splitbrain("run", "--system", str(FEED_STORE), "--workload", "watch", "--set", f"bug={bug}", *options)
    (run_folder,) = (folder / "runs").glob("2*")
    return result.returncode, run_folder


@pytest.mark.thorough
@pytest.mark.slow
def test_run_finds_and_explains_a_dropped_event(splitbrain: RunCli, tmp_path: Path) -> None:
    status, folder = run_feed_store(splitbrain, tmp_path, "drops", "--skip-adapter-check")
    assert status == 1
    assert "watch-missing-event/write" in compute_violation_signatures(read_run(folder).findings)
    assert "A watch delivers each change" in (folder / "report.html").read_text()
    checked = splitbrain("check", str(folder), "--json")
    assert (checked.returncode, "watch-missing-event" in checked.stdout) == (1, True)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "bug,rule",
    [
        ("repeats", "watch-duplicate-event"),
        ("resumes-late", "watch-resume-gap"),
        ("hides-compaction", "watch-resume-gap"),
        ("early-progress", "watch-early-progress"),
        ("withholds-last", "watch-stalled"),
    ],
)
def test_run_finds_planted_bug(bug: str, rule: str, splitbrain: RunCli, tmp_path: Path) -> None:
    status, folder = run_feed_store(splitbrain, tmp_path, bug)
    assert (status, read_run(folder).findings[0].rule) == (1, rule)


@pytest.mark.thorough
def test_correct_store_passes_with_kills_and_compactions(splitbrain: RunCli, tmp_path: Path) -> None:
    status, folder = run_feed_store(splitbrain, tmp_path, "none", faults="kill,pause")
    events = [json.loads(line) for line in (folder / "history.jsonl").read_text().splitlines()]
    results = [event["value"] for event in events if (event["f"], event["type"]) == ("watch", "ok")]
    assert status == 0
    assert any(result.get("compacted") for result in results)


def check_subclass(folder: Path, body: str) -> AdapterCheckResult:
    (folder / "feed_store.py").write_text(FEED_STORE.read_text())
    (folder / "wrong.py").write_text(f"from feed_store import *\nclass Wrong(FeedStore):\n    {body}\n")
    steps = [step for step in list_steps() if step.description == "watching changes"]
    adapter = find_and_set_up_adapter(str(folder / "wrong.py"), "", {"cluster": "local", "seed": 1}, print)
    return run_adapter_check(adapter, open_local_cluster, print, steps, node_count=1)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "body,expected",
    [
        ("pass", None),
        ("def write(self, *args): return super().write(*args) - 1", "for a write before the watch"),
        ("def watch_changes(self, n, prefix, _): return super().watch_changes(n, prefix, 1)", "after resuming"),
        ("def watch_changes(self, n, _, revision): return super().watch_changes(n, 't', revision)", "before the watch"),
        ("def watch_changes(self, *args): return []", "it must yield its events"),
        ("def write(self, *args): super().write(*args)", "write() does not return the revision"),
    ],
)
def test_adapter_check_names_the_mistake(body: str, expected: str | None, tmp_path: Path) -> None:
    result = check_subclass(tmp_path, body)
    messages = [*(finding.message for finding in (*result.findings, *result.warnings)), *result.notes]
    assert [expected in message for message in messages] == ([True] if expected else []), messages


class FakeCheckFixture:
    """Stands in for a cluster with a correct store, whose adapter may be unable to watch or may misreport a delete."""

    def __init__(self, *, can_watch: bool = True, always_returns_revision: bool = False) -> None:
        self.can_watch, self.always_returns_revision = can_watch, always_returns_revision
        self.changes: list[list[Any]] = []
        self.delivered_count = 0
        numbers = itertools.count()
        self.new_key = lambda: f"k{next(numbers)}"
        self.new_value = lambda: f"v{next(numbers)}"
        self.now_seconds = lambda: next(numbers) / 10

    def run_or_raise(self, f: str, key: str, value: str | None = None) -> int | None:
        if f == "write" or any(change[1] == key for change in self.changes):
            self.changes.append([len(self.changes) + 1, key, value])
        elif not self.always_returns_revision:
            return None
        return len(self.changes)

    def run_operation(self, _f: str, prefix: str, _request: Any) -> SimpleNamespace:
        events = [change for change in self.changes[self.delivered_count :] if change[1].startswith(prefix)]
        self.delivered_count = len(self.changes)
        return SimpleNamespace(is_ok=self.can_watch, error="401 user name is empty", value={"events": events})


@pytest.mark.parametrize(
    "options,methods",
    [({}, []), ({"can_watch": False}, ["watch_changes"]), ({"always_returns_revision": True}, ["delete"])],
)
def test_adapter_check_only_warns_about_watches(options: dict[str, bool], methods: list[str]) -> None:
    """An older subclass of a shipped adapter inherits `watch_changes`, which may lack the subclass's credentials."""
    collector = FindingCollector(Mock(method_locations={}))
    check_watches(cast(CheckFixture, FakeCheckFixture(**options)), collector)
    assert [finding.method for finding in collector.findings] == methods
    assert all(finding.store_explanation for finding in collector.findings)
