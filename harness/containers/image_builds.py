"""Builds images from Dockerfiles, within the time limit of builds.

A user's Dockerfile is built as `docker build` would do it: with BuildKit if the plugin buildx is there. The Docker SDK
has only the legacy builder, which silently builds another image from some of BuildKit's syntax, so that is refused.
"""

from __future__ import annotations

import os
import re
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import Engine, choose_context_variables, format_engine_error
from splitbrain.harness.process.build_command import describe_build_timeout, read_build_limit_seconds, run_build_command
from splitbrain.harness.util.build_blame import BuildStage, blame_build

ANSI_COLOUR_CODE = re.compile(r"\x1b\[[0-9;]*m")
BUILD_PROGRESS_PREFIXES = (" --->", "Step ", "Removing ")
# `RUN --mount=type=cache` often holds a build folder. This build argument keeps it apart from those of other revisions.
CACHE_MOUNT_NAMESPACE = "BUILDKIT_CACHE_MOUNT_NS"
# With containerd's image store, an attestation gives each build a new id, even if nothing has changed.
BUILD_VARIABLES = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
BUILDKIT_SYNTAX = {
    "a here-document": re.compile(r"""^\s*(?:RUN|COPY|ADD)\s[^"'\n]*(?<![<\w])\d?<<-?["']?[A-Za-z_]""", re.I | re.M),
    "an option such as --mount or --chmod": re.compile(
        r"^\s*(?:RUN\s+--|(?:COPY|ADD)(?:\s+--\S+)*\s+--(?:chmod|link)\b)", re.IGNORECASE | re.MULTILINE
    ),
    "a variable of the platform": re.compile(
        r"^\s*(?i:ARG\s+|FROM\s.*\$\{?)(?:TARGET|BUILD)(?:PLATFORM|OS|ARCH|VARIANT)\b(?!\s*[=:])", re.M
    ),
}
INSTALL_BUILDX = "needs BuildKit: install the command `docker` with its plugin buildx"


def build_dockerfile(engine: Engine, tag: str, dockerfile: Path) -> None:
    """Its folder is the context. Raises `ClusterError`."""
    environment = {**os.environ, **choose_context_variables(), **BUILD_VARIABLES, "DOCKER_BUILDKIT": "1"}
    if _has_buildkit(engine, environment):
        _build_with_buildkit(tag, dockerfile, environment)
        return
    text = dockerfile.read_text(errors="replace").replace("\\\n", " ")
    for name, pattern in BUILDKIT_SYNTAX.items():
        if pattern.search(text):
            raise ClusterError(f"{dockerfile} has {name}, and so {INSTALL_BUILDX}")
    build_image(engine, tag, path=str(dockerfile.parent), dockerfile=dockerfile.name)


def _has_buildkit(engine: Engine, environment: dict[str, str]) -> bool:
    if any("Podman" in component["Name"] for component in engine.version().get("Components", ())):
        return False
    with suppress(OSError):
        command = ["docker", "buildx", "version"]
        return not subprocess.run(command, env=environment, capture_output=True, check=False).returncode
    return False


def _build_with_buildkit(tag: str, dockerfile: Path, environment: dict[str, str]) -> None:
    command = ["docker", "build", "--build-arg", f"{CACHE_MOUNT_NAMESPACE}={tag}"]
    command += ["--tag", tag, "--file", str(dockerfile), str(dockerfile.parent)]
    result = run_build_command(command, Path.cwd(), environment)
    if result.problem:
        output = " / ".join([line.strip() for line in result.last_lines if line.strip("- ")][-3:])
        message = f"the image {tag} could not be built: `docker build` {result.problem}; before that: {output}"
        raise blame_build(ClusterError(message), BuildStage.IMAGE)


def build_image(engine: Engine, tag: str, **build_options: Any) -> None:
    """Uses the legacy builder. The keyword arguments are passed on to the Docker SDK.

    If the build fails, raises `ClusterError` with the last part of the build's output.
    """
    output_lines: list[str] = []
    error_lines: list[str] = []
    limit_seconds = read_build_limit_seconds()
    deadline = time.monotonic() + limit_seconds
    options = {**build_options, "rm": True, "forcerm": True, "decode": True, "timeout": limit_seconds}
    try:
        with closing(engine.api.build(tag=tag, **options)) as events:  # The engine ends a build that nobody reads.
            for event in events:
                output_lines += ANSI_COLOUR_CODE.sub("", str(event.get("stream", ""))).splitlines()
                error_lines += str(event.get("errorDetail", {}).get("message") or event.get("error", "")).splitlines()
                if time.monotonic() > deadline:
                    break
    except (sdk.RequestException, sdk.HTTPError) as error:
        if time.monotonic() <= deadline:
            reason = format_engine_error(error)
            raise ClusterError(f"the Docker engine did not build the image {tag}: {reason}") from error
    if time.monotonic() > deadline:
        error_lines.append(f"the build {describe_build_timeout(limit_seconds)}")
    if not error_lines:
        return
    message = f"the image {tag} could not be built: {error_lines[-1]}"
    step_output = [
        line.strip() for line in output_lines if line.strip() and not line.startswith(BUILD_PROGRESS_PREFIXES)
    ]
    if step_output:
        message += f"; before that: {' / '.join(step_output[-2:])}"
    raise blame_build(ClusterError(message), BuildStage.IMAGE)
