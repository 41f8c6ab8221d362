"""Downloads and unpacks Debian's packages, without root and without touching the host's apt state."""

import re
from pathlib import Path

from tests.guests.catalog import Architecture
from tests.guests.host_tools import KEYRING, run_tool

DEFAULT_MIRROR = "http://deb.debian.org/debian"
KERNEL_DEPENDENCY = re.compile(r"Depends: (linux-(?:image|base|binary|modules)-\d\S+)")


class DebianArchive:
    """One suite for one architecture. apt keeps its state in `folder`, and reads none of the host's settings."""

    def __init__(self, folder: Path, mirror: str, suite: str, architecture: Architecture) -> None:
        self._architecture = architecture
        self._downloads = folder / "var/cache/apt/archives"
        self._config = folder / "apt.conf"
        for path in ("etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/lib/apt/lists", self._downloads):
            (folder / path).mkdir(parents=True)
        (folder / "status").touch()
        (folder / "etc/apt/sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror} {suite} main\n")
        settings = {
            "Dir": folder,
            "Dir::State::status": folder / "status",
            "APT::Architecture": architecture.name,
            "APT::Architectures": architecture.name,
            "APT::Install-Recommends": "false",
            "Acquire::Languages": "none",
        }
        self._config.write_text("".join(f'{name} "{value}";\n' for name, value in settings.items()))
        self._run("apt-get", "update", "--error-on=any")

    def unpack_with_dependencies(self, packages: list[str], root: Path) -> None:
        self._run("apt-get", "install", "--yes", "--download-only", *packages)
        self._unpack_downloads(root)

    def unpack_kernel(self, root: Path) -> None:
        """Unpacks the suite's current kernel, which newer suites split into several packages."""
        metapackage = f"linux-image-{self._architecture.name}"
        images = KERNEL_DEPENDENCY.findall(self._run("apt-cache", "depends", metapackage))
        parts = KERNEL_DEPENDENCY.findall(self._run("apt-cache", "depends", *images))
        self._run("apt-get", "download", *images, *parts)
        self._unpack_downloads(root)

    def _unpack_downloads(self, root: Path) -> None:
        """Runs no maintainer scripts, so it works for any architecture."""
        for name in ("bin", "sbin", "lib", "lib64"):
            (root / "usr" / name).mkdir(parents=True)
            (root / name).symlink_to(f"usr/{name}")
        script = 'dpkg-deb --fsys-tarfile "$0" | tar --extract --keep-directory-symlink'
        for package in sorted(self._downloads.glob("*.deb")):
            run_tool("bash", "-o", "pipefail", "-c", script, package, cwd=root)

    def _run(self, *command: str) -> str:
        return run_tool(*command, cwd=self._downloads, APT_CONFIG=str(self._config), LC_ALL="C")
