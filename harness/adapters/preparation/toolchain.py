"""Describes what a build depends on besides its sources: the compilers, and the flags that they get from outside.

Nothing says which tools a store's `make` uses, so all the usual ones count. One too many only costs a build.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.adapters.preparation.build_environment import find_cargo_home, make_environment
from splitbrain.harness.util.threads import map_in_threads

# The flags of make itself are left out, since they name the job server of each call.
FLAG_VARIABLES = re.compile(
    r"(?!(GNU)?MAKEFLAGS|MFLAGS).*FLAGS(_.*)?|CC|CXX|LD|AR|(LD)?LIBS|CPATH|(LIBRARY|PKG_CONFIG)_PATH"
    r"|CMAKE_(BUILD_TYPE|TOOLCHAIN_FILE|PREFIX_PATH)|RUSTC|CARGO_(PROFILE_.*|BUILD_TARGET|TARGET_.*_LINKER)"
    r"|JAVA_HOME|MIX_ENV"
)
COMPILER_VARIABLES = ("CC", "CXX", "RUSTC")
VERSION_COMMANDS = (
    *((compiler, "--version") for compiler in ("cc", "c++", "gcc", "clang", "rustc")),
    ("go", "env", "GOVERSION", "GOFLAGS", "GOEXPERIMENT", "GOARCH", "GOAMD64", "GOARM64", "CGO_ENABLED"),
    ("zig", "version"),
)
# A question about a version must not download the toolchain that the working tree asks for.
QUERY_VARIABLES = {"RUSTUP_AUTO_INSTALL": "0", "GOTOOLCHAIN": "local", "LC_ALL": "C"}
QUERY_TIMEOUT_SECONDS = 60


def describe_toolchain(folder: Path) -> list[str]:
    """Returns lines that change with the flags and compilers of a build in `folder`."""
    environment = make_environment(folder)
    lines = sorted(f"{name}={value}" for name, value in environment.items() if value and FLAG_VARIABLES.fullmatch(name))
    chosen = [(*environment[name].split(), "--version") for name in COMPILER_VARIABLES if environment.get(name)]
    environment |= QUERY_VARIABLES
    lines += map_in_threads(lambda command: _query_version(command, folder, environment), [*VERSION_COMMANDS, *chosen])
    files = [find_cargo_home() / "config.toml"]
    if javac := shutil.which("javac"):  # This file has the version, and starting a JVM is slow.
        files.append(Path(javac).resolve().parent.parent / "release")
    for file in files:
        with suppress(OSError):
            lines.append(file.read_text(encoding="utf-8", errors="replace"))
    return lines


def _query_version(command: Sequence[str], folder: Path, environment: Mapping[str, str]) -> str:
    try:
        return subprocess.run(
            command,
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=QUERY_TIMEOUT_SECONDS,
            check=False,
        ).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
