"""A test holds a node at a crash point, and then kills it, cuts its power, fails the call or releases it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness.adapters import skeleton
from splitbrain.harness.adapters.catalog import find_missing_programs
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.disk.daemon_client import DiskDaemonClient
from splitbrain.harness.disk.interface import point_matches_pattern
from splitbrain.harness.testing import open_test_cluster
from splitbrain.harness.util.errors import UsageError
from splitbrain.testing import Recorder, Unknown
from tests.support.document_steps import PAGES, steps
from tests.support.source_tree import ROOT

SYNC = "sync log.jsonl"
# The example store, which also replaces a metadata file at each start, and removes the old one too early.
REPLACE_METADATA = """
meta = Path(FOLDER, "meta")
if file.tell() and not meta.exists():
    sys.exit("fatal: the metadata is missing")
meta.unlink(missing_ok=True)
meta.touch()
recover()
"""


def lease_store(folder, **mark):
    source = Path(skeleton.__file__).parent
    shutil.copy(source / "adapter.py", folder / "my_store.py")
    (folder / "store.py").write_text((source / "store.py").read_text().replace("\nrecover()\n", REPLACE_METADATA))
    return open_test_cluster({"system": str(folder / "my_store.py"), "nodes": 1, **mark}, folder, Recorder())


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with lease_store(tmp_path_factory.mktemp("store"), crash_points=True) as cluster:
        yield cluster


def write(cluster, key, value):
    """Writes with a timeout that no busy machine reaches."""
    cluster.ask("write", key, value, seconds=30)


def read(cluster, key):
    return cluster.ask("read", key, seconds=30)


def write_into_hold(cluster, key):
    with pytest.raises(Unknown):
        cluster.ask("write", key, 1, seconds=0.2)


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
            write_into_hold(store, key)
            getattr(hold, action)()
        assert read(store, key) == value

    @pytest.mark.parametrize("side", ["before", "after"])
    def test_a_released_node_continues(self, store, side):
        with store.node("n1").hold(**{side: "sync *.jsonl"}) as hold:
            write_into_hold(store, side)
            assert hold.wait() == SYNC
            hold.release()
            write(store, "next", 2)  # the store handles one write at a time
            assert read(store, side) == 1

    @pytest.mark.slow
    def test_a_cut_is_expected_again_after_any_fault(self, store, monkeypatch):
        """A fault that has cut the power leaves a disk that no longer follows each sync."""
        expected = []
        with store.fault("pause"):
            monkeypatch.setattr(DiskDaemonClient, "expect_cut", lambda _disks, node: expected.append(node))
        assert expected == ["n1"]

    def test_a_failed_sync_reaches_the_store(self, store):
        with store.node("n1").hold(before=SYNC) as hold:
            write_into_hold(store, "failed")
            hold.wait()
            assert read(store, "failed") is None, "the node serves reads while it is held"
            hold.fail()
            write(store, "next", 3)
            assert read(store, "failed") is None
            with pytest.raises(UsageError, match="not held any more"):
                hold.fail()

    def test_a_point_that_is_not_reached_lists_those_that_were(self, store):
        n1 = store.node("n1")
        n1.restart()
        with n1.hold(before=SYNC):
            write_into_hold(store, "x")
        with pytest.raises(AssertionError) as raised, n1.hold(before="sync wal/*.wal") as hold:  # noqa: PT012
            write(store, "x", 1)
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
    def test_a_wrong_point_is_explained(self, store, arguments, message):
        with pytest.raises(UsageError, match=message), store.node("n1").hold(**arguments):
            pass

    def test_a_node_has_one_hold_at_a_time(self, store):
        n1 = store.node("n1")
        with pytest.raises(UsageError, match="has a hold already"), n1.hold(before=SYNC), n1.hold(after=SYNC):
            pass


@pytest.mark.slow
def test_a_crash_during_a_restart_shows_the_error_of_the_next_start(tmp_path):
    with lease_store(tmp_path, crash_points=True) as cluster:
        write(cluster, "x", 1)
        n1 = cluster.node("n1")

        def crash_before(point):
            with n1.hold(before=point) as hold:
                n1.restart()
                hold.kill()

        crash_before("unlink meta")
        with pytest.raises(ClusterError, match="n1 ended by itself; its first error: fatal: the metadata is missing"):
            crash_before("create meta")


@pytest.mark.thorough
def test_without_the_mark_a_node_can_restart_but_has_no_crash_points(tmp_path):
    with lease_store(tmp_path) as cluster:
        write(cluster, "x", 1)
        cluster.node("n1").restart()
        assert read(cluster, "x") == 1
        with pytest.raises(UsageError, match="crash_points=True"):
            cluster.node("n1").cut_power()
        assert read(cluster, "x") == 1


@pytest.mark.parametrize(
    "point, pattern, fits",
    [
        ("sync member/wal/*-*.wal", "sync wal/*.wal", True),
        ("sync member/wal/*-*.wal", "create wal/*.wal", False),
        ("sync member/wal", "sync wal/*", False),
        ("sync member/old-wal/*.wal", "sync wal/*.wal", False),
        ("sync .", "sync .", True),
        ("sync log", "sync .", False),
    ],
)
def test_a_pattern_matches_the_end_of_a_path(point, pattern, fits):
    assert point_matches_pattern(point, pattern) == fits


@pytest.mark.thorough
def test_the_example_of_the_manual_passes_on_the_installed_etcd(tmp_path):
    if find_missing_programs("etcd"):
        pytest.skip("etcd is not installed")
    (example,) = (step for step in steps(PAGES["docs/pytest.md"]) if getattr(step, "name", None) == "test_etcd.py")
    (tmp_path / example.name).write_text(example.content)
    command = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "splitbrain.pytest_plugin", "-p", "no:cacheprovider"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "packaging")}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout, done.stdout
