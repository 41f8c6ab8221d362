"""Tests the GitHub workflow, and `.ci/run` on a machine whose programs only record their calls."""

import runpy
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.source_tree import ROOT


def test_workflow_has_the_oldest_and_the_newest_supported_python() -> None:
    launcher = runpy.run_path(str(ROOT / "splitbrain"))
    matrix = 'python: ["{}.{}", "{}.{}"]'.format(*launcher["OLDEST_SUPPORTED"], *launcher["NEWEST_SUPPORTED"])
    assert matrix in (ROOT / ".github/workflows/gate.yml").read_text()


@pytest.mark.parametrize("uid, may_sudo, installs", [(0, False, True), (1000, True, True), (1000, False, False)])
def test_only_packages_need_root_and_tests_use_the_python_in_path(
    uid: int, tmp_path: Path, *, may_sudo: bool, installs: bool
) -> None:
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    shutil.copy(ROOT / "splitbrain", tmp_path)
    for name in ("bash", "dirname", "env"):
        (tmp_path / name).symlink_to(shutil.which(name))
    programs = {
        "id": "echo $FAKE_UID",
        "sudo": 'shift; FAKE_UID=0 "$@"' if may_sudo else "exit 1",
        "apt-get": 'echo "$FAKE_UID apt-get $*" >>calls',
        "python3": 'echo "$FAKE_UID python3 $*" >>calls; [ "$2" != selftest ] || exit 7',
    }
    for name, body in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": str(tmp_path), "HOME": str(tmp_path), "FAKE_UID": str(uid)}
    assert subprocess.run([tmp_path / ".ci/run"], env=environment, check=False).returncode == 7
    calls = (tmp_path / "calls").read_text().splitlines()
    assert any(call.startswith("0 apt-get install") and call.endswith("etcd-server") for call in calls) is installs
    assert calls[-1] == f"{uid} python3 ./splitbrain selftest"
