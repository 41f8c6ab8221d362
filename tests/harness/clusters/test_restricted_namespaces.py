"""Tests that default runs work and errors name the remedy where user namespaces are restricted, as on Ubuntu 24.04."""

from __future__ import annotations

import errno
import json
import platform
from pathlib import Path
from typing import NoReturn

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.clusters import local_cluster
from splitbrain.harness.commands import doctor
from splitbrain.harness.net.netns import unshare
from splitbrain.harness.util.errors import HostError

APPARMOR = "apparmor_restrict_unprivileged_userns"
REMEDY = f"sudo sysctl kernel.{APPARMOR}=0"


def raise_permission_error(*_: object) -> NoReturn:
    raise PermissionError(errno.EPERM, "Operation not permitted")


@pytest.fixture
def restricted_sysctls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Makes entering new namespaces fail as on Ubuntu 24.04, and returns the fake folder of the kernel's sysctls."""
    kernel = tmp_path / "sys" / "kernel"
    kernel.mkdir(parents=True)
    (kernel / APPARMOR).write_text("1\n")
    (kernel / "unprivileged_userns_clone").write_text("1\n")
    monkeypatch.setattr(unshare, "SYSCTL_ROOT", kernel.parent)
    monkeypatch.setattr(unshare, "CONTAINER_MARKERS", (tmp_path / ".containerenv",))
    monkeypatch.setattr(unshare, "_enter_user_namespace", lambda: None)
    monkeypatch.setattr(unshare._libc, "unshare", raise_permission_error)
    return kernel


def test_an_unreadable_sysctl_does_not_hide_the_remedy(restricted_sysctls: Path) -> None:
    (restricted_sysctls / "unprivileged_userns_clone").unlink()
    # A directory in place of the file makes the read fail even for root.
    (restricted_sysctls / "unprivileged_userns_clone").mkdir()
    with pytest.raises(HostError, match=f"no network namespace within it.*{REMEDY}$"):
        unshare.enter_new_namespaces()


@pytest.mark.usefixtures("restricted_sysctls")
def test_a_container_on_ubuntu_gets_both_remedies(tmp_path: Path) -> None:
    (tmp_path / ".containerenv").touch()
    with pytest.raises(HostError, match=f"{REMEDY}.*seccomp=unconfined"):
        unshare.enter_new_namespaces()


@pytest.mark.thorough
@pytest.mark.usefixtures("restricted_sysctls")
def test_doctor_succeeds_and_explains_how_to_get_disk_faults(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(local_cluster, "NamespaceNetwork", lambda *_: unshare.enter_new_namespaces())
    monkeypatch.setattr(doctor, "CLUSTER_OPENERS", {"local": local_cluster.open_local_cluster})
    status = run_command_line(["doctor", "--json"])
    findings = {finding["what"]: finding for finding in json.loads(capsys.readouterr().out)["findings"]}
    assert status == 0
    assert findings["local hold"]["works"] == (platform.machine() == "x86_64")
    assert not findings["sim hold"]["works"]
    for fault_type in ("power", "disk", "stall"):
        assert not findings[f"local {fault_type}"]["works"]
        assert REMEDY in findings[f"local {fault_type}"]["says"]


@pytest.mark.parametrize("failed_check", ["cluster", "partition", "kill"])
def test_doctor_fails_if_a_default_run_cannot_work(failed_check: str) -> None:
    assert not doctor._can_run_with_defaults([doctor.DoctorCheck(f"local {failed_check}", works=False, message="")])
