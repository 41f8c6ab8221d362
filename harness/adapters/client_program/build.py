"""Builds an adapter's client program.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil

from splitbrain.harness.adapters.client_program.client_program_config import ClientProgram
from splitbrain.harness.adapters.preparation.build_environment import make_environment, make_revision_environment
from splitbrain.harness.process.build_command import run_build_command
from splitbrain.harness.util.build_blame import BuildStage, blame_build

MAX_BUILD_OUTPUT_LINES = 30


class ClientProgramError(Exception):
    """The client program is missing, or cannot be built."""


def build_client_program(program: ClientProgram, *, is_of_revision: bool) -> None:
    """Runs `make`, and verifies that the program exists.

    Raises `ClientProgramError` if the build fails or the program is missing.
    """
    if not program.folder.is_dir():
        raise ClientProgramError(f"`folder` of the client program is {program.folder}, and there is no such folder")
    if program.make:
        environment = make_revision_environment(program.folder) if is_of_revision else make_environment(program.folder)
        _run_make(program, environment)
    executable = program.command[0]
    if "/" in executable:
        if not shutil.which(program.folder / executable):
            advice = "check what `make` writes" if program.make else "build it, or name the build command in `make`"
            raise ClientProgramError(
                f"the client program {program.folder / executable} is missing or not executable: {advice}"
            )
    elif not shutil.which(executable):
        raise ClientProgramError(
            f"the client program {executable} is not in PATH: install it, or write ./{executable} for a file in"
            f" {program.folder}"
        )


def _run_make(program: ClientProgram, environment: dict[str, str]) -> None:
    folder_fd = os.open(program.folder, os.O_RDONLY)
    try:
        # The lock keeps parallel test runs from building the program at the same time.
        fcntl.flock(folder_fd, fcntl.LOCK_EX)
        build = run_build_command(program.make, program.folder, environment)
    except OSError as error:
        message = f"the client program cannot be built: {program.make[0]}: {error.strerror}"
        raise blame_build(ClientProgramError(f"{message}. Install it, or correct `make`"), BuildStage.MAKE) from error
    finally:
        os.close(folder_fd)
    if build.problem:
        problem = build.problem if build.has_timed_out else "failed"
        headline = f"the client program cannot be built: `{shlex.join(program.make)}` {problem} in {program.folder}"
        raise blame_build(
            ClientProgramError("\n".join([headline, *build.last_lines[-MAX_BUILD_OUTPUT_LINES:]])), BuildStage.MAKE
        )
