"""Masks the secrets in the files that a cluster's nodes and clients have written, even if Splitbrain is killed.

python -m splitbrain.harness.clusters.output_masking FOLDER
"""

import fcntl
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path

from splitbrain.harness.nodes.output import STDERR, STDOUT
from splitbrain.harness.util.secrets.masking import mask_secrets_in_files
from splitbrain.harness.util.secrets.references import list_known_secrets
from splitbrain.harness.util.signals import defer_interrupts

# Not the whole folder: under pytest, it also has the test's own files.
OUTPUT_PATTERNS = ("adapter.log", "nodes*/**/*", "clients/*.log", "one-shot/**/*")
LAST_WRITES_SECONDS = 0.5  # Nodes end a moment after their harness.

_postponed_folders: ContextVar[list[Path] | None] = ContextVar("postponed_folders", default=None)


def mask_cluster_output(folder: Path) -> None:
    if (postponed := _postponed_folders.get()) is not None:
        postponed.append(folder)
    else:
        mask_folder(folder)


@contextmanager
def postpone_masking() -> Iterator[list[str]]:
    """Keeps the output of clusters intact until the block ends. The yielded list then names the changed data files."""
    folders: list[Path] = []
    changed: list[str] = []
    token = _postponed_folders.set(folders)
    try:
        yield changed
    finally:
        _postponed_folders.reset(token)
        with defer_interrupts():
            for folder in folders:
                changed += mask_folder(folder)


@contextmanager
def mask_if_killed(folder: Path) -> Iterator[None]:
    """Starts a shell that waits for a line. If its pipe closes without one, this process has died within the block."""
    if not list_known_secrets():
        yield
        return
    command = ["/bin/sh", "-c", 'read -r _ || exec "$@"', "sh", sys.executable, "-P", "-m", __name__, str(folder)]
    quiet = subprocess.DEVNULL
    shell = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True)
    try:
        yield
    finally:
        shell.communicate(b"\n")


def mask_folder(folder: Path) -> list[str]:
    """Returns the nodes' data files that have changed, relative to `folder`. Waits for others that are masking it."""
    if not list_known_secrets() or not folder.is_dir():
        return []
    fd = os.open(folder, os.O_RDONLY)
    try:
        with suppress(OSError):  # The file system may not support locks.
            fcntl.flock(fd, fcntl.LOCK_EX)
        changed = mask_secrets_in_files(path for pattern in OUTPUT_PATTERNS for path in folder.glob(pattern))
    finally:
        os.close(fd)
    return sorted(
        str(path.relative_to(folder))
        for path in changed
        if path.is_relative_to(folder / "nodes") and path.name not in {STDOUT, STDERR}
    )


if __name__ == "__main__":
    time.sleep(LAST_WRITES_SECONDS)
    mask_folder(Path(sys.argv[1]))
