"""Runs the built-in store of another git revision in the current simulator.

The simulator imports `raftnode` into its own process, and a process can hold only one revision of that package. So the
command is run again in a subprocess in which `splitbrain.raftnode` is the package of the requested revision.
"""

from __future__ import annotations

import functools
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.builds import LOADED_REVISION_VARIABLE, resolve_build
from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.cluster import ClusterError, cluster_capabilities
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.config.spec import RunSpec
from splitbrain.harness.process import pdeathsig
from splitbrain.harness.runner.run_result import RunResult

NODE_PACKAGE = "raftnode"


def is_build_from_other_git_revision(build: str) -> bool:
    """Returns whether `build` names a git revision of the built-in store other than the one that is imported here."""
    return build.startswith("git:") and os.environ.get(LOADED_REVISION_VARIABLE) != build


def needs_subprocess_for_git_revision(spec: RunSpec) -> bool:
    """Returns whether a run simulates another git revision of the built-in store, which needs a separate process."""
    return cluster_capabilities(spec.cluster).runs_nodes_in_process and is_build_from_other_git_revision(spec.build)


def run_plan_with_git_revision(plan: Plan, command: str) -> RunResult:
    """Performs a simulated run in a subprocess that uses another git revision of the built-in store.

    If `command` is not empty, the result names it as the command line that repeats the run.
    """
    require_compatible_revision(plan.build)
    run_command = format_run_command(plan)
    _program, *arguments = shlex.split(run_command)
    result = msgspec.convert(run_cli_on_revision_and_parse_json(plan.build, arguments), RunResult)
    return msgspec.structs.replace(result, command=command or run_command)


def run_cli_on_revision_and_parse_json(build: str, arguments: Sequence[str], *, quiet: bool = False) -> Any:
    """Runs a Splitbrain command with `--json` in a subprocess, and returns the decoded output.

    The subprocess uses the built-in store of the git revision that `build` names. Its progress messages go to standard
    error, unless `quiet` is set.

    Raises:
        UsageError: There is no such revision.
        ClusterError: The node of that revision does not work in this simulator, or the command failed.
    """
    stderr = subprocess.PIPE if quiet else None
    with _python_with_revision(build) as (python, environment):
        argv = [*python, "-m", "splitbrain", *arguments, "--json"]
        process = subprocess.run(argv, env=environment, stdout=subprocess.PIPE, stderr=stderr, text=True, check=False)
    try:
        return msgspec.json.decode(process.stdout)
    except msgspec.DecodeError as error:
        reason = _last_output_line(process.stderr) if quiet else f"status {process.returncode}"
        raise ClusterError(f"the simulator with the node of {build} returned no result ({reason})") from error


def run_cli_on_git_revision(build: str, arguments: Sequence[str]) -> int:
    """Runs a Splitbrain command with another git revision of the built-in store, and returns its exit status.

    The command runs in a subprocess that shares this process's terminal.
    """
    require_compatible_revision(build)
    # Start the child in its own process group, so that it does not get Ctrl-C twice: once from the terminal, and again
    # when this process forwards the interrupt.
    with (
        _python_with_revision(build) as (python, environment),
        subprocess.Popen([*python, "-m", "splitbrain", *arguments], env=environment, process_group=0) as child,
    ):
        while True:
            try:
                return child.wait()
            except KeyboardInterrupt:
                child.terminate()  # The child treats SIGTERM like Ctrl-C, and prints its results so far.


@functools.cache
def require_compatible_revision(build: str) -> None:
    """Raises `ClusterError` if the built-in store from this git revision is incompatible with the simulator."""
    with _python_with_revision(build) as (python, environment):
        argv = [*python, "-c", "import splitbrain.harness.runner.run"]
        process = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    if process.returncode:
        raise ClusterError(
            f"the simulator cannot run the node of {build} ({_last_output_line(process.stderr)}): use --cluster local"
        )


def _last_output_line(output: str) -> str:
    lines = output.strip().splitlines()
    return lines[-1] if lines else "it printed nothing"


@contextmanager
def _python_with_revision(build: str) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Yields the argv and environment for a Python process that imports the built-in store of another git revision.

    That process is killed when this process dies.
    """
    source = resolve_build(build, "sim").source
    assert source is not None, "a git revision is always unpacked into a folder"
    with tempfile.TemporaryDirectory(prefix="splitbrain-") as folder:
        # Build a temporary copy of the Splitbrain package from symlinks. Only its `raftnode` folder points to the
        # requested git revision.
        package = Path(folder, "splitbrain")
        package.mkdir()
        for entry in (PROJECT_ROOT / "packaging" / "splitbrain").iterdir():
            if entry.name != "__pycache__":
                (package / entry.name).symlink_to(source / NODE_PACKAGE if entry.name == NODE_PACKAGE else entry)
        die_with_parent = [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid())]
        environment = {**os.environ, "PYTHONPATH": folder, LOADED_REVISION_VARIABLE: build}
        yield [*die_with_parent, sys.executable, "-P"], environment
