"""A file system made of Debian packages, for machines that reach no image registry.

The packages come from wherever this machine's apt takes them; nothing is installed here and no maintainer script runs, so what
those would have made is missing, such as users and files in /var. The result has fixed times and owners: the same packages give the
same bytes. Not here: the engine, and what is made of it (`node_image.py`, `store_image.py`).
"""

from __future__ import annotations

import contextlib
import io
import os
import re
import shutil
import subprocess
import tarfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO

import msgspec

from splitbrain.harness.cluster import ClusterError

SHELL = "busybox-static"
"""Always there: a shell and what one looks around with."""

NEEDLESS = (
    *("adduser", "ca-certificates", "debconf", "dpkg", "init-system-helpers", "lsb-base", "passwd"),
    *("perl", "perl-base", "sysvinit-utils", "tar", "ucf", "usr-is-merged"),
)
"""What packages depend on for their maintainer scripts alone: apt is told that they are installed."""

DROPPED = re.compile(
    r"usr/share/(doc|man|locale|info|lintian|bug|perl5|apps|applications|pixmaps|binfmts)(/|$)|usr/lib/[^/]+/gconv(/|$)"
    r"|usr/lib/python3(\.\d+)?/(test|idlelib|lib2to3|tkinter|ensurepip|pydoc_data|turtledemo)(/|$)|.*/__pycache__(/|$)"
)
MERGED = ("bin", "lib", "lib32", "lib64", "libx32", "sbin")
JAVAS = re.compile(r"usr/lib/jvm/[^/]+/bin/([^/]+)")  # programs that a maintainer script would have linked in /usr/bin
FIXED_TIME = 1_700_000_000
PASSWORDS = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n"
APPLETS = (
    *("awk", "basename", "cat", "cp", "cut", "dirname", "env", "grep", "head", "hostname", "id", "ip", "kill", "ls"),
    *("mkdir", "mv", "nc", "ping", "ps", "readlink", "rm", "sed", "sh", "sleep", "test", "touch", "tr", "uname"),
    *("vi", "wget"),
)
RECIPE = f"debian 2 {SHELL} {NEEDLESS} {DROPPED.pattern} {JAVAS.pattern} {APPLETS}"
"""Names what this module makes of given packages: an image in the engine that was made otherwise is not used."""


class RootFilesystem(msgspec.Struct, frozen=True):
    """A file system as a tar, and the packages that it was made of ("name_version_arch")."""

    tar: Path
    packages: tuple[str, ...]


def build_rootfs(roots: Sequence[str], folder: Path, progress: Callable[[str], None]) -> RootFilesystem:
    """Fetches packages, with all that they depend on, and packs them; both into `folder`.

    Raises `ClusterError` where this machine has no apt, or it fails.
    """
    for tool in ("apt-get", "dpkg-deb"):
        if shutil.which(tool) is None:
            raise ClusterError(f"this machine has no {tool}, and so no Debian packages")
    archives = _fetch([*roots, SHELL], folder, progress)
    names = tuple(archive.stem for archive in archives)
    tar = folder / "files.tar"
    _pack(archives, names, tar)
    return RootFilesystem(tar, names)


def _fetch(roots: Sequence[str], folder: Path, progress: Callable[[str], None]) -> list[Path]:
    """Downloads the packages; with lists of its own if the machine's are missing or older than the archive."""
    own_lists = folder / "lists"
    (own_lists / "partial").mkdir(parents=True)
    (folder / "packages").mkdir()
    options = ["Debug::NoLocking=1", "APT::Sandbox::User="]
    try:
        _download(roots, options, folder)
    except ClusterError:
        progress("apt's package lists are missing or out of date here: fetching them anew")
        options += [f"Dir::State::lists={own_lists}", f"Dir::Cache={folder}"]
        _run_apt(options, ["update", "-qq"], folder)
        _download(roots, options, folder)
    return sorted((folder / "packages").glob("*.deb"))


def _download(roots: Sequence[str], options: Sequence[str], folder: Path) -> None:
    """Lets apt work out what it would install on a machine without anything, and downloads that."""
    installed = folder / "installed"
    options = [*options, f"Dir::State::status={installed}"]
    words = ["install", "--simulate", "--no-install-recommends", *roots]
    installed.write_text("".join(_as_installed(name) for name in NEEDLESS if name not in roots), encoding="utf-8")
    try:
        plan = _run_apt(options, words, folder)
    except ClusterError:  # something needs one of these in a certain version, as libraries for Perl do
        installed.write_text("", encoding="utf-8")
        plan = _run_apt(options, words, folder)
    installed.write_text("", encoding="utf-8")  # else this machine's own versions are looked for
    wanted = [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]
    _run_apt(options, ["download", "-qq", *wanted], folder / "packages")


def _as_installed(name: str) -> str:
    """A package as dpkg's list of those that are installed has it, newer than any."""
    return (
        f"Package: {name}\nStatus: install ok installed\nVersion: 99999\nArchitecture: all\n"
        "Multi-Arch: allowed\nMaintainer: nobody\nDescription: left out\n\n"
    )


def _run_apt(options: Sequence[str], arguments: Sequence[str], folder: Path) -> str:
    command = ["apt-get", *(word for option in options for word in ("-o", option)), *arguments]
    environment = {**os.environ, "LC_ALL": "C"}  # what it says is read
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        words = [line for line in done.stderr.splitlines() if line.startswith("E: ")]
        raise ClusterError(f"apt-get {arguments[0]}: {words[0][3:] if words else f'exit status {done.returncode}'}")
    return done.stdout


class FixedTar:
    """A tar whose content alone decides its bytes: every path once, times and owners fixed."""

    def __init__(self, file: IO[bytes]) -> None:
        self._tar = tarfile.open(fileobj=file, mode="w", format=tarfile.PAX_FORMAT)  # noqa: SIM115 - closed in `close`
        self.names: set[str] = set()

    def add(self, member: tarfile.TarInfo, content: IO[bytes] | None = None) -> None:
        if member.name not in self.names:
            self.names.add(member.name)
            self._tar.addfile(_fixed(member), content)

    def add_below(self, folder: Path, name: str) -> None:
        """Everything in a folder of this machine, under another name."""
        self._tar.add(folder, arcname=name, filter=_fixed)

    def folder(self, name: str, mode: int = 0o755) -> None:
        member = tarfile.TarInfo(name)
        member.type, member.mode = tarfile.DIRTYPE, mode
        self.add(member)

    def link(self, name: str, target: str) -> None:
        member = tarfile.TarInfo(name)
        member.type, member.linkname = tarfile.SYMTYPE, target
        self.add(member)

    def file(self, name: str, content: bytes) -> None:
        member = tarfile.TarInfo(name)
        member.size = len(content)
        self.add(member, io.BytesIO(content))

    def close(self) -> None:
        self._tar.close()


def _fixed(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    member.mtime, member.pax_headers = FIXED_TIME, {}
    return member


def _pack(archives: Sequence[Path], names: Sequence[str], path: Path) -> None:
    """Packs all packages, with their top folders merged under usr/, and what every system has."""
    with path.open("wb") as file, contextlib.closing(FixedTar(file)) as tree:
        tree.folder("usr")
        for name in MERGED:
            tree.folder(f"usr/{name}")
            tree.link(name, f"usr/{name}")
        for archive in archives:
            _unpack_into(tree, archive)
        for name in ("dev", "etc", "proc", "root", "run", "sys", "var"):
            tree.folder(name)
        tree.folder("tmp", 0o1777)
        tree.file("etc/passwd", PASSWORDS)
        tree.file("etc/group", b"root:x:0:\nnogroup:x:65534:\n")
        tree.file("etc/splitbrain-packages", "".join(f"{name}\n" for name in names).encode())
        for program in [found for name in sorted(tree.names) if (found := JAVAS.fullmatch(name))]:
            tree.link(f"usr/bin/{program[1]}", f"/{program[0]}")
        for applet in APPLETS:
            tree.link(f"usr/bin/{applet}", "busybox")


def _unpack_into(tree: FixedTar, archive: Path) -> None:
    """Streams one package's files into the tree; dpkg-deb knows every compression that Debian and Ubuntu use."""
    with (
        subprocess.Popen(["dpkg-deb", "--fsys-tarfile", str(archive)], stdout=subprocess.PIPE) as unpacker,
        tarfile.open(fileobj=unpacker.stdout, mode="r|") as files,
    ):
        for member in files:
            member.name = _merged(member.name)
            if member.name in ("", ".") or DROPPED.match(member.name):
                continue
            if member.islnk():
                member.linkname = _merged(member.linkname)
            tree.add(member, files.extractfile(member) if member.isreg() else None)
    if unpacker.returncode != 0:
        raise ClusterError(f"dpkg-deb could not unpack {archive.name}")


def _merged(name: str) -> str:
    name = name.removeprefix("./").rstrip("/")
    return f"usr/{name}" if name.split("/")[0] in MERGED else name
