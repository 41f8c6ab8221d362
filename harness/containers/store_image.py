"""What the nodes of a store run in: an image that its adapter names or has built, one of Debian packages, or this machine's files.

The last needs no image at all: containers have the system's folders and those of the adapter under the same paths, for reading. So an
adapter that starts a program of its own, or its own Python file, runs in containers as it does here.
"""

from __future__ import annotations

import hashlib
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.docker_engine import Engine
from splitbrain.harness.containers.images import (
    Image,
    Say,
    build_image,
    ensure_package_image,
    has_image,
    import_files,
    resolve_image_id,
)

PACKAGES_REPOSITORY = "splitbrain-packages"
BUILT_REPOSITORY = "splitbrain-built"
EMPTY = "splitbrain-empty:1"
SYNCS_BY = "python3"  # faults of disks start a node's program through it
CONTAINERS_OWN = frozenset({"boot", "dev", "lost+found", "media", "mnt", "proc", "run", "snap", "sys", "tmp", "var"})
"""Top folders of which a container has its own, or which mean nothing to it."""


def can_bind_mount(folder: Path) -> bool:
    """Whether containers can have a folder of this machine under its path."""
    return len(folder.parts) > 2 or (len(folder.parts) == 2 and folder.name not in CONTAINERS_OWN)


class ImageRequest(msgspec.Struct, frozen=True):
    """What an adapter says of its image; the first that is not empty counts."""

    image: str = ""  # its name
    dockerfile: str = ""  # its path
    packages: Sequence[str] = ()  # of Debian
    folders: Sequence[str] = ()  # that its nodes need where there is none of these, beside the system's


def ensure_store_image(wanted: ImageRequest, say: Say, engine: Engine) -> Image:
    """What the nodes run in, made if the engine lacks it. Raises `ClusterError`."""
    if wanted.image:
        return Image(resolve_image_id(engine, wanted.image), wanted.image)
    if wanted.dockerfile:
        return _built(Path(wanted.dockerfile), say, engine)
    if wanted.packages:
        try:
            tag = ensure_package_image(engine, PACKAGES_REPOSITORY, [*wanted.packages, SYNCS_BY], say)
        except ClusterError as error:
            raise ClusterError(
                f"no image could be made of the Debian packages {', '.join(wanted.packages)}: {error}; an image that has the"
                " store's programs does as well: --build image:NAME"
            ) from error
        return Image(resolve_image_id(engine, tag), f"of the packages {', '.join(wanted.packages)}")
    return _of_this_machine(wanted.folders, engine)


def _built(dockerfile: Path, say: Say, engine: Engine) -> Image:
    """The image of a Dockerfile, whose folder is what it may copy from. The engine knows which steps it has done already."""
    if not dockerfile.is_file():
        raise ClusterError(f"there is no {dockerfile}, which the adapter names as its `dockerfile`")
    say(f"building the image of {dockerfile}")
    tag = f"{BUILT_REPOSITORY}:{hashlib.sha256(str(dockerfile).encode()).hexdigest()[:12]}"
    build_image(engine, tag, path=str(dockerfile.parent), dockerfile=dockerfile.name)
    return Image(resolve_image_id(engine, tag), f"of {dockerfile}")


def _of_this_machine(needed: Iterable[str], engine: Engine) -> Image:
    """An empty image, and what this machine has."""
    folders = {Path(folder).resolve() for folder in [*needed, sys.prefix, sys.base_prefix] if folder}
    if hidden := next((folder for folder in folders if not can_bind_mount(folder)), None):
        raise ClusterError(f"each container has its own {hidden}: move the adapter from there into a folder of its own")
    if not has_image(engine, EMPTY):
        with tempfile.TemporaryDirectory(prefix="splitbrain-empty-") as name:
            tar = Path(name) / "files.tar"
            tarfile.open(tar, "w").close()
            import_files(engine, tar, EMPTY, [])
    system = [f"/{path.name}" for path in Path("/").iterdir() if path.is_dir() and path.name not in CONTAINERS_OWN]
    apart = [str(folder) for folder in folders if folder.parts[1] in CONTAINERS_OWN]
    return Image(resolve_image_id(engine, EMPTY), "of this machine's own files", tuple(sorted([*system, *apart])))
