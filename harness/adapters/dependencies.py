"""The libraries that an adapter names in its `# /// script` block, installed once into a folder of their own.

    # /// script
    # dependencies = ["redis>=5"]
    # ///

See https://packaging.python.org/en/latest/specifications/inline-script-metadata/. The folder stands before other libraries on the
path of the adapter's processes alone.
"""

from __future__ import annotations

import hashlib
import re
import sys
import tempfile
import tomllib
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.bootstrap import extract_error_line, find_installers
from splitbrain.harness.process.orphans import cache_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import rename_folder_unless_exists

BLOCK = re.compile(r"(?m)^# /// script$\s(?P<content>(?:^#(?:| .*)$\s)+)^# ///$")
ROOT = Path(__file__).resolve().parents[2]

LogMessage = Callable[[str], None]


def wanted(text: str, name: str) -> list[str]:
    """The dependencies in the block of a file; `name` is for the message. Raises `UsageError` if the block cannot be read."""
    found = BLOCK.search(text)
    if found is None:
        return []
    content = "".join(
        line[2:] if line.startswith("# ") else line[1:] for line in found["content"].splitlines(keepends=True)
    )
    try:
        dependencies = tomllib.loads(content).get("dependencies", [])
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"the block `# /// script` of {name} is not valid TOML: {error}") from error
    if not isinstance(dependencies, list) or not all(isinstance(each, str) for each in dependencies):
        raise UsageError(f"`dependencies` in the block `# /// script` of {name} must be a list of names in quotes")
    return dependencies


def install_adapter_libraries(file: Path, say: LogMessage) -> str:
    """The folder with the libraries of an adapter, "" if it names none. Raises `UsageError` if they cannot be installed."""
    return install_libraries(wanted(file.read_text(encoding="utf-8"), file.name), file.name, say)


def install_libraries(dependencies: list[str], whose: str, say: LogMessage) -> str:
    """The folder that has these libraries, "" for none of them. Raises `UsageError` if they cannot be installed."""
    if not dependencies:
        return ""
    known = f"{sys.version_info[:2]} {sorted(dependencies)}"
    folder = cache_folder() / "adapters" / hashlib.sha256(known.encode()).hexdigest()[:16]
    if folder.is_dir():
        return str(folder)
    say(f"installing {', '.join(dependencies)} for {whose}")
    refusal = "neither uv nor pip is installed"
    folder.parent.mkdir(parents=True, exist_ok=True)
    for tool in find_installers(ROOT):
        python = ["--python", sys.executable] if tool.is_uv else []
        with tempfile.TemporaryDirectory(prefix=".new-", dir=folder.parent) as draft:
            libraries = Path(draft, "libraries")
            done = tool.install("--quiet", *python, "--target", str(libraries), *dependencies)
            if done.returncode == 0:
                rename_folder_unless_exists(libraries, folder)
                return str(folder)
        refusal = extract_error_line(done.stdout)
    raise UsageError(f"the libraries of {whose} cannot be installed: {refusal}")
