"""Runs Docker Compose to parse a Compose file and to build its images.

`docker compose config` "resolves" the file: it expands anchors, variables, `.env`, `env_file`, `extends`, `include` and
profiles. Splitbrain never lets Compose create containers, networks or volumes.
"""

from __future__ import annotations

import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.docker_engine import choose_context_variables
from splitbrain.harness.containers.image_builds import BUILD_VARIABLES
from splitbrain.harness.process.build_command import run_build_command
from splitbrain.harness.util.build_blame import BuildStage, blame_build
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.secrets.masking import mask_secrets

COMPOSE_COMMANDS = (("docker", "compose"), ("docker-compose",))
INSTALL_ADVICE = "install the package docker-compose-plugin from Docker, or docker-compose from conda-forge"
VERSION_1 = re.compile(r"version:? v?(1\.[\d.]+)")
# Compose logs in the format `time="..." level=warning msg="..."`.
LOG_LINE = re.compile(r'time="[^"]*" level=(?P<level>\w+) msg="(?P<message>(?:[^"\\]|\\.)*)"')
OBSOLETE_VERSION_KEY = re.compile(r"`version` is obsolete")
BUILD_ERROR_LINE_COUNT = 8


class ComposeSource(msgspec.Struct, frozen=True):
    """The inputs that Docker Compose needs to load a project, such as its files and environment variables.

    If there are several files, later ones override earlier ones.
    """

    files: tuple[Path, ...]
    profiles: tuple[str, ...] = ()
    variables: Mapping[str, str] = {}
    """Variables for `${NAME}`. They take precedence over the environment and over `.env`."""

    @property
    def label(self) -> str:
        """The Compose project's name in messages to the user."""
        return self.files[0].name


class ResolvedFile(msgspec.Struct, frozen=True):
    """The output of `docker compose config`."""

    document: dict[str, Any]
    warnings: tuple[str, ...]


def find_compose_command() -> tuple[str, ...]:
    """Returns the command that starts Compose 2 or later. Raises `ClusterError` if it is not installed."""
    return _find_compose_command_in(os.environ.get("PATH"))


@functools.cache
def _find_compose_command_in(search_path: str | None) -> tuple[str, ...]:
    old_version = None
    for command in COMPOSE_COMMANDS:
        if shutil.which(command[0], path=search_path) is None:
            continue
        process = _run([*command, "version"])
        if process.returncode != 0:
            continue
        if match := VERSION_1.search(process.stdout):
            old_version = match[1]
        else:
            return command
    if old_version:
        raise ClusterError(f"docker-compose {old_version} is too old, version 2 or later is needed: {INSTALL_ADVICE}")
    raise ClusterError(f"a Compose file needs `docker compose` or `docker-compose`: {INSTALL_ADVICE}")


def resolve_compose_file(source: ComposeSource) -> ResolvedFile:
    """Runs `docker compose config`, which merges the project's files and expands their variables.

    Raises `UsageError` if Compose rejects the files.
    """
    process = _run_config(source, "--format", "json")
    try:
        document = json.loads(process.stdout)
    except ValueError as error:
        raise ClusterError(f"`docker compose config` printed no JSON for {source.label}: {INSTALL_ADVICE}") from error
    warnings = [_decode_log_message(match) for match in LOG_LINE.finditer(process.stderr)]
    relevant_warnings = [warning for warning in warnings if not OBSOLETE_VERSION_KEY.search(warning)]
    # `docker compose config` prints a valid Compose file, so it escapes each dollar sign as `$$`. Undo that here.
    return ResolvedFile(_replace_in_strings(document, "$$", "$"), tuple(dict.fromkeys(relevant_warnings)))


def list_profiles(source: ComposeSource) -> list[str]:
    """Returns all profiles of the project, whether they are enabled or not."""
    return _run_config(source, "--profiles").stdout.split()


def read_compose_env_variable(source: ComposeSource, name: str) -> str | None:
    """Returns the value of an environment variable as Compose sees it, including the variables from `.env`."""
    if (value := {**os.environ, **source.variables}.get(name)) is not None:
        return value
    for line in _run_config(source, "--environment").stdout.splitlines():
        if line.startswith(f"{name}="):
            return line.removeprefix(f"{name}=")
    return None


def build_images(document: Mapping[str, Any], source: ComposeSource) -> None:
    """Builds the Docker images of a Compose project.

    If the build fails, raises `ClusterError` with the last part of the build's output.
    """
    command = [*find_compose_command(), "--project-directory", str(source.files[0].parent), "--file", "-"]
    command += ["--project-name", document["name"], "--ansi", "never", "build"]
    environment = {**os.environ, **source.variables, **choose_context_variables(), **BUILD_VARIABLES}
    with tempfile.TemporaryFile() as file:
        file.write(json.dumps(_replace_in_strings(document, "$", "$$")).encode())
        file.seek(0)
        result = run_build_command(command, Path.cwd(), environment, file)
    if result.problem:
        lines = [line for line in mask_secrets("\n".join(result.last_lines)).splitlines() if line.strip()]
        last_lines = [line for line in lines if not LOG_LINE.match(line)][-BUILD_ERROR_LINE_COUNT:]
        heading = f"the images of {source.label} could not be built: Compose {result.problem}"
        raise blame_build(ClusterError("\n  ".join([heading, *last_lines])), BuildStage.IMAGE)


def _run_config(source: ComposeSource, *options: str) -> subprocess.CompletedProcess[str]:
    command = list(find_compose_command())
    for file in source.files:
        if not file.is_file():
            raise UsageError(f"there is no Compose file {file}")
        command += ["--file", str(file)]
    for profile in source.profiles:
        command += ["--profile", profile]
    process = _run([*command, "config", *options], source.variables)
    if process.returncode != 0:
        reason = " ".join(line.strip() for line in process.stderr.splitlines() if not LOG_LINE.match(line))
        raise UsageError(f"Compose rejects {source.label}: {reason.strip() or process.stderr.strip()}")
    return process


def _run(command: Sequence[str], variables: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, **(variables or {})}
    try:
        process = subprocess.run(command, input="", env=environment, capture_output=True, errors="replace", check=False)
    except OSError as error:
        raise ClusterError(f"{command[0]} cannot be started: {error.strerror}") from error
    process.stderr = mask_secrets(process.stderr)
    return process


def _decode_log_message(match: re.Match[str]) -> str:
    return re.sub(r'\\(["\\])', r"\1", match["message"])


def _replace_in_strings(value: Any, old: str, new: str) -> Any:
    if isinstance(value, str):
        return value.replace(old, new)
    if isinstance(value, list):
        return [_replace_in_strings(item, old, new) for item in value]
    if isinstance(value, Mapping):
        return {key: _replace_in_strings(item, old, new) for key, item in value.items()}
    return value
