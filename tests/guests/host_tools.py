"""Finds and runs the host's programs."""

import os
import platform
import shutil
import subprocess
from pathlib import Path

from tests.guests.catalog import PYTHON, Architecture

KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
PACKAGE_BY_PROGRAM = {
    "apt-get": "apt",
    "cpio": "cpio",
    "depmod": "kmod",
    "dpkg-deb": "dpkg",
    "go": "golang-go",
    "mke2fs": "e2fsprogs",
    PYTHON: PYTHON,
}


class GuestError(Exception):
    """A guest cannot be built, or has not finished its job."""


def find_program(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")


def require_packages(architecture: Architecture) -> None:
    compiler = "gcc" if architecture.machine == platform.machine() else f"crossbuild-essential-{architecture.name}"
    packages = {**PACKAGE_BY_PROGRAM, architecture.qemu: architecture.qemu_package, architecture.gcc: compiler}
    missing = [package for program, package in packages.items() if not find_program(program)]
    if not KEYRING.exists():
        missing.append("debian-archive-keyring")
    if missing:
        raise GuestError(f"packages are missing: type `apt install {' '.join(missing)}`")


def run_tool(program: str, *arguments: str | Path, cwd: Path | None = None, stdin: str = "", **variables: str) -> str:
    """Returns the program's output. `variables` are added to its environment."""
    command = [find_program(program) or program, *arguments]
    process = subprocess.run(
        command, cwd=cwd, input=stdin, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    if process.returncode:
        raise GuestError(f"{program} failed:\n{process.stdout}{process.stderr}".strip())
    return process.stdout
