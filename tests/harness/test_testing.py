"""The plugin for pytest, in somebody else's project with a store of theirs."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from splitbrain.harness.adapters import skeleton
from splitbrain.harness.testing import open_test_cluster
from splitbrain.harness.util.errors import UsageError
from splitbrain.testing import NotDone, Recorder, Unknown, assert_linearizable

ROOT = Path(__file__).resolve().parents[2]
THEIRS = """
import pytest
from splitbrain.testing import NotDone, Unknown, assert_linearizable


@pytest.mark.parametrize("value", [1, 2])
@pytest.mark.splitbrain(system="my_store.py", nodes=3)
def test_our_store(cluster, history, value):
    with cluster.fault("kill:one"):
        for node in cluster.nodes:
            try:
                cluster.write("x", value, node=node)
                cluster.read("x", node=node)
            except (NotDone, Unknown):
                pass
    assert_linearizable(history, "register")


def test_a_client_of_our_own(history):
    ours = {}
    with history.call("write", "x", 1):
        ours["x"] = 1
    with history.call("read", "x") as call:
        call.result = ours["x"] + 1
    assert_linearizable(history, "register")
"""


def write_store(folder: Path) -> None:
    for name, ours in (("my_store.py", "adapter.py"), ("store.py", "store.py")):
        (folder / name).write_text(
            (Path(str(skeleton.__file__)).parent / ours).read_text(encoding="utf-8"), encoding="utf-8"
        )


@pytest.mark.slow
def test_values_come_back_as_they_were_written(tmp_path: Path) -> None:
    """Adapters get texts, and 5 may be an answer for "5": a correct store was accused."""
    write_store(tmp_path)
    history = Recorder()
    with open_test_cluster({"system": str(tmp_path / "my_store.py"), "nodes": 1}, tmp_path, history) as cluster:
        for value in ("5", "007", 6, 1.5, True):
            cluster.write("x", value)
            assert cluster.read("x") == value
    assert_linearizable(history)


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", pytest.param("2", marks=pytest.mark.thorough)], ids=["alone", "xdist"])
def test_it_works_in_a_project_of_their_own(tmp_path: Path, workers: str) -> None:
    write_store(tmp_path)
    (tmp_path / "test_theirs.py").write_text(THEIRS, encoding="utf-8")
    words = [
        sys.executable,
        "-P",
        "-m",
        "pytest",
        "-q",
        "-p",
        "splitbrain.pytest_plugin",
        "-p",
        "no:cacheprovider",
        "-n",
        workers,
    ]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "packaging")}
    done = subprocess.run(words, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "2 passed" in done.stdout, done.stdout
    assert "1 failed" in done.stdout
    assert "AssertionError: invalid" in done.stdout


OWN_WORKLOAD = """
from msgspec.structs import replace
from splitbrain.workloads.catalog import WORKLOADS

FIRST = replace(WORKLOADS["read-write"], name="first")
SECOND = replace(WORKLOADS["read-write"], name="second")
"""
WITH_SETTINGS = """
from my_store import MyStore

class WithSettings(MyStore):
    settings = {"answer": 1, "loud": False}

    def read(self, node, key):
        return f"{self.settings['answer']} {self.settings['loud']}"

class Other(MyStore):
    pass
"""
MARKED = """
import pytest
from splitbrain.testing import assert_linearizable

@pytest.mark.splitbrain(
    system="stores.py:WithSettings", nodes=1, workload="loads.py:second", settings={"answer": 42, "loud": True}
)
def test_both(cluster, history):
    cluster.write("x", "42 True")
    assert cluster.read("x") == "42 True"
    assert_linearizable(history, cluster.model)

@pytest.mark.splitbrain(workload="loads.py")
def test_ambiguous(cluster):
    pass
"""


@pytest.mark.slow
def test_the_mark_takes_settings_and_a_workload_file_beside_the_test(tmp_path: Path) -> None:
    folder = tmp_path / "tests"
    folder.mkdir()
    write_store(folder)
    for name, text in {"stores.py": WITH_SETTINGS, "loads.py": OWN_WORKLOAD, "test_marked.py": MARKED}.items():
        (folder / name).write_text(text)
    command = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "splitbrain.pytest_plugin", "-p", "no:cacheprovider"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "packaging")}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 passed, 1 error" in done.stdout, done.stdout
    assert "has the workloads first and second: choose one, as in loads.py:first" in done.stdout


@pytest.mark.parametrize(
    "mark, message",
    [
        ({"settings": {"flush": 2}}, "has no setting 'flush'"),
        ({"workload": "absent.py"}, "there is no file absent.py"),
        ({"nodes": 0}, "nodes must be between 1 and 25"),
    ],
)
def test_a_wrong_mark_is_explained(tmp_path: Path, mark: dict[str, object], message: str) -> None:
    with pytest.raises(UsageError, match=message), open_test_cluster(mark, tmp_path, Recorder()):
        pass


@pytest.mark.parametrize("value, right", [(None, True), (1, True), (2, False)])
def test_what_a_client_does_not_know_is_no_failure(value: int | None, *, right: bool) -> None:
    """The first write may have taken effect, or not; the second one certainly has not."""
    history = Recorder()
    with pytest.raises(TimeoutError), history.call("write", "x", 1):
        raise TimeoutError
    with pytest.raises(NotDone), history.call("write", "x", 2):
        raise NotDone("no leader")
    with history.call("read", "x") as call:
        call.result = value
    if right:
        assert_linearizable(history)
    else:
        with pytest.raises(AssertionError, match="invalid"):
            assert_linearizable(history)


def test_a_test_that_recorded_nothing_or_no_answer_proves_nothing() -> None:
    history = Recorder()
    with pytest.raises(AssertionError, match="the history is empty"):
        assert_linearizable(history)
    with pytest.raises(UsageError, match="read x has no answer"), history.call("read", "x"):
        pass


def test_threads_are_clients_of_their_own() -> None:
    history = Recorder()
    inside = threading.Barrier(2)

    def client(value: int) -> None:
        with history.call("write", "x", value):
            inside.wait()

    threads = [threading.Thread(target=client, args=(value,)) for value in (1, 2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(event["process"] for event in history.events) == ["client 0", "client 0", "client 1", "client 1"]


@pytest.mark.thorough
@pytest.mark.parametrize("build, right", [("bug:read-without-quorum", False), ("current", True)])
def test_a_fault_hits_a_leader_whose_stale_answers_are_seen(tmp_path: Path, build: str, *, right: bool) -> None:
    """The test itself begins with the fault, and never reads: who leads is awaited, and every node is read before the cut ends."""
    history = Recorder()
    with open_test_cluster({"build": build}, tmp_path, history) as cluster, cluster.fault("isolate-leader"):
        for value, node in enumerate(cluster.nodes):
            with suppress(NotDone, Unknown):
                cluster.write("x", value, node=node)
    if right:
        assert_linearizable(history)
    else:
        with pytest.raises(AssertionError, match="a stale read"):
            assert_linearizable(history)
