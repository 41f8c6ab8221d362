"""Tests how a worker unpacks the source code, and packs a run."""

import io
import os
import tempfile
import zipfile
from pathlib import Path

import pytest

from splitbrain.harness.campaigns.executors.dask_task import _unpack_source_tree, _zip_folder


@pytest.fixture(autouse=True)
def temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def test_source_tree_is_unpacked_once() -> None:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("module.py", "")
    folder = _unpack_source_tree(buffer.getvalue(), "digest")
    assert (folder / "module.py").is_file()
    assert _unpack_source_tree(b"", "digest") == folder


@pytest.mark.parametrize("flaw", ["owner", "mode", "symlink"])
def test_folder_that_others_can_change_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flaw: str) -> None:
    if flaw == "owner":
        monkeypatch.setattr(os, "getuid", lambda: tmp_path.stat().st_uid + 1)
    folder = tmp_path / f"splitbrain-{os.getuid()}"
    (folder / "digest").mkdir(parents=True)
    folder.chmod(0o777 if flaw == "mode" else 0o700)
    if flaw == "symlink":
        folder.symlink_to(folder.rename(tmp_path / "elsewhere"))
    with pytest.raises(PermissionError, match="TMPDIR"):
        _unpack_source_tree(b"", "digest")


def test_file_from_before_1980_is_packed(tmp_path):
    (tmp_path / "from-an-image").touch()
    os.utime(tmp_path / "from-an-image", (0, 0))
    assert zipfile.ZipFile(io.BytesIO(_zip_folder(tmp_path))).namelist() == ["from-an-image"]
