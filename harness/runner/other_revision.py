"""Nodes of other revisions in today's simulator: it runs once more, in a process of its own whose `raftnode` is that revision's.

What is asked of it is a command, as a person would type it, and its answer is what `--json` prints.
"""

from __future__ import annotations

import functools
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.builds import LOADED_REVISION_VARIABLE, PROJECT_ROOT, resolve_build
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process import pdeathsig

NODE = "raftnode"


def is_other_revision(build: str) -> bool:
    """Whether a build is the node of another revision than the one that this process has loaded."""
    return build.startswith("git:") and os.environ.get(LOADED_REVISION_VARIABLE) != build


def run_json_command_in_revision(build: str, words: Sequence[str], *, quiet: bool = False) -> Any:
    """What a command prints with `--json` where that build is loaded; its progress goes to standard error, unless that is to be `quiet`.

    Raises:
        UsageError: there is no such revision.
        ClusterError: its node does not fit into this simulator, or the command failed.
    """
    said = subprocess.PIPE if quiet else None
    with _called(build) as (start, environment):
        command = [*start, "-m", "splitbrain", *words, "--json"]
        done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=said, text=True, check=False)
    try:
        return msgspec.json.decode(done.stdout)
    except msgspec.DecodeError as error:
        why = _last_line(done.stderr) if quiet else f"status {done.returncode}"
        raise ClusterError(f"the simulator with the node of {build} returned no result ({why})") from error


def delegate_to_revision(build: str, words: Sequence[str]) -> int:
    """Runs a command where that build is loaded, in the place of this process's own; returns its exit status. Raises what `must_fit` raises."""
    require_compatible_revision(build)
    # The child has its own process group, so it gets each interrupt exactly once: from this process.
    with (
        _called(build) as (start, environment),
        subprocess.Popen([*start, "-m", "splitbrain", *words], env=environment, process_group=0) as child,
    ):
        while True:
            try:
                return child.wait()
            except KeyboardInterrupt:
                child.terminate()  # it stops as after Ctrl-C, and prints its results so far


@functools.cache
def require_compatible_revision(build: str) -> None:
    """Loads the simulator with that node once, before anything is run. Raises what `answer` raises."""
    with _called(build) as (start, environment):
        words = ["-c", "import splitbrain.harness.runner.run"]
        done = subprocess.run([*start, *words], env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ClusterError(
            f"the simulator cannot run the node of {build} ({_last_line(done.stderr)}): use --cluster local"
        )


def _last_line(said: str) -> str:
    return (said.strip().splitlines() or ["it printed nothing"])[-1]


@contextmanager
def _called(build: str) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Yields the command and environment of a Python that imports this build's node, and ends with this process."""
    source = resolve_build(build, "sim").source
    assert source is not None, "a revision has a folder"
    with tempfile.TemporaryDirectory(prefix="splitbrain-") as folder:
        package = Path(folder, "splitbrain")
        package.mkdir()
        for part in (PROJECT_ROOT / "packaging" / "splitbrain").iterdir():
            if part.name != "__pycache__":
                (package / part.name).symlink_to(source / NODE if part.name == NODE else part)
        dies_with_us = [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid())]
        yield (
            [*dies_with_us, sys.executable, "-P"],
            {**os.environ, "PYTHONPATH": folder, LOADED_REVISION_VARIABLE: build},
        )
