"""Tests root file systems from Debian packages, with packages and a local apt repository that the tests create."""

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


def build_deb_file(
    folder: Path, name: str, files: Mapping[str, str], depends: str = "", compression: str = "gzip"
) -> Path:
    control = (
        f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: nobody <nobody@localhost>\nDescription: {name}\n"
    )
    if depends:
        control += f"Depends: {depends}\n"
    package_root = folder / name
    for path, content in {"DEBIAN/control": control, **files}.items():
        (package_root / path).parent.mkdir(parents=True, exist_ok=True)
        (package_root / path).write_text(content)
    deb_file = folder / f"{name}_1_all.deb"
    subprocess.run(
        ["dpkg-deb", "--build", f"-Z{compression}", str(package_root), str(deb_file)], check=True, capture_output=True
    )
    return deb_file


def configure_local_apt_repository(folder: Path, monkeypatch: pytest.MonkeyPatch, *packages: Path) -> None:
    """Makes apt use a repository with only these packages, for which it has no package lists yet."""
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
def test_rootfs_includes_dependencies_but_not_install_time_packages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    configure_local_apt_repository(
        tmp_path,
        monkeypatch,
        build_deb_file(tmp_path, "store", {"usr/bin/store": "#!"}, depends="adduser, libstore | libother"),
        build_deb_file(tmp_path, "libstore", {"usr/lib/libstore.so": "code"}),
        build_deb_file(tmp_path, "libother", {"usr/lib/libother.so": "code"}),
        build_deb_file(tmp_path, "adduser", {"usr/sbin/adduser": "#!"}),
        build_deb_file(tmp_path, "busybox-static", {"bin/busybox": "#!"}),
    )
    messages: list[str] = []
    rootfs = debian_rootfs.build_rootfs(["store"], tmp_path / "made", messages.append)
    assert rootfs.packages == ("busybox-static_1_all", "libstore_1_all", "store_1_all")
    assert messages == ["apt's package lists are missing or out of date here: fetching new lists"]
    with tarfile.open(rootfs.tar) as tar:
        assert {"usr/bin/store", "usr/lib/libstore.so"} <= set(tar.getnames())
        assert tar.getmember("usr/bin/sh").linkname == "busybox"
    with pytest.raises(ClusterError, match=r"^apt-get install: Unable to locate package stroe$"):
        debian_rootfs.build_rootfs(["stroe"], tmp_path / "again", print)


@needs_apt
def test_install_time_packages_are_included_if_one_is_needed_in_an_exact_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    configure_local_apt_repository(
        tmp_path,
        monkeypatch,
        build_deb_file(tmp_path, "store", {"usr/bin/store": "#!"}, depends="adduser, perl (= 1)"),
        build_deb_file(tmp_path, "perl", {"usr/bin/perl": "#!"}),
        build_deb_file(tmp_path, "adduser", {"usr/sbin/adduser": "#!"}),
        build_deb_file(tmp_path, "busybox-static", {"bin/busybox": "#!"}),
    )
    rootfs = debian_rootfs.build_rootfs(["store"], tmp_path / "made", print)
    assert rootfs.packages == ("adduser_1_all", "busybox-static_1_all", "perl_1_all", "store_1_all")


@needs_apt
def test_same_packages_give_the_same_bytes(tmp_path: Path) -> None:
    files = {"bin/thing": "#!", "usr/share/doc/thing/copyright": "long", "usr/lib/jvm/java-17/bin/java": "#!"}
    (tmp_path / "thing/usr/bin").mkdir(parents=True)
    (tmp_path / "thing/usr/bin/other").symlink_to("thing")
    for name, compression in (("first.tar", "xz"), ("second.tar", "gzip")):
        debian_rootfs._write_rootfs_tar(
            [build_deb_file(tmp_path, "thing", files, compression=compression)], ("thing_1_all",), tmp_path / name
        )
    assert (tmp_path / "first.tar").read_bytes() == (tmp_path / "second.tar").read_bytes()
    with tarfile.open(tmp_path / "first.tar") as tar:
        names = tar.getnames()
        assert names.count("usr/bin/thing") == 1  # With a merged /usr, bin/thing moves to usr/bin/thing.
        assert tar.getmember("bin").linkname == "usr/bin"
        assert tar.getmember("usr/bin/other").linkname == "thing"
        assert tar.getmember("usr/bin/java").linkname == "/usr/lib/jvm/java-17/bin/java", (
            "a maintainer script would create this link"
        )
        assert not [name for name in names if name.startswith("usr/share/doc")]


def test_missing_apt_is_reported_clearly(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(debian_rootfs.shutil, "which", lambda tool: None)
    with pytest.raises(ClusterError, match=r"^this machine has no apt-get, and so no Debian packages$"):
        debian_rootfs.build_rootfs(["store"], tmp_path, print)
