"""What nodes run in if they are containers: the image that `--build` names, else what the adapter says."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import cache
from pathlib import Path

from requests.exceptions import RequestException

from splitbrain.harness.adapters.loader import AdapterChoice, Offer
from splitbrain.harness.containers.client import connect
from splitbrain.harness.containers.images import Image, id_of_image, said_by_image
from splitbrain.harness.containers.node_image import ROOT, ensure_image
from splitbrain.harness.containers.store_image import ImageRequest, can_be_shown, store_image
from splitbrain.harness.util.errors import UsageError

IMAGE = "image:"


def image_named(build: str, cluster: str) -> str:
    """The name of the image that a build is, "" if it is none. Raises `UsageError` where nodes are no containers."""
    if not build.startswith(IMAGE):
        return ""
    if cluster != "docker":
        raise UsageError(f"the build {build!r} is a container image; it needs --cluster docker, not {cluster}")
    return build.removeprefix(IMAGE)


def image_of(chosen: AdapterChoice, offer: Offer, named: str, say: Callable[[str], None]) -> Image:
    """What an adapter's nodes run in, made if the engine lacks it. Raises `ClusterError`."""
    folder, here = Path(chosen.file).parent, Path.cwd()
    with contextlib.closing(connect()) as engine:
        if source := chosen.settings.get("source"):  # of our own node, which needs a Python with its libraries
            tag = ensure_image(Path(source), say, engine)
            return store_image(ImageRequest(image=tag), say, engine)
        dockerfile = (folder / offer.dockerfile).resolve() if offer.dockerfile else None
        if dockerfile and offer.repository and dockerfile.is_relative_to(offer.repository):
            dockerfile = Path(chosen.source) / dockerfile.relative_to(offer.repository)  # that of the revision
        wanted = ImageRequest(
            image=named or offer.image,
            dockerfile=str(dockerfile or ""),
            packages=offer.packages,
            folders=tuple(
                map(str, [folder, ROOT, chosen.libraries, chosen.source, *([here] if can_be_shown(here) else [])])
            ),
        )
        return store_image(wanted, say, engine)


def id_inside(named: str) -> str:
    """The id of the image that has this name now. Raises `ClusterError`."""
    with contextlib.closing(connect()) as engine:
        return id_of_image(engine, named)


@cache
def said_inside(image: str, words: tuple[str, ...], seconds: float) -> str:
    """What a program prints in a container of an image; "" if it cannot be asked."""
    program, *others = words
    try:
        with contextlib.closing(connect()) as engine:
            return said_by_image(engine, image, others, seconds, program)
    except RequestException:
        return ""
