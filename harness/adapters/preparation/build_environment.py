"""The environment variables for a store's build, without those that would mix up the files of two revisions.

Most build tools judge by modification times. If two checkouts share a build folder, the older one therefore gets the
other's program. Caches that go by content, such as ccache and Go's, are safe to share.

This module also runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# In a hook, these point git to the user's clone, whatever its working directory is.
GIT_HOOK_VARIABLES = frozenset(
    {
        *("GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_IMPLICIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_PREFIX"),
        *("GIT_OBJECT_DIRECTORY", "GIT_ALTERNATE_OBJECT_DIRECTORIES", "GIT_QUARANTINE_PATH", "GIT_SHALLOW_FILE"),
        *("GIT_GRAFT_FILE", "GIT_NAMESPACE"),
    }
)
# Each names a tool's build folder, except GOWORK, which names the sources.
LOCATION_VARIABLES = (
    *("CARGO_TARGET_DIR", "CARGO_BUILD_TARGET_DIR", "CARGO_BUILD_BUILD_DIR", "MAKEOBJDIR", "MAKEOBJDIRPREFIX"),
    *("MIX_BUILD_PATH", "MIX_BUILD_ROOT", "MIX_DEPS_PATH", "REBAR_BASE_DIR", "DUNE_BUILD_DIR", "SWIFTPM_BUILD_DIR"),
    *("UV_PROJECT_ENVIRONMENT", "GOWORK"),
)
CARGO_VARIABLE_BY_KEY = {"target-dir": "CARGO_BUILD_TARGET_DIR", "build-dir": "CARGO_BUILD_BUILD_DIR"}


def make_environment(folder: Path) -> dict[str, str]:
    """Returns the environment for git or for a build in `folder`."""
    environment = {name: value for name, value in os.environ.items() if name not in GIT_HOOK_VARIABLES}
    return environment | {"PWD": str(folder.absolute())}  # Makefiles read it as $(PWD).


def make_revision_environment(folder: Path) -> dict[str, str]:
    """Like `make_environment`, for a folder in a revision's clone. No build folder lies outside that clone."""
    folder = folder.resolve()
    clone = next((each for each in (folder, *folder.parents) if (each / ".git").exists()), folder)
    environment = make_environment(folder)
    for name in LOCATION_VARIABLES:
        if name in environment and not _resolve_folder(environment[name], folder, folder).is_relative_to(clone):
            del environment[name]
    for key, variable in CARGO_VARIABLE_BY_KEY.items():
        configured = _find_cargo_folder(folder, key)
        if configured and not configured.is_relative_to(clone):
            environment.setdefault(variable, str(folder / "target"))
    return environment


def find_cargo_home() -> Path:
    return Path(os.environ.get("CARGO_HOME") or os.path.expanduser("~/.cargo"))  # noqa: PTH111 - it never raises


def _resolve_folder(value: str, base: Path, workspace: Path) -> Path:
    """Also expands cargo's placeholders."""
    value = value.replace("{workspace-root}", str(workspace)).replace("{cargo-cache-home}", str(find_cargo_home()))
    return (base / value).resolve()


def _find_cargo_folder(folder: Path, key: str) -> Path | None:
    """Returns the folder that cargo's configuration files name as `build.KEY`, for a build in `folder`."""
    for place in (*(each / ".cargo" for each in (folder, *folder.parents)), find_cargo_home()):
        for file, config in (*_read_cargo_configs(place / "config"), *_read_cargo_configs(place / "config.toml")):
            if value := config.get("build", {}).get(key):
                return _resolve_folder(value, file.parent.parent, folder)
    return None


def _read_cargo_configs(file: Path, including_files: tuple[Path, ...] = ()) -> Iterator[tuple[Path, dict[str, Any]]]:
    """Yields a file and those that it includes, in the order of precedence."""
    if file in including_files:
        return
    try:
        config = tomllib.loads(file.read_text(encoding="utf-8"))
    except (OSError, ValueError):  # Cargo explains an invalid file itself.
        return
    yield file, config
    for included in reversed(config.get("include", [])):
        name = included["path"] if isinstance(included, dict) else included
        yield from _read_cargo_configs((file.parent / name).resolve(), (*including_files, file))
