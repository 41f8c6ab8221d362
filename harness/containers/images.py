"""Looks up and imports container images, and runs one-off commands in them."""

from __future__ import annotations

import hashlib
import platform
import secrets
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.debian_rootfs import ROOTFS_RECIPE, build_rootfs
from splitbrain.harness.containers.docker_engine import (
    Engine,
    format_engine_error,
    make_docker_labels_for_run,
    remove_container,
)

MACHINES_BY_DOCKER_ARCHITECTURE = {"amd64": "x86_64", "arm64": "aarch64"}
LARGE_IMAGE_MEGABYTES = 100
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
    except sdk.ImageNotFound:
        return False
    return True


def resolve_image_id(engine: Engine, name: str) -> str:
    """Returns the id of the image that currently has this name. Raises `ClusterError` if there is none."""
    try:
        return str(engine.images.get(name).id)
    except sdk.ImageNotFound as error:
        raise ClusterError(f"the Docker engine has no image {name}: pull or build it first") from error
    except sdk.RequestException as error:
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
    except sdk.RequestException as error:
        raise ClusterError(f"the Docker engine did not accept the image {tag}: {format_engine_error(error)}") from error
