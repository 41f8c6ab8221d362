"""Runs a build command within a time limit, and ends the processes that it has started.

This module also runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, NamedTuple

from splitbrain.harness.util.errors import UsageError

LIMIT_VARIABLE = "SPLITBRAIN_BUILD_MINUTES"
DEFAULT_LIMIT_MINUTES = 120.0
MAX_OUTPUT_BYTES = 2**20
POLL_SECONDS = 0.02
GRACE_SECONDS = 5  # after SIGTERM, at which `make` deletes a half-written target
# Leads the build's process group, and ends it if Splitbrain is killed, which closes the pipe.
KEEPER = ("sh", "-c", f"trap '' TERM; read _; kill -TERM 0; sleep {GRACE_SECONDS}; kill -KILL 0")


class BuildResult(NamedTuple):
    problem: str | None  # such as "ended with 2"
    last_lines: list[str]
    has_timed_out: bool = False


@contextlib.contextmanager
def limit_builds(seconds: float) -> Iterator[None]:
    """Sets the limit for this process and its children, unless `seconds` is 0 or the user has set one."""
    applies = bool(seconds) and not os.environ.get(LIMIT_VARIABLE)
    if applies:
        os.environ[LIMIT_VARIABLE] = str(seconds / 60)
    try:
        yield
    finally:
        if applies:
            del os.environ[LIMIT_VARIABLE]


def read_build_limit_seconds() -> float:
    text = os.environ.get(LIMIT_VARIABLE) or str(DEFAULT_LIMIT_MINUTES)
    with contextlib.suppress(ValueError):
        if float(text) > 0:
            return float(text) * 60
    raise UsageError(f"{LIMIT_VARIABLE} is {text!r}; it must be a number of minutes, such as 30")


def describe_build_timeout(limit_seconds: float) -> str:
    return f"was stopped after {limit_seconds:g} s (if it needs longer, set {LIMIT_VARIABLE})"


def run_build_command(
    command: Sequence[str], folder: Path, environment: Mapping[str, str], stdin: IO[bytes] | None = None
) -> BuildResult:
    """A build is over when its command ends. A server that has detached itself, as Gradle's does, lives on.

    Raises `OSError` if the command cannot be started.
    """
    limit_seconds = read_build_limit_seconds()
    read_fd, write_fd = os.pipe()
    try:
        with _start_in_group(command, folder, environment, stdin, write_fd) as build:
            output = _collect_output(build, read_fd, time.monotonic() + limit_seconds)
            status = build.returncode
    finally:
        os.close(read_fd)
        os.close(write_fd)
    lines = output.decode(errors="replace").rstrip().splitlines()
    if status is None:
        return BuildResult(describe_build_timeout(limit_seconds), lines, has_timed_out=True)
    return BuildResult(f"ended with {status}" if status else None, lines)


@contextlib.contextmanager
def _start_in_group(
    command: Sequence[str], folder: Path, environment: Mapping[str, str], stdin: IO[bytes] | None, output_fd: int
) -> Iterator[subprocess.Popen[bytes]]:
    null = subprocess.DEVNULL
    with subprocess.Popen(KEEPER, stdin=subprocess.PIPE, stdout=null, stderr=null, process_group=0) as keeper:
        build = None
        try:
            build = subprocess.Popen(
                command,
                cwd=folder,
                env=environment,
                stdin=stdin or null,
                stdout=output_fd,
                stderr=output_fd,
                process_group=keeper.pid,
            )
            yield build
        finally:
            if build is not None and build.poll() is None:
                os.killpg(keeper.pid, signal.SIGTERM)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    build.wait(GRACE_SECONDS)
            os.killpg(keeper.pid, signal.SIGKILL)
            if build is not None:
                build.kill()  # It may have left the group, as `timeout` does.
                build.wait()


def _collect_output(build: subprocess.Popen[bytes], fd: int, deadline: float) -> bytearray:
    """Returns the end of the output. The pipe itself may never end, since a child can keep it open."""
    output, poller = bytearray(), select.poll()
    poller.register(fd, select.POLLIN)
    while True:
        is_over = build.poll() is not None or time.monotonic() > deadline
        if poller.poll(0 if is_over else POLL_SECONDS * 1000):
            output += os.read(fd, MAX_OUTPUT_BYTES)
            del output[:-MAX_OUTPUT_BYTES]
        if is_over:
            return output
