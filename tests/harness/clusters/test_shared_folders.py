"""Tests the warning about nodes whose data is in a folder that a host shares with a virtual machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters import shared_folders
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress

MOUNTS = r"""overlay / overlay rw 0 0
/run/host_mark/Users /work fakeowner rw 0 0
/dev/vda1 /work/results ext4 rw 0 0
C:\134 /mnt/my\040disk 9p rw 0 0
share /covered virtiofs rw 0 0
tmpfs /covered tmpfs rw 0 0
"""


@pytest.fixture
def mount_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "mounts"
    path.write_text(MOUNTS)
    monkeypatch.setattr(shared_folders, "MOUNT_TABLE", path)
    return path


@pytest.mark.parametrize("folder, file_system", [("/work/store/results/1", "fakeowner"), ("/mnt/my disk/1", "9p")])
def test_shared_folder_gets_a_warning(mount_table: Path, folder: str, file_system: str) -> None:
    assert f"({file_system})" in shared_folders.format_shared_folder_warning(Path(folder))


@pytest.mark.parametrize("folder", ["/work/results/1", "/workshop/results/1", "/covered/1"])
def test_linux_file_system_gets_no_warning(mount_table: Path, folder: str) -> None:
    assert shared_folders.format_shared_folder_warning(Path(folder)) is None


def test_run_prints_the_warning_before_it_starts_nodes(
    mount_table: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse_to_start(**_arguments):
        raise ClusterError("this test needs no nodes")

    mount_table.write_text("share / virtiofs rw 0 0\n")
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", refuse_to_start)
    messages = []
    progress = SilentProgress()
    monkeypatch.setattr(progress, "print_message", messages.append)
    run_plan(Plan(out=str(tmp_path / "results")), progress, report=False)
    assert any("(virtiofs)" in message for message in messages)
