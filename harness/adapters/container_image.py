"""What nodes run in if they are containers: the image that `--build` names, else what the adapter says."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import cache
from pathlib import Path

from requests.exceptions import RequestException

from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterChoice
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.containers.images import Image, resolve_image_id, run_in_image
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.containers.store_image import ImageRequest, can_bind_mount, ensure_store_image
from splitbrain.harness.util.errors import UsageError

IMAGE = "image:"


def image_name_in_build(build: str, cluster: str) -> str:
    """The name of the image that a build is, "" if it is none. Raises `UsageError` where nodes are no containers."""
    if not build.startswith(IMAGE):
        return ""
    if cluster != "docker":
        raise UsageError(f"the build {build!r} is a container image; it needs --cluster docker, not {cluster}")
    return build.removeprefix(IMAGE)


def ensure_system_image(
    chosen: AdapterChoice, offer: AdapterCapabilities, named: str, say: Callable[[str], None]
) -> Image:
    """What an adapter's nodes run in, made if the engine lacks it. Raises `ClusterError`."""
    folder, here = Path(chosen.file).parent, Path.cwd()
    with contextlib.closing(connect_to_engine()) as engine:
        if source := chosen.settings.get("source"):  # of our own node, which needs a Python with its libraries
            tag = ensure_node_image(Path(source), say, engine)
            return ensure_store_image(ImageRequest(image=tag), say, engine)
        dockerfile = (folder / offer.dockerfile).resolve() if offer.dockerfile else None
        if dockerfile and offer.repository and dockerfile.is_relative_to(offer.repository):
            dockerfile = Path(chosen.source) / dockerfile.relative_to(offer.repository)  # that of the revision
        wanted = ImageRequest(
            image=named or offer.image,
            dockerfile=str(dockerfile or ""),
            packages=offer.packages,
            folders=tuple(
                map(
                    str,
                    [folder, PROJECT_ROOT, chosen.libraries, chosen.source, *([here] if can_bind_mount(here) else [])],
                )
            ),
        )
        return ensure_store_image(wanted, say, engine)


def system_image_id(named: str) -> str:
    """The id of the image that has this name now. Raises `ClusterError`."""
    with contextlib.closing(connect_to_engine()) as engine:
        return resolve_image_id(engine, named)


@cache
def run_in_system_image(image: str, words: tuple[str, ...], seconds: float) -> str:
    """What a program prints in a container of an image; "" if it cannot be asked."""
    program, *others = words
    try:
        with contextlib.closing(connect_to_engine()) as engine:
            return run_in_image(engine, image, others, seconds, program)
    except RequestException:
        return ""
