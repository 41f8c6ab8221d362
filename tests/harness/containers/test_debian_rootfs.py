"""File systems made of Debian packages; the packages and their archive are made here."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import debian_rootfs

needs_apt = pytest.mark.skipif(
    not (shutil.which("dpkg-deb") and shutil.which("apt-get")), reason="this machine has no apt-get and dpkg-deb"
)


def package(folder: Path, name: str, files: Mapping[str, str], depends: str = "", compression: str = "gzip") -> Path:
    """Makes a package."""
    control = (
        f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: nobody <nobody@localhost>\nDescription: {name}\n"
    )
    control += f"Depends: {depends}\n" if depends else ""
    below = folder / name
    for path, content in {"DEBIAN/control": control, **files}.items():
        (below / path).parent.mkdir(parents=True, exist_ok=True)
        (below / path).write_text(content)
    archive = folder / f"{name}_1_all.deb"
    subprocess.run(
        ["dpkg-deb", "--build", f"-Z{compression}", str(below), str(archive)], check=True, capture_output=True
    )
    return archive


def archive_of(folder: Path, monkeypatch: pytest.MonkeyPatch, *packages: Path) -> None:
    """From now on apt knows these packages alone, and has not looked for them yet."""
    entries = []
    for path in packages:
        control = (folder / path.name.partition("_")[0] / "DEBIAN/control").read_text()
        digest = hashlib.sha256(path.read_bytes()).hexdigest()
        entries.append(f"{control}Filename: ./{path.name}\nSize: {path.stat().st_size}\nSHA256: {digest}\n")
    (folder / "Packages").write_text("\n".join(entries))
    (folder / "sources.list").write_text(f"deb [trusted=yes] file:{folder} ./\n")
    (folder / "none").mkdir()
    settings = {"Etc::SourceList": "sources.list", "Etc::SourceParts": "none", "State::Lists": "none"}
    (folder / "apt.conf").write_text("".join(f'Dir::{name} "{folder / path}";\n' for name, path in settings.items()))
    monkeypatch.setenv("APT_CONFIG", str(folder / "apt.conf"))


@needs_apt
def test_packages_come_with_what_they_need_to_run_and_without_what_only_installs_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive_of(
        tmp_path,
        monkeypatch,
        package(tmp_path, "store", {"usr/bin/store": "#!"}, depends="adduser, libstore | libother"),
        package(tmp_path, "libstore", {"usr/lib/libstore.so": "code"}),
        package(tmp_path, "libother", {"usr/lib/libother.so": "code"}),
        package(tmp_path, "adduser", {"usr/sbin/adduser": "#!"}),
        package(tmp_path, "busybox-static", {"bin/busybox": "#!"}),
    )
    said: list[str] = []
    found = debian_rootfs.build_rootfs(["store"], tmp_path / "made", said.append)
    assert found.packages == ("busybox-static_1_all", "libstore_1_all", "store_1_all")
    assert said == ["apt's package lists are missing or out of date here: fetching them anew"]
    with tarfile.open(found.tar) as tar:
        assert {"usr/bin/store", "usr/lib/libstore.so"} <= set(tar.getnames())
        assert tar.getmember("usr/bin/sh").linkname == "busybox"
    with pytest.raises(ClusterError, match=r"^apt-get install: Unable to locate package stroe$"):
        debian_rootfs.build_rootfs(["stroe"], tmp_path / "again", print)


@needs_apt
def test_what_packages_need_in_a_certain_version_comes_after_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive_of(
        tmp_path,
        monkeypatch,
        package(tmp_path, "store", {"usr/bin/store": "#!"}, depends="adduser, perl (= 1)"),
        package(tmp_path, "perl", {"usr/bin/perl": "#!"}),
        package(tmp_path, "adduser", {"usr/sbin/adduser": "#!"}),
        package(tmp_path, "busybox-static", {"bin/busybox": "#!"}),
    )
    found = debian_rootfs.build_rootfs(["store"], tmp_path / "made", print)
    assert found.packages == ("adduser_1_all", "busybox-static_1_all", "perl_1_all", "store_1_all")


@needs_apt
def test_the_same_packages_give_the_same_bytes(tmp_path: Path) -> None:
    files = {"bin/thing": "#!", "usr/share/doc/thing/copyright": "long", "usr/lib/jvm/java-17/bin/java": "#!"}
    (tmp_path / "thing/usr/bin").mkdir(parents=True)
    (tmp_path / "thing/usr/bin/other").symlink_to("thing")
    for name, compression in (("first.tar", "xz"), ("second.tar", "gzip")):
        debian_rootfs._pack(
            [package(tmp_path, "thing", files, compression=compression)], ("thing_1_all",), tmp_path / name
        )
    assert (tmp_path / "first.tar").read_bytes() == (tmp_path / "second.tar").read_bytes()
    with tarfile.open(tmp_path / "first.tar") as tar:
        names = tar.getnames()
        assert names.count("usr/bin/thing") == 1  # /bin is a link to usr/bin
        assert tar.getmember("bin").linkname == "usr/bin"
        assert tar.getmember("usr/bin/other").linkname == "thing"
        assert tar.getmember("usr/bin/java").linkname == "/usr/lib/jvm/java-17/bin/java", (
            "as its maintainer script does"
        )
        assert not [name for name in names if name.startswith("usr/share/doc")]


def test_a_machine_without_apt_is_one_clear_sentence(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(debian_rootfs.shutil, "which", lambda tool: None)
    with pytest.raises(ClusterError, match=r"^this machine has no apt-get, and so no Debian packages$"):
        debian_rootfs.build_rootfs(["store"], tmp_path, print)
