"""Tests holding a node at a crash point, and then killing it, cutting its power, failing the call or releasing it."""

import shutil
from pathlib import Path

import pytest

from splitbrain.harness.adapters import skeleton
from splitbrain.harness.adapters.catalog import find_missing_programs
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.disk.disk_fault_interface import crash_point_matches_glob
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient
from splitbrain.harness.testing import start_cluster_from_mark
from splitbrain.harness.util.errors import UsageError
from splitbrain.testing import Recorder, Unknown
from tests.support.document_steps import PAGES, parse_steps
from tests.support.harness.nested_pytest import run_pytest_with_plugin

SYNC = "sync log.jsonl"
# This code makes the example store replace a metadata file at each start, and remove the old file too early.
REPLACE_METADATA = """
meta = Path(FOLDER, "meta")
if log_file.tell() and not meta.exists():
    sys.exit("fatal: the metadata is missing")
meta.unlink(missing_ok=True)
meta.touch()
recover_from_log()
"""


def open_example_store(folder, **mark):
    source = Path(skeleton.__file__).parent
    shutil.copy(source / "adapter.py", folder / "my_store.py")
    store_source = (source / "store.py").read_text()
    (folder / "store.py").write_text(store_source.replace("\nrecover_from_log()\n", REPLACE_METADATA))
    return start_cluster_from_mark({"system": str(folder / "my_store.py"), "nodes": 1, **mark}, folder, Recorder())


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with open_example_store(tmp_path_factory.mktemp("store"), crash_points=True) as cluster:
        yield cluster


def write_patiently(cluster, key, value):
    """Writes with a timeout that even a busy machine does not reach."""
    cluster.invoke("write", key, value, seconds=30)


def read_patiently(cluster, key):
    return cluster.invoke("read", key, seconds=30)


def write_until_node_is_held(cluster, key):
    with pytest.raises(Unknown):
        cluster.invoke("write", key, 1, seconds=0.2)


@pytest.mark.xdist_group("held store")
class TestHold:
    @pytest.mark.slow
    @pytest.mark.parametrize(
        "side, action, value",
        [("before", "kill", 1), ("before", "cut_power", None), ("after", "cut_power", 1)],
    )
    def test_a_power_cut_loses_a_write_only_before_its_sync(self, store, side, action, value):
        key = f"{side}-{action}"
        with store.node("n1").hold(**{side: SYNC}) as hold:
            write_until_node_is_held(store, key)
            getattr(hold, action)()
        assert read_patiently(store, key) == value

    @pytest.mark.parametrize("side", ["before", "after"])
    def test_a_released_node_continues(self, store, side):
        with store.node("n1").hold(**{side: "sync *.jsonl"}) as hold:
            write_until_node_is_held(store, side)
            assert hold.wait() == SYNC
            hold.release()
            # The store handles one write at a time, so the held write has finished once this write returns.
            write_patiently(store, "next", 2)
            assert read_patiently(store, side) == 1

    @pytest.mark.slow
    def test_sync_tracking_is_restarted_after_any_fault(self, store, monkeypatch):
        """After a fault has cut the power, the disk no longer tracks syncs until the next power cut is prepared."""
        prepared_nodes = []
        with store.fault("pause"):
            monkeypatch.setattr(DiskDaemonClient, "prepare_power_cut", lambda _disks, node: prepared_nodes.append(node))
        assert prepared_nodes == ["n1"]

    def test_a_failed_sync_reaches_the_store(self, store):
        with store.node("n1").hold(before=SYNC) as hold:
            write_until_node_is_held(store, "failed")
            hold.wait()
            assert read_patiently(store, "failed") is None, "the node serves reads while it is held"
            hold.fail()
            write_patiently(store, "next", 3)
            assert read_patiently(store, "failed") is None
            with pytest.raises(UsageError, match="not held any more"):
                hold.fail()

    def test_unreached_point_lists_the_points_that_were_reached(self, store):
        n1 = store.node("n1")
        n1.restart()
        with n1.hold(before=SYNC):
            write_until_node_is_held(store, "x")
        with pytest.raises(AssertionError) as raised, n1.hold(before="sync wal/*.wal") as hold:  # noqa: PT012
            write_patiently(store, "x", 1)
            hold.wait(0.1)
        during, before = str(raised.value).split("Before the hold")
        assert during == f"n1 did not reach `sync wal/*.wal` within 0.1 s\nDuring the hold it passed:\n  {SYNC}\n"
        assert "  unlink meta" in before
        assert {SYNC, "unlink meta", "create meta"} <= set(n1.crash_points())

    @pytest.mark.parametrize(
        "arguments, message",
        [
            ({}, "either before or after"),
            ({"before": SYNC, "after": SYNC}, "either before or after"),
            ({"before": "log.jsonl"}, "a call and a path"),
            ({"before": "fsync log.jsonl"}, "did you mean sync"),
        ],
    )
    def test_invalid_point_is_explained(self, store, arguments, message):
        with pytest.raises(UsageError, match=message), store.node("n1").hold(**arguments):
            pass

    def test_second_hold_on_the_same_node_is_refused(self, store):
        n1 = store.node("n1")
        with pytest.raises(UsageError, match="has a hold already"), n1.hold(before=SYNC), n1.hold(after=SYNC):
            pass


@pytest.mark.thorough
@pytest.mark.slow
def test_a_crash_during_a_restart_shows_the_error_of_the_next_start(tmp_path):
    with open_example_store(tmp_path, crash_points=True) as cluster:
        write_patiently(cluster, "x", 1)
        n1 = cluster.node("n1")

        def crash_before(point):
            with n1.hold(before=point) as hold:
                n1.restart()
                hold.kill()

        crash_before("unlink meta")
        with pytest.raises(
            ClusterError, match="n1 exited unexpectedly; its first error: fatal: the metadata is missing"
        ):
            crash_before("create meta")


@pytest.mark.thorough
def test_without_the_mark_a_node_can_restart_but_has_no_crash_points(tmp_path):
    with open_example_store(tmp_path) as cluster:
        write_patiently(cluster, "x", 1)
        cluster.node("n1").restart()
        assert read_patiently(cluster, "x") == 1
        with pytest.raises(UsageError, match="crash_points=True"):
            cluster.node("n1").cut_power()
        assert read_patiently(cluster, "x") == 1


@pytest.mark.parametrize(
    "point, pattern, is_match",
    [
        ("sync member/wal/*-*.wal", "sync wal/*.wal", True),
        ("sync member/wal/*-*.wal", "create wal/*.wal", False),
        ("sync member/wal", "sync wal/*", False),
        ("sync member/old-wal/*.wal", "sync wal/*.wal", False),
        ("sync .", "sync .", True),
        ("sync log", "sync .", False),
    ],
)
def test_point_pattern_matches_the_end_of_a_path(point, pattern, is_match):
    assert crash_point_matches_glob(point, pattern) == is_match


@pytest.mark.thorough
def test_the_example_of_the_manual_passes_on_the_installed_etcd(tmp_path):
    if find_missing_programs("etcd"):
        pytest.skip("etcd is not installed")
    (example,) = (
        step for step in parse_steps(PAGES["docs/pytest.md"]) if getattr(step, "name", None) == "test_etcd.py"
    )
    (tmp_path / example.name).write_text(example.content)
    output = run_pytest_with_plugin(tmp_path)
    assert "1 passed" in output, output
