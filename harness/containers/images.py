"""Looks up, builds and imports container images, and runs one-off commands in them."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import secrets
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
from docker.errors import ImageNotFound
from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.debian_rootfs import ROOTFS_RECIPE, build_rootfs
from splitbrain.harness.containers.docker_engine import (
    Engine,
    choose_context_variables,
    format_engine_error,
    make_docker_labels_for_run,
    remove_container,
)
from splitbrain.harness.util.errors import IMAGE_NOT_BUILT

ANSI_COLOUR_CODE = re.compile(r"\x1b\[[0-9;]*m")
BUILD_PROGRESS_PREFIXES = (" --->", "Step ", "Removing ")
MACHINES_BY_DOCKER_ARCHITECTURE = {"amd64": "x86_64", "arm64": "aarch64"}
LARGE_IMAGE_MEGABYTES = 100
# `RUN --mount=type=cache` often holds a build folder. This build argument keeps it apart from those of other revisions.
CACHE_MOUNT_NAMESPACE = "BUILDKIT_CACHE_MOUNT_NS"
LABEL_PACKAGES = "splitbrain.packages"
CONTAINER_PATH_VARIABLE = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

ProgressReporter = Callable[[str], None]


class Image(msgspec.Struct, frozen=True):
    """Describes the image from which the containers of nodes are created."""

    id: str  # Containers use the id, because a tag could move to another image during a run.
    # `name` identifies the image in messages to the user.
    name: str
    folders: tuple[str, ...] = ()  # Containers mount these folders of the host read-only, under the same paths.


def has_image(engine: Engine, tag: str) -> bool:
    try:
        engine.images.get(tag)
    except ImageNotFound:
        return False
    return True


def resolve_image_id(engine: Engine, name: str) -> str:
    """Returns the id of the image that currently has this name. Raises `ClusterError` if there is none."""
    try:
        return str(engine.images.get(name).id)
    except ImageNotFound as error:
        raise ClusterError(f"the Docker engine has no image {name}: pull or build it first") from error
    except RequestException as error:
        raise ClusterError(f"the Docker engine cannot inspect image {name}: {format_engine_error(error)}") from error


def run_in_image(
    engine: Engine, image: str, arguments: Sequence[str], timeout_seconds: float, entrypoint: str | None = None
) -> str:
    """Runs a temporary container without a network, and returns its standard output.

    Errors from the Docker SDK are not caught.
    """
    overrides = {"entrypoint": [entrypoint]} if entrypoint else {}
    container = engine.containers.create(
        image,
        list(arguments),
        labels=make_docker_labels_for_run(f"ask-{secrets.token_hex(4)}"),
        network_mode="none",
        cap_drop=["ALL"],
        **overrides,
    )
    try:
        container.start()
        container.wait(timeout=timeout_seconds)
        return str(container.logs(stdout=True, stderr=False).decode(errors="replace"))
    finally:
        remove_container(engine, container.id)


def get_docker_cpu_architecture(engine: Engine) -> str:
    """Returns the CPU architecture of the machine that runs Docker, in Docker's notation, such as "amd64"."""
    return str(engine.version()["Arch"])


def compute_image_tag_for_debian_packages(repository: str, packages: Sequence[str]) -> str:
    """Returns the tag under which `ensure_image_from_debian_packages` stores the image of these packages."""
    digest = hashlib.sha256(f"{ROOTFS_RECIPE} {sorted(packages)}".encode()).hexdigest()
    return f"{repository}:{digest[:12]}"


def ensure_image_from_debian_packages(
    engine: Engine, repository: str, packages: Sequence[str], report_progress: ProgressReporter
) -> str:
    """Returns the tag of an image with these Debian packages, and builds the image if it does not exist yet.

    Raises `ClusterError` if the image cannot be built.
    """
    tag = compute_image_tag_for_debian_packages(repository, packages)
    if has_image(engine, tag):
        return tag
    host_machine = platform.machine()
    engine_machine = MACHINES_BY_DOCKER_ARCHITECTURE.get(get_docker_cpu_architecture(engine), "unknown")
    if host_machine != engine_machine:
        raise ClusterError(
            f"the packages of this machine ({host_machine}) do not run on the Docker engine's ({engine_machine})"
        )
    report_progress(f"building a container image of the Debian packages {', '.join(packages)}")
    with tempfile.TemporaryDirectory(prefix="splitbrain-packages-") as work_folder:
        rootfs = build_rootfs(packages, Path(work_folder), report_progress)
        megabytes = rootfs.tar.stat().st_size // 1_000_000
        if megabytes > LARGE_IMAGE_MEGABYTES:
            report_progress(
                f"with their dependencies these are {len(rootfs.packages)} packages, {megabytes} MB:"
                " this takes a moment"
            )
        dockerfile_lines = [
            f'LABEL {LABEL_PACKAGES}="{" ".join(rootfs.packages)}"',
            f"ENV PATH={CONTAINER_PATH_VARIABLE}",
            'CMD ["sh"]',
        ]
        import_rootfs_as_image(engine, rootfs.tar, tag, dockerfile_lines)
    return tag


def import_rootfs_as_image(engine: Engine, tar_path: Path, tag: str, dockerfile_lines: Sequence[str]) -> None:
    """Creates an image from a tar archive, as `docker import --change` does.

    Raises `ClusterError` if the engine rejects the archive.
    """
    repository, _, version = tag.partition(":")
    try:
        with tar_path.open("rb") as file:
            engine.api.import_image_from_data(file, repository=repository, tag=version, changes=list(dockerfile_lines))
    except RequestException as error:
        raise ClusterError(f"the Docker engine did not accept the image {tag}: {format_engine_error(error)}") from error


def build_image(engine: Engine, tag: str, **build_options: Any) -> None:
    """Builds a Docker image. The keyword arguments are passed on to the Docker SDK.

    If the build fails, raises `ClusterError` with the last part of the build's output.
    """
    output_lines: list[str] = []
    error_lines: list[str] = []
    try:
        for event in engine.api.build(**build_options, tag=tag, rm=True, forcerm=True, decode=True):
            output_lines += ANSI_COLOUR_CODE.sub("", str(event.get("stream", ""))).splitlines()
            error_lines += str(event.get("errorDetail", {}).get("message") or event.get("error", "")).splitlines()
    except RequestException as error:
        raise ClusterError(f"the Docker engine did not build the image {tag}: {format_engine_error(error)}") from error
    if not error_lines:
        return
    message = f"the image {tag} {IMAGE_NOT_BUILT}: {error_lines[-1]}"
    step_output = [
        line.strip() for line in output_lines if line.strip() and not line.startswith(BUILD_PROGRESS_PREFIXES)
    ]
    if step_output:
        message += f"; before that: {' / '.join(step_output[-2:])}"
    raise ClusterError(message)


def build_image_with_buildkit(tag: str, dockerfile: Path) -> None:
    """The SDK has only the legacy builder. Raises `ClusterError`."""
    environment = {**os.environ, **choose_context_variables(), "DOCKER_BUILDKIT": "1"}
    command = ["docker", "build", "--build-arg", f"{CACHE_MOUNT_NAMESPACE}={tag}"]
    command += ["--tag", tag, "--file", str(dockerfile), str(dockerfile.parent)]
    problem = f"{dockerfile} needs BuildKit, through the command `docker` with its plugin buildx"
    try:
        subprocess.run(command, env=environment, capture_output=True, errors="replace", check=True)
    except OSError as error:
        raise ClusterError(f"{problem}: install them") from error
    except subprocess.CalledProcessError as error:
        output = " ".join(line.strip() for line in error.stderr.strip().splitlines()[-3:])
        if "did not complete successfully" in error.stderr:  # as BuildKit says of a step
            raise ClusterError(f"the image {tag} {IMAGE_NOT_BUILT}: {output}") from error
        raise ClusterError(f"{problem}, which failed: {output}") from error
