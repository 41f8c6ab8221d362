"""Unpacks released versions of stores into a cache folder, without installing anything system-wide.

Each release gets a folder `bin` for the front of PATH. The adapters of every revision of Splitbrain look for their
programs there, including those that have no setting for the program.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
import tempfile
from enum import StrEnum
from pathlib import Path

import msgspec

DEBIAN_MIRROR = "http://deb.debian.org/debian"
DEBIAN_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
DEBIAN_PACKAGES = {"etcd": "etcd-server", "nats": "nats-server", "zookeeper": "libzookeeper-java"}
DEBIAN_PROGRAMS = {"etcd": "usr/bin/etcd", "nats": "usr/sbin/nats-server"}
# ZooKeeper's own jar files come from the release, and the libraries that they use from the system's package.
SYSTEM_JARS = (Path("/usr/share/java/zookeeper.jar"), Path("/usr/share/java/slf4j-simple.jar"))
JAVA_WRAPPER = """\
#!/bin/sh
# Runs Java with one release of ZooKeeper at the front of the class path.
previous=
for argument do
    shift
    if [ "$previous" = -cp ]; then set -- "$@" {jars}:"$argument"; else set -- "$@" "$argument"; fi
    previous=$argument
done
exec {java} "$@"
"""


class Origin(StrEnum):
    CONDA_FORGE = "conda-forge"
    DEBIAN_12 = "bookworm"
    DEBIAN_13 = "trixie"


class Release(msgspec.Struct, frozen=True):
    store: str
    version: str
    origin: Origin

    @property
    def name(self) -> str:
        return f"{self.store}-{self.version}"


class InstallError(Exception):
    """A release cannot be installed on this machine. The message says why."""


def install(release: Release, cache: Path, mirror: str = DEBIAN_MIRROR) -> Path:
    """Installs the release unless the cache has it, and returns the folder for PATH.

    Raises `InstallError` if the release cannot be installed.
    """
    folder = cache / release.name
    marker = folder / "complete"
    if not marker.exists():
        shutil.rmtree(folder, ignore_errors=True)
        cache.mkdir(parents=True, exist_ok=True)
        if release.origin is Origin.CONDA_FORGE:
            _require_programs("micromamba")
            package = f"{release.store}={release.version}"
            _run(["micromamba", "create", "-y", "-p", folder, "--override-channels", "-c", "conda-forge", package])
        else:
            _unpack_debian_package(release, folder, mirror)
            _link_program(release, folder)
        marker.touch()
    return folder / "bin"


def _unpack_debian_package(release: Release, folder: Path, mirror: str) -> None:
    """Downloads the package with a source list and a state of its own, so that the machine's apt is not touched."""
    _require_programs("apt-get", "dpkg")
    if not DEBIAN_KEYRING.exists():
        raise InstallError(f"{DEBIAN_KEYRING} is missing: install debian-archive-keyring")
    package = DEBIAN_PACKAGES[release.store]
    with tempfile.TemporaryDirectory(prefix="apt-", dir=folder.parent) as name:
        state = Path(name)
        for subfolder in ("lists/partial", "cache/archives/partial", "no-sources"):
            (state / subfolder).mkdir(parents=True)
        (state / "status").touch()
        (state / "sources.list").write_text(f"deb [signed-by={DEBIAN_KEYRING}] {mirror} {release.origin} main\n")
        options = {
            "Dir::Etc::sourcelist": state / "sources.list",
            "Dir::Etc::sourceparts": state / "no-sources",
            "Dir::State::lists": state / "lists",
            "Dir::State::status": state / "status",
            "Dir::Cache": state / "cache",
            "APT::Update::Error-Mode": "any",
        }
        apt = ["apt-get", "-qq", *(f"-o{option}={value}" for option, value in options.items())]
        _run([*apt, "update"], state)
        _run([*apt, "download", package], state)
        (archive,) = state.glob("*.deb")
        version = _run(["dpkg", "--field", archive, "Version"]).strip()
        if not version.startswith((f"{release.version}-", f"{release.version}+")):
            raise InstallError(f"Debian {release.origin} now has {package} {version}, not {release.version}")
        _run(["dpkg", "-x", archive, folder])


def _link_program(release: Release, folder: Path) -> None:
    programs = folder / "bin"
    programs.mkdir(exist_ok=True)
    if release.store in DEBIAN_PROGRAMS:
        program = folder / DEBIAN_PROGRAMS[release.store]
        (programs / program.name).symlink_to(program)
        return
    java = shutil.which("java")
    if java is None or not all(jar.exists() for jar in SYSTEM_JARS):
        raise InstallError(
            "ZooKeeper needs Java and libraries: apt-get install default-jre-headless libzookeeper-java libslf4j-java"
        )
    jars = ":".join(str(folder / "usr/share/java" / jar) for jar in ("zookeeper-jute.jar", "zookeeper.jar"))
    wrapper = programs / "java"
    wrapper.write_text(JAVA_WRAPPER.format(jars=shlex.quote(jars), java=shlex.quote(java)))
    wrapper.chmod(0o755)


def _require_programs(*programs: str) -> None:
    for program in programs:
        if shutil.which(program) is None:
            raise InstallError(f"{program} is not on PATH")


def _run(command: list[str | Path], folder: Path | None = None) -> str:
    process = subprocess.run(command, cwd=folder, capture_output=True, text=True, errors="replace", check=False)
    if process.returncode != 0:
        last_lines = (process.stderr or process.stdout).strip().splitlines()[-2:]
        raise InstallError(f"{command[0]} failed with status {process.returncode}: {' '.join(last_lines)}")
    return process.stdout
