"""Installs the libraries that an adapter lists in its `# /// script` block into a cached folder.

    # /// script
    # dependencies = ["redis>=5"]
    # ///

See https://packaging.python.org/en/latest/specifications/inline-script-metadata/. The folder comes first on `sys.path`,
but only in the processes that run the adapter.
"""

from __future__ import annotations

import hashlib
import re
import sys
import tempfile
import tomllib
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.adapters.preparation.protocol_libraries import list_protocol_libraries
from splitbrain.harness.bootstrap import extract_error_line, find_package_installers
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import rename_folder_unless_exists

SCRIPT_BLOCK = re.compile(r"(?m)^# /// script$\s(?P<content>(?:^#(?:| .*)$\s)+)^# ///$")
PROJECT_ROOT = Path(__file__).resolve().parents[3]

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
    """Installs the libraries that an adapter's file lists and those of its protocol client, unless they are cached.

    Returns their folder, or "" if there are none.

    Raises `UsageError` if the installation fails.
    """
    listed = parse_dependencies(file.read_text(encoding="utf-8"), file.name)
    return install_libraries([*listed, *list_protocol_libraries(file)], file.name, print_message)


def install_libraries(dependencies: list[str], needed_by: str, print_message: LogMessage) -> str:
    """Installs libraries unless they are cached. Returns their folder, or "" for an empty list.

    Raises `UsageError` if the installation fails.
    """
    if not dependencies:
        return ""
    # Requirements can depend on the patch release: redis needs async-timeout only before Python 3.11.3.
    cache_key = f"{sys.version_info[:3]} {sorted(dependencies)}"
    folder = cache_folder() / "adapters" / hashlib.sha256(cache_key.encode()).hexdigest()[:16]
    if folder.is_dir():
        return str(folder)
    print_message(f"installing {', '.join(dependencies)} for {needed_by}")
    error = "neither uv nor pip is installed"
    folder.parent.mkdir(parents=True, exist_ok=True)
    for installer in find_package_installers(PROJECT_ROOT):
        python_option = ["--python", sys.executable] if installer.is_uv else []
        with tempfile.TemporaryDirectory(prefix=".new-", dir=folder.parent) as temporary_folder:
            target = Path(temporary_folder, "libraries")
            process = installer.install("--quiet", *python_option, "--target", str(target), *dependencies)
            if process.returncode == 0:
                rename_folder_unless_exists(target, folder)
                return str(folder)
        error = extract_error_line(process.stdout)
    raise UsageError(f"the libraries of {needed_by} cannot be installed: {error}")
