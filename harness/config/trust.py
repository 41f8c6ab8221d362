"""Keeps a run's folder from executing files when it is opened. It may be a stranger's, and names any path it likes."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable
from pathlib import Path

from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.util.errors import UsageError


def require_trusted_files(files: Iterable[str], run_folder: Path, trusted: Collection[Path]) -> None:
    """Raises `UsageError` unless each file is missing, named by the user, or part of this project or of Splitbrain."""
    cwd, named = Path.cwd(), {each.resolve() for each in trusted}
    project = next((folder for folder in (cwd, *cwd.parents) if (folder / ".git").exists()), cwd)
    for path in (Path(file).resolve() for file in files if Path(file).is_file()):
        is_own = path.is_relative_to(project) or path.is_relative_to(PROJECT_ROOT)
        if path not in named and (not is_own or path.is_relative_to(run_folder.resolve())):
            raise UsageError(
                f"opening this run would execute {path}, which is no part of the current project:"
                f" if you trust that file, add --trust {shlex.quote(str(path))}"
            )
