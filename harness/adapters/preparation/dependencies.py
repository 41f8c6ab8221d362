"""Installs the libraries that an adapter lists in its `# /// script` block into a cached folder.

    # /// script
    # dependencies = ["redis>=5"]
    # ///

See https://packaging.python.org/en/latest/specifications/inline-script-metadata/. The folder comes first on `sys.path`,
but only in the processes that run the adapter. The libraries of protocol clients and of shipped adapters get the tested
versions of their lock files. Nothing is installed if Splitbrain's own environment has suitable versions of everything.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import sys
import tempfile
import tomllib
from collections.abc import Callable
from importlib.metadata import distributions
from pathlib import Path

from splitbrain.harness.adapters.preparation.protocol_libraries import list_protocol_libraries
from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOL_BY_LIBRARY
from splitbrain.harness.bootstrap import extract_error_line, find_package_installers
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import rename_folder_unless_exists
from splitbrain.harness.util.text_files import read_user_text

SCRIPT_BLOCK = re.compile(r"(?m)^# /// script$\s(?P<content>(?:^#(?:| .*)$\s)+)^# ///$")
PROJECT_ROOT = Path(__file__).resolve().parents[3]
LOCKS_FOLDER = PROJECT_ROOT / "requirements" / "protocols"
LOCK_BY_LIBRARY = {
    **{library: f"{protocol}.lock" for library, protocol in PROTOCOL_BY_LIBRARY.items()},
    "pymysql>=1.1": "mariadb.lock",
    "nats-py>=2.9": "nats.lock",
    "pysyncobj>=0.3.17": "pysyncobj.lock",
    "aiormq>=7": "rabbitmq.lock",
    "kazoo>=2.11": "zookeeper.lock",
}
LOCKED_VERSION = re.compile(r"(?m)^(\w\S*==.*) \\$")

LogMessage = Callable[[str], None]


def parse_dependencies(source: str, file_name: str) -> list[str]:
    """Returns the dependencies in a file's `# /// script` block (PEP 723). Raises `UsageError` if it is malformed."""
    block = SCRIPT_BLOCK.search(source)
    if block is None:
        return []
    lines = block["content"].splitlines(keepends=True)
    toml = "".join(line.removeprefix("#").removeprefix(" ") for line in lines)
    try:
        dependencies = tomllib.loads(toml).get("dependencies", [])
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"the block `# /// script` of {file_name} is not valid TOML: {error}") from error
    if not isinstance(dependencies, list) or not all(isinstance(dependency, str) for dependency in dependencies):
        raise UsageError(f"`dependencies` in the block `# /// script` of {file_name} must be a list of names in quotes")
    return dependencies


def install_adapter_libraries(file: Path, print_message: LogMessage) -> str:
    """Calls `install_libraries` for the libraries that an adapter's file lists, and those of its protocol client."""
    return install_libraries(_list_dependencies(file), file.name, print_message)


def read_library_versions(file: Path, folder: str) -> dict[str, str]:
    """Returns the version of each library that `install_adapter_libraries` has provided in `folder`."""
    if not folder:
        return {}
    from splitbrain.harness.adapters.preparation.installed_libraries import find_installed_libraries

    libraries = find_installed_libraries(_list_dependencies(file)) or distributions(path=[folder])
    return dict(sorted((library.name, library.version) for library in libraries))


def _list_dependencies(file: Path) -> list[str]:
    return [*list_protocol_libraries(file), *parse_dependencies(read_user_text(file), file.name)]


def install_libraries(dependencies: list[str], needed_by: str, print_message: LogMessage) -> str:
    """Installs libraries unless the environment or the cache has them. Returns their folder, or "" for an empty list.

    Raises `UsageError` if the installation fails.
    """
    if not dependencies:
        return ""
    from splitbrain.harness.adapters.preparation.installed_libraries import find_installed_libraries

    if installed := find_installed_libraries(dependencies):
        return str(installed[0].locate_file(""))
    locks = [LOCKS_FOLDER / LOCK_BY_LIBRARY[each] for each in dependencies if each in LOCK_BY_LIBRARY]
    pins = [pin for lock in locks for pin in LOCKED_VERSION.findall(lock.read_text(encoding="utf-8"))]
    # Requirements can depend on the patch release: redis needs async-timeout only before Python 3.11.3.
    cache_key = f"{sys.version_info[:3]} {sorted([*dependencies, *pins])}"
    folder = cache_folder() / "adapters" / hashlib.sha256(cache_key.encode()).hexdigest()[:16]
    if os.path.isdir(folder):  # noqa: PTH112 - `Path.is_dir` raises if the cache is not accessible.
        return str(folder)
    print_message(f"installing {', '.join(dependencies)} for {needed_by}")
    if len(locks) == len(dependencies):
        error = _install_into(folder, ["--require-hashes", *(f"--requirement={lock}" for lock in locks)])
    else:
        error = _install_into(folder, [*dependencies, *pins])
        if error and pins:
            print_message(f"that failed with the tested versions of the protocol's libraries; trying others: {error}")
            error = _install_into(folder, dependencies)
    if error:
        command = shlex.join([sys.executable, "-m", "pip", "install", *dependencies])
        raise UsageError(
            f"the libraries of {needed_by} cannot be installed: {error}\nTo provide them yourself, type: {command}"
        )
    return str(folder)


def _install_into(folder: Path, arguments: list[str]) -> str | None:
    """Creates the folder with the first installer that succeeds. Returns the last error if none does."""
    problem = "neither uv nor pip is installed"
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        for installer in find_package_installers(PROJECT_ROOT):
            python_option = ["--python", sys.executable] if installer.is_uv else []
            with tempfile.TemporaryDirectory(prefix=".new-", dir=folder.parent) as temporary_folder:
                target = Path(temporary_folder, "libraries")
                process = installer.install("--quiet", *python_option, "--target", str(target), *arguments)
                if process.returncode == 0:
                    rename_folder_unless_exists(target, folder)
                    return None
            problem = extract_error_line(process.stdout)
    except OSError as error:
        return f"cannot write to {folder.parent}: {error.strerror}; set XDG_CACHE_HOME to a folder that can be written"
    return problem
