"""Tests the pytest plugin, mostly in a separate project with its own store."""

from __future__ import annotations

import shutil
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from splitbrain.harness.adapters import skeleton
from splitbrain.harness.cluster import ClusterError, UnsupportedFault
from splitbrain.harness.testing import ClusterUnderTest, start_cluster_from_mark
from splitbrain.harness.topology import make_uniform_topology
from splitbrain.harness.util.errors import UsageError
from splitbrain.testing import NotDone, Recorder, Unknown, assert_linearizable
from tests.support.harness.nested_pytest import run_pytest_with_plugin

USERS_TEST_FILE = """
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


def test_custom_client(history):
    cache = {}
    with history.call("write", "x", 1):
        cache["x"] = 1
    with history.call("read", "x") as call:
        call.result = cache["x"] + 1
    assert_linearizable(history, "register")
"""


def copy_example_store(folder: Path) -> None:
    skeleton_folder = Path(skeleton.__file__).parent
    shutil.copy(skeleton_folder / "adapter.py", folder / "my_store.py")
    shutil.copy(skeleton_folder / "store.py", folder / "store.py")


@pytest.mark.thorough
@pytest.mark.slow
def test_reads_return_values_with_the_type_that_was_written(tmp_path: Path) -> None:
    """Adapters receive text, and "5" may come back as 5. That must not make a correct store look wrong."""
    copy_example_store(tmp_path)
    history = Recorder()
    with start_cluster_from_mark({"system": str(tmp_path / "my_store.py"), "nodes": 1}, tmp_path, history) as cluster:
        for value in ("5", "007", 6, 1.5, True):
            cluster.write("x", value)
            assert cluster.read("x") == value
    assert_linearizable(history)


@pytest.mark.thorough
def test_invoke_still_works_under_its_earlier_name_ask(tmp_path: Path) -> None:
    copy_example_store(tmp_path)
    with start_cluster_from_mark(
        {"system": str(tmp_path / "my_store.py"), "nodes": 1}, tmp_path, Recorder()
    ) as cluster:
        cluster.invoke("write", "x", 1, node="n1", seconds=30)
        assert cluster.invoke("read", "x", node="n1", seconds=30) == 1


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", pytest.param("2", marks=pytest.mark.thorough)], ids=["alone", "xdist"])
def test_plugin_works_in_a_users_project(tmp_path: Path, workers: str) -> None:
    copy_example_store(tmp_path)
    (tmp_path / "test_theirs.py").write_text(USERS_TEST_FILE, encoding="utf-8")
    output = run_pytest_with_plugin(tmp_path, "-n", workers)
    assert "2 passed" in output, output
    assert "1 failed" in output
    assert "AssertionError: invalid" in output


WORKLOAD_FILE = """
from msgspec.structs import replace
from splitbrain.workloads.catalog import WORKLOADS

FIRST = replace(WORKLOADS["read-write"], name="first")
SECOND = replace(WORKLOADS["read-write"], name="second")
"""
ADAPTER_WITH_SETTINGS = """
from my_store import MyStore

class WithSettings(MyStore):
    settings = {"answer": 1, "loud": False}

    def read(self, node, key):
        return f"{self.settings['answer']} {self.settings['loud']}"

class Other(MyStore):
    pass
"""
TEST_FILE_WITH_MARKS = """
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


@pytest.mark.thorough
@pytest.mark.slow
def test_mark_takes_settings_and_a_workload_file_next_to_the_test(tmp_path: Path) -> None:
    folder = tmp_path / "tests"
    folder.mkdir()
    copy_example_store(folder)
    for name, text in {
        "stores.py": ADAPTER_WITH_SETTINGS,
        "loads.py": WORKLOAD_FILE,
        "test_marked.py": TEST_FILE_WITH_MARKS,
    }.items():
        (folder / name).write_text(text)
    output = run_pytest_with_plugin(tmp_path)
    assert "1 passed, 1 error" in output, output
    assert "has the workloads first and second: choose one, as in loads.py:first" in output


@pytest.mark.parametrize(
    "mark, message",
    [
        ({"settings": {"flush": 2}}, "has no setting 'flush'"),
        ({"workload": "absent.py"}, "there is no file absent.py"),
        ({"nodes": 0}, "nodes must be between 1 and 25"),
    ],
)
def test_invalid_mark_is_explained(tmp_path: Path, mark: dict[str, object], message: str) -> None:
    with pytest.raises(UsageError, match=message), start_cluster_from_mark(mark, tmp_path, Recorder()):
        pass


DISK_FAULTS = ["power", "power:all", "stall", "disk", "crash", "compound:leader-loses-power"]


class FaultInjectedError(Exception):
    """The mock cluster raises this error when a fault reaches it, so that no test waits for the fault's effect."""


def make_mock_cluster(*, intercepts_disks: bool) -> MagicMock:
    """Returns a cluster that reports every fault type as supported, as a real one does on a capable machine."""
    cluster = MagicMock(node_ids=("n1", "n2", "n3"))
    cluster.poll.side_effect = lambda _until_ns: time.sleep(0.001) or []
    cluster.topology = make_uniform_topology(cluster.node_ids, has_leader=True)
    cluster.adapter.capabilities.time_scale = 1.0
    cluster.adapter.capabilities.custom_faults = {}
    cluster.check_fault_support.return_value = None
    cluster.inject.side_effect = FaultInjectedError
    if not intercepts_disks:
        cluster.context.optional_disks = None
    return cluster


def start_fault(mock_cluster: MagicMock, name: str) -> None:
    with closing(ClusterUnderTest(mock_cluster, "register", Recorder())) as cluster, cluster.fault(name):
        pass


@pytest.mark.parametrize("name", DISK_FAULTS)
def test_disk_fault_without_crash_points_says_how_to_change_the_mark(name: str) -> None:
    with pytest.raises(UsageError, match=f"'{name}' .* add crash_points=True to @pytest.mark.splitbrain"):
        start_fault(make_mock_cluster(intercepts_disks=False), name)


@pytest.mark.parametrize("name", DISK_FAULTS)
def test_disk_fault_is_injected_with_crash_points(name: str) -> None:
    with pytest.raises(FaultInjectedError):
        start_fault(make_mock_cluster(intercepts_disks=True), name)


@pytest.mark.parametrize("name", ["kill:one", "isolate-leader", "compound", "compound:relapse"])
def test_other_faults_are_injected_without_crash_points(name: str) -> None:
    with pytest.raises(FaultInjectedError):
        start_fault(make_mock_cluster(intercepts_disks=False), name)


def test_crash_points_are_not_suggested_where_disks_cannot_be_intercepted() -> None:
    mock_cluster = make_mock_cluster(intercepts_disks=False)
    mock_cluster.check_fault_support.return_value = UnsupportedFault("power", "disk faults need namespaces")
    with pytest.raises(ClusterError, match="power faults do not work here: disk faults need namespaces"):
        start_fault(mock_cluster, "power")


def test_operations_fail_instead_of_hanging_after_a_polling_error_without_a_message() -> None:
    mock_cluster = make_mock_cluster(intercepts_disks=False)
    mock_cluster.poll.side_effect = MemoryError
    mock_cluster.submit.side_effect = AssertionError("no thread is left to complete this operation")
    with closing(ClusterUnderTest(mock_cluster, "register", Recorder())) as cluster:
        with pytest.raises(ClusterError):
            cluster.await_leader(60)  # This waits until polling has failed.
        with pytest.raises(ClusterError, match="MemoryError"):
            cluster.read("x")


@pytest.mark.parametrize("value, is_linearizable", [(None, True), (1, True), (2, False)])
def test_read_may_see_an_unknown_write_but_not_a_failed_write(value: int | None, *, is_linearizable: bool) -> None:
    history = Recorder()
    with pytest.raises(TimeoutError), history.call("write", "x", 1):
        raise TimeoutError
    with pytest.raises(NotDone), history.call("write", "x", 2):
        raise NotDone("no leader")
    with history.call("read", "x") as call:
        call.result = value
    if is_linearizable:
        assert_linearizable(history)
    else:
        with pytest.raises(AssertionError, match="invalid"):
            assert_linearizable(history)


def test_empty_history_and_read_without_a_result_are_refused() -> None:
    history = Recorder()
    with pytest.raises(AssertionError, match="the history is empty"):
        assert_linearizable(history)
    with pytest.raises(UsageError, match="read x has no result"), history.call("read", "x"):
        pass


def test_each_thread_is_recorded_as_a_separate_client() -> None:
    history = Recorder()
    both_in_progress = threading.Barrier(2)

    def write_concurrently(value: int) -> None:
        with history.call("write", "x", value):
            both_in_progress.wait()

    threads = [threading.Thread(target=write_concurrently, args=(value,)) for value in (1, 2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(event["process"] for event in history.events) == ["client 0", "client 0", "client 1", "client 1"]


@pytest.mark.thorough
@pytest.mark.parametrize("build, is_linearizable", [("bug:read-without-quorum", False), ("current", True)])
def test_isolating_the_leader_reveals_stale_reads_although_the_test_never_reads(
    tmp_path: Path, build: str, *, is_linearizable: bool
) -> None:
    """The plugin must wait for a leader before the fault, and read at every node before the heal."""
    history = Recorder()
    with start_cluster_from_mark({"build": build}, tmp_path, history) as cluster, cluster.fault("isolate-leader"):
        for value, node in enumerate(cluster.nodes):
            with suppress(NotDone, Unknown):
                cluster.write("x", value, node=node)
    if is_linearizable:
        assert_linearizable(history)
    else:
        with pytest.raises(AssertionError, match="a stale read"):
            assert_linearizable(history)
