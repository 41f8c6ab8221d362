"""Where user namespaces are restricted, as on Ubuntu 24.04, default runs work and messages name the remedy."""

from __future__ import annotations

import errno
import json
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


def deny(*_: object) -> NoReturn:
    raise PermissionError(errno.EPERM, "Operation not permitted")


@pytest.fixture
def ubuntu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Makes `isolate` fail as on Ubuntu 24.04, and returns the directory of the kernel's sysctls."""
    kernel = tmp_path / "sys" / "kernel"
    kernel.mkdir(parents=True)
    (kernel / APPARMOR).write_text("1\n")
    (kernel / "unprivileged_userns_clone").write_text("1\n")
    monkeypatch.setattr(unshare, "SYSCTL_ROOT", kernel.parent)
    monkeypatch.setattr(unshare, "CONTAINER_MARKERS", (tmp_path / ".containerenv",))
    monkeypatch.setattr(unshare, "_enter_users", lambda: None)
    monkeypatch.setattr(unshare._libc, "unshare", deny)
    return kernel


def test_an_unreadable_sysctl_does_not_hide_the_remedy(ubuntu: Path) -> None:
    (ubuntu / "unprivileged_userns_clone").unlink()
    (ubuntu / "unprivileged_userns_clone").mkdir()  # even root cannot read this
    with pytest.raises(HostError, match=f"no network namespace within it.*{REMEDY}$"):
        unshare.enter_new_namespaces()


@pytest.mark.usefixtures("ubuntu")
def test_a_container_on_ubuntu_gets_both_remedies(tmp_path: Path) -> None:
    (tmp_path / ".containerenv").touch()
    with pytest.raises(HostError, match=f"{REMEDY}.*seccomp=unconfined"):
        unshare.enter_new_namespaces()


@pytest.mark.usefixtures("ubuntu")
def test_doctor_succeeds_and_explains_how_to_get_disk_faults(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(local_cluster, "NamespaceNetwork", lambda *_: unshare.enter_new_namespaces())
    monkeypatch.setattr(doctor, "OPENERS", {"local": local_cluster.open_local_cluster})
    status = run_command_line(["doctor", "--json"])
    findings = {finding["what"]: finding for finding in json.loads(capsys.readouterr().out)["findings"]}
    assert status == 0
    for family in ("power", "disk", "stall"):
        assert not findings[f"local {family}"]["works"]
        assert REMEDY in findings[f"local {family}"]["says"]


@pytest.mark.parametrize("broken", ["cluster", "partition", "kill"])
def test_doctor_fails_if_a_default_run_cannot_work(broken: str) -> None:
    assert not doctor._can_run_with_defaults([doctor.DoctorCheck(f"local {broken}", works=False, message="")])
