"""Builds `crashing_program.c`."""

import shutil
import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.stacks import libdw

SOURCE = Path(__file__).with_suffix(".c")

needs_elfutils = pytest.mark.skipif(libdw.library is None, reason=libdw.NOT_INSTALLED)


def require_program(name: str) -> str:
    return shutil.which(name) or pytest.skip(f"needs {name}")


def build_crashing_program(folder: Path, *options: str, compiler: str = "gcc") -> Path:
    program = folder / "store"
    command = [require_program(compiler), "-pthread", "-fomit-frame-pointer", *options, SOURCE, "-o", program]
    subprocess.run(command, check=True)
    program.chmod(0o755)
    return program
