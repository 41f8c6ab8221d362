"""Tests the launcher of containers on the host: the portable copy of Python, and the lookup of users."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.container_launch import (
    LAUNCHER_MODULES,
    PYTHON_MOUNT_POINT,
    build_container_launch_settings,
)
from splitbrain.harness.containers.portable_python import copy_host_python_for_containers
from splitbrain.harness.process.container_launcher import parse_passwd_or_group_file, resolve_user_and_group

pytestmark = pytest.mark.usefixtures("cache")


def run_launcher_on_host(*command: str, run_as: str = "") -> subprocess.CompletedProcess[str]:
    launch = build_container_launch_settings(command, {"PATH": "/usr/bin:/bin", "WORD": "a=b ü"}, run_as=run_as)
    (python_folder,) = launch.binds
    arguments = [argument.replace(PYTHON_MOUNT_POINT, python_folder) for argument in launch.command]
    return subprocess.run(arguments, env=launch.environment, capture_output=True, encoding="utf-8", check=False)


def test_portable_python_loads_no_library_from_outside_its_folder() -> None:
    folder = copy_host_python_for_containers(LAUNCHER_MODULES)
    maps = run_launcher_on_host("sh", "-c", "cat /proc/$PPID/maps").stdout
    code_files = {Path(line[line.index("/") :]) for line in maps.splitlines() if " r-xp " in line and "/" in line}
    assert len(code_files) > 2
    assert [path for path in code_files if not path.is_relative_to(folder)] == []


def test_program_gets_its_arguments_and_environment_unchanged() -> None:
    assert run_launcher_on_host("printf", "[%s]", "--", "", "-c", "ü").stdout == "[--][][-c][ü]"
    assert run_launcher_on_host("env").stdout == "PATH=/usr/bin:/bin\nWORD=a=b ü\n"


def test_missing_program_or_user_is_named() -> None:
    result = run_launcher_on_host("no-such-program")
    assert result.returncode == 127
    assert result.stderr == "no-such-program cannot be started: No such file or directory\n"
    result = run_launcher_on_host("true", run_as="ghost")
    assert result.returncode == 1
    assert result.stderr.startswith("the image has no user ghost: set `run_as` of the adapter to")


def test_cache_folder_that_cannot_be_written_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "splitbrain").touch()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with pytest.raises(ClusterError, match=f"Python could not be copied to {tmp_path}/splitbrain/"):
        copy_host_python_for_containers(LAUNCHER_MODULES)


@pytest.mark.parametrize(
    "run_as, uid, group_ids",
    [
        ("postgres", 70, [71, 101]),
        ("70", 70, [71, 101]),
        ("postgres:ssl-cert", 70, [101]),
        ("1000", 1000, [0]),
        ("1000:2000", 1000, [2000]),
        ("nobody", 65534, [65534]),
    ],
)
def test_user_is_looked_up_in_the_files_of_the_image(
    tmp_path: Path, run_as: str, uid: int, group_ids: list[int]
) -> None:
    (tmp_path / "passwd").write_text("# comment\n\n+::::::\npostgres:x:70:71::/var/lib/postgresql:/bin/sh\n")
    (tmp_path / "group").write_text("postgres:x:71:\nssl-cert:x:101:redis,postgres\n")
    users, groups = (
        parse_passwd_or_group_file(f"{tmp_path}/passwd", 7),
        parse_passwd_or_group_file(f"{tmp_path}/group", 4),
    )
    account = resolve_user_and_group(run_as, users, groups)
    assert (account.uid, account.gid, account.group_ids) == (uid, group_ids[0], group_ids)


def test_unknown_group_is_named() -> None:
    with pytest.raises(LookupError, match="the image has no group staff"):
        resolve_user_and_group("1000:staff", [], [])
