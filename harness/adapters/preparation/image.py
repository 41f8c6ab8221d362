"""Chooses the container image of a store's nodes: the image that `--build` names, or else the adapter's image."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import cache
from pathlib import Path

from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterChoice
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.containers.images import Image, resolve_image_id, run_in_image
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.containers.store_image import ImageRequest, can_bind_mount, ensure_store_image
from splitbrain.harness.util.errors import UsageError

IMAGE_BUILD_PREFIX = "image:"


def parse_image_build_option(build: str, cluster: str) -> str | None:
    """Returns NAME for `--build image:NAME`, or None for other builds.

    Raises `UsageError` if the user names an image, but the nodes do not run in containers.
    """
    if not build.startswith(IMAGE_BUILD_PREFIX):
        return None
    if cluster != "docker":
        raise UsageError(f"the build {build!r} is a container image; it needs --cluster docker, not {cluster}")
    return build.removeprefix(IMAGE_BUILD_PREFIX)


def ensure_adapter_image(
    selected_adapter: AdapterChoice,
    capabilities: AdapterCapabilities,
    image_name: str | None,
    print_message: Callable[[str], None],
) -> Image:
    """Returns the image of an adapter's nodes, and builds it if the Docker engine lacks it.

    Raises `ClusterError` if Docker is unreachable or the build fails.
    """
    adapter_folder = Path(selected_adapter.file).parent
    with contextlib.closing(connect_to_engine()) as engine:
        # For the built-in store, the setting `source` is the folder with the store's code. Use an image that contains
        # this code, Python and the required libraries.
        if source := selected_adapter.settings.get("source"):
            tag = ensure_node_image(Path(source), print_message, engine)
            return ensure_store_image(ImageRequest(image=tag), print_message, engine)
        dockerfile = (adapter_folder / capabilities.dockerfile).resolve() if capabilities.dockerfile else None
        if dockerfile and capabilities.repository and dockerfile.is_relative_to(capabilities.repository):
            # The adapter's Dockerfile is part of the store's git repository. So use the version of that file from the
            # revision under test, and not the one in the user's working tree.
            dockerfile = Path(selected_adapter.source) / dockerfile.relative_to(capabilities.repository)
        mounted_folders = [str(adapter_folder), str(PROJECT_ROOT), selected_adapter.libraries, selected_adapter.source]
        if can_bind_mount(Path.cwd()):
            mounted_folders.append(str(Path.cwd()))
        request = ImageRequest(
            image=image_name or capabilities.image,
            dockerfile=str(dockerfile or ""),
            packages=capabilities.packages,
            folders=tuple(mounted_folders),
        )
        return ensure_store_image(request, print_message, engine)


def look_up_image_id(image_name: str) -> str:
    """Returns the id of the image that currently has this name.

    Raises `ClusterError` if Docker is unreachable or has no such image.
    """
    with contextlib.closing(connect_to_engine()) as engine:
        return resolve_image_id(engine, image_name)


@cache
def run_in_store_image(image: str, argv: tuple[str, ...], timeout_seconds: float) -> str:
    """Runs a command in a new container and returns its output, or "" if the request to the Docker engine fails."""
    program, *arguments = argv
    try:
        with contextlib.closing(connect_to_engine()) as engine:
            return run_in_image(engine, image, arguments, timeout_seconds, program)
    except sdk.RequestException:
        return ""
