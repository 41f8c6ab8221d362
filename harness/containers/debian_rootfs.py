"""Builds a root file system from Debian packages, for machines that cannot reach an image registry.

The packages come from the sources that this machine's apt is configured with. They are only unpacked: nothing is
installed on this machine, and no maintainer script runs. So anything that those scripts would create is missing, such
as users and files in /var. The same packages always give the same tar archive, byte for byte.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import tarfile
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.reproducible_tar import ReproducibleTar

BUSYBOX_PACKAGE = "busybox-static"
"""Every root file system gets this package, so that it has a shell and basic tools for debugging."""

BUSYBOX_APPLETS = (
    *("awk", "basename", "cat", "cp", "cut", "dirname", "env", "grep", "head", "hostname", "id", "ip", "kill", "ls"),
    *("mkdir", "mv", "nc", "ping", "ps", "readlink", "rm", "sed", "sh", "sleep", "test", "touch", "tr", "uname"),
    *("vi", "wget"),
)

INSTALL_TIME_PACKAGES = (
    *("adduser", "ca-certificates", "debconf", "dpkg", "init-system-helpers", "lsb-base", "passwd"),
    *("perl", "perl-base", "sysvinit-utils", "tar", "ucf", "usr-is-merged"),
)
"""The Debian packages that other packages need only for their installation scripts.

To keep these packages out of the image, Splitbrain tells apt that they are already installed.
"""

EXCLUDED_PATHS = re.compile(
    r"usr/share/(doc|man|locale|info|lintian|bug|perl5|apps|applications|pixmaps|binfmts)(/|$)"
    r"|usr/lib/[^/]+/gconv(/|$)"
    r"|usr/lib/python3(\.\d+)?/(test|idlelib|lib2to3|tkinter|ensurepip|pydoc_data|turtledemo)(/|$)|.*/__pycache__(/|$)"
)
# With Debian's merged /usr, these top-level directories are symbolic links into /usr.
USR_MERGED_DIRECTORIES = ("bin", "lib", "lib32", "lib64", "libx32", "sbin")
# This pattern matches Java's executables. Their links in /usr/bin must be added here, because the Debian install
# scripts that normally create them are not run.
JVM_PROGRAM_PATH = re.compile(r"usr/lib/jvm/[^/]+/bin/([^/]+)")
PASSWD_FILE = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n"
GROUP_FILE = b"root:x:0:\nnogroup:x:65534:\n"

ROOTFS_RECIPE = (
    f"debian 2 {BUSYBOX_PACKAGE} {INSTALL_TIME_PACKAGES} {EXCLUDED_PATHS.pattern} {JVM_PROGRAM_PATH.pattern}"
    f" {BUSYBOX_APPLETS}"
)
"""This string goes into the tags of images, so that an image that was built with other settings is not reused."""


class RootFilesystem(msgspec.Struct, frozen=True):
    """Holds the path of a root file system's tar archive, and its packages in the form "name_version_arch"."""

    tar: Path
    packages: tuple[str, ...]


def build_rootfs(packages: Sequence[str], work_folder: Path, report_progress: Callable[[str], None]) -> RootFilesystem:
    """Downloads packages with their dependencies into `work_folder`, and unpacks them into a tar archive there.

    Raises `ClusterError` if this machine has no apt, or if apt fails.
    """
    for tool in ("apt-get", "dpkg-deb"):
        if shutil.which(tool) is None:
            raise ClusterError(f"this machine has no {tool}, and so no Debian packages")
    deb_files = _fetch_deb_files([*packages, BUSYBOX_PACKAGE], work_folder, report_progress)
    package_names = tuple(deb_file.stem for deb_file in deb_files)
    tar_path = work_folder / "files.tar"
    _write_rootfs_tar(deb_files, package_names, tar_path)
    return RootFilesystem(tar_path, package_names)


def _fetch_deb_files(packages: Sequence[str], work_folder: Path, report_progress: Callable[[str], None]) -> list[Path]:
    """Downloads Debian packages. If that fails, fetches new package lists into `work_folder` and tries again."""
    private_lists_folder = work_folder / "lists"
    (private_lists_folder / "partial").mkdir(parents=True)
    (work_folder / "packages").mkdir()
    apt_options = ["Debug::NoLocking=1", "APT::Sandbox::User="]
    try:
        _download_with_dependencies(packages, apt_options, work_folder)
    except ClusterError:
        report_progress("apt's package lists are missing or out of date here: fetching new lists")
        apt_options += [f"Dir::State::lists={private_lists_folder}", f"Dir::Cache={work_folder}"]
        _run_apt(apt_options, ["update", "-qq"], work_folder)
        _download_with_dependencies(packages, apt_options, work_folder)
    return sorted((work_folder / "packages").glob("*.deb"))


def _download_with_dependencies(packages: Sequence[str], apt_options: Sequence[str], work_folder: Path) -> None:
    """Downloads Debian packages and all their dependencies.

    To find the dependencies, apt simulates installing the packages on an empty system.
    """
    status_file = work_folder / "installed"
    apt_options = [*apt_options, f"Dir::State::status={status_file}"]
    simulate_install = ["install", "--simulate", "--no-install-recommends", *packages]
    fake_entries = [_fake_dpkg_status_entry(name) for name in INSTALL_TIME_PACKAGES if name not in packages]
    status_file.write_text("".join(fake_entries), encoding="utf-8")
    try:
        simulation = _run_apt(apt_options, simulate_install, work_folder)
    except ClusterError:
        # To keep packages such as perl and debconf out of the image, the first attempt told apt that they are already
        # installed, with made-up versions. That fails if another package depends on an exact version, as Perl libraries
        # do. So try again without the fake entries.
        status_file.write_text("", encoding="utf-8")
        simulation = _run_apt(apt_options, simulate_install, work_folder)
    # `status_file` is apt's list of installed packages. It may still have fake entries, which kept unwanted packages
    # out of the list of dependencies. Remove them, so that apt does not try to download their made-up versions.
    status_file.write_text("", encoding="utf-8")
    needed_packages = [line.split()[1] for line in simulation.splitlines() if line.startswith("Inst ")]
    _run_apt(apt_options, ["download", "-qq", *needed_packages], work_folder / "packages")


def _fake_dpkg_status_entry(package: str) -> str:
    """Returns a made-up entry for dpkg's list of installed packages, which keeps apt from downloading `package`."""
    return (
        f"Package: {package}\nStatus: install ok installed\nVersion: 99999\nArchitecture: all\n"
        "Multi-Arch: allowed\nMaintainer: nobody\nDescription: left out\n\n"
    )


def _run_apt(apt_options: Sequence[str], arguments: Sequence[str], cwd: Path) -> str:
    """Runs apt-get and returns its standard output. Raises `ClusterError` if apt-get fails."""
    command = ["apt-get"]
    for option in apt_options:
        command += ["-o", option]
    # LC_ALL=C keeps apt's output in English, so that it can be parsed.
    environment = {**os.environ, "LC_ALL": "C"}
    result = subprocess.run(
        [*command, *arguments], cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        errors = (line.removeprefix("E: ") for line in result.stderr.splitlines() if line.startswith("E: "))
        reason = next(errors, f"exit status {result.returncode}")
        raise ClusterError(f"apt-get {arguments[0]}: {reason}")
    return result.stdout


def _write_rootfs_tar(deb_files: Sequence[Path], package_names: Sequence[str], tar_path: Path) -> None:
    """Writes a root file system as a tar archive: the files of all packages, plus basics such as /tmp and /etc/passwd.

    As on current Debian, directories such as /bin and /lib are symbolic links into /usr.
    """
    with tar_path.open("wb") as file, contextlib.closing(ReproducibleTar(file)) as rootfs:
        rootfs.add_directory("usr")
        for name in USR_MERGED_DIRECTORIES:
            rootfs.add_directory(f"usr/{name}")
            rootfs.add_symlink(name, f"usr/{name}")
        for deb_file in deb_files:
            _unpack_deb_file(deb_file, rootfs)
        for name in ("dev", "etc", "proc", "root", "run", "sys", "var"):
            rootfs.add_directory(name)
        rootfs.add_directory("tmp", 0o1777)
        rootfs.add_file("etc/passwd", PASSWD_FILE)
        rootfs.add_file("etc/group", GROUP_FILE)
        rootfs.add_file("etc/splitbrain-packages", "".join(f"{name}\n" for name in package_names).encode())
        for path in sorted(rootfs.member_names):
            if jvm_program := JVM_PROGRAM_PATH.fullmatch(path):
                rootfs.add_symlink(f"usr/bin/{jvm_program[1]}", f"/{path}")
        for applet in BUSYBOX_APPLETS:
            rootfs.add_symlink(f"usr/bin/{applet}", "busybox")


def _unpack_deb_file(deb_file: Path, rootfs: ReproducibleTar) -> None:
    """Adds the files of one .deb package to the tar archive.

    The package is unpacked with dpkg-deb, which supports every compression format that Debian and Ubuntu use.
    """
    with (
        subprocess.Popen(["dpkg-deb", "--fsys-tarfile", str(deb_file)], stdout=subprocess.PIPE) as dpkg_deb,
        tarfile.open(fileobj=dpkg_deb.stdout, mode="r|") as package_tar,
    ):
        for member in package_tar:
            member.name = _usr_merged_path(member.name)
            if member.name in ("", ".") or EXCLUDED_PATHS.match(member.name):
                continue
            if member.islnk():
                member.linkname = _usr_merged_path(member.linkname)
            rootfs.add_member(member, package_tar.extractfile(member) if member.isreg() else None)
    if dpkg_deb.returncode != 0:
        raise ClusterError(f"dpkg-deb could not unpack {deb_file.name}")


def _usr_merged_path(path: str) -> str:
    """Returns the path under a merged /usr, for example "usr/bin/sh" for "./bin/sh"."""
    path = path.removeprefix("./").rstrip("/")
    if path.split("/")[0] in USR_MERGED_DIRECTORIES:
        return f"usr/{path}"
    return path
