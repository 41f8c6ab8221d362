"""Finds or builds the container image that a store's adapter asks for.

The adapter may name an existing image, a Dockerfile, or Debian packages. If it names none of these, the containers get
an empty image. The host's system folders and the adapter's folder are then mounted read-only under the same paths. So
an adapter that starts a locally installed program, or its own Python file, works in containers just as it does on the
host.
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
from splitbrain.harness.containers.image_builds import build_dockerfile
from splitbrain.harness.containers.image_cache import record_image_use
from splitbrain.harness.containers.images import (
    Image,
    ProgressReporter,
    ensure_image_from_debian_packages,
    has_image,
    import_rootfs_as_image,
    resolve_image_id,
)

PACKAGES_REPOSITORY = "splitbrain-packages"
DOCKERFILE_REPOSITORY = "splitbrain-built"
EMPTY_IMAGE_TAG = "splitbrain-empty:1"
# Python is always added to an image that is built from Debian packages, because an adapter may start its nodes with a
# Python script.
PYTHON_PACKAGE = "python3"

UNMOUNTED_TOP_FOLDERS = frozenset(
    {"boot", "dev", "lost+found", "media", "mnt", "proc", "run", "snap", "sys", "tmp", "var"}
)
"""The host's top-level folders that are not mounted into containers, which have their own or do not need them."""


def can_bind_mount(folder: Path) -> bool:
    """Returns whether containers can mount a folder of the host under the same absolute path."""
    return len(folder.parts) > 2 or (len(folder.parts) == 2 and folder.name not in UNMOUNTED_TOP_FOLDERS)


class ImageRequest(msgspec.Struct, frozen=True):
    """Says which container image a store needs: an existing image, a Dockerfile, or Debian packages to build one from.

    If several of these are set, the first one in that order is used.
    """

    image: str = ""
    dockerfile: str = ""
    packages: Sequence[str] = ()
    folders: Sequence[str] = ()  # The nodes need these folders of the host, in addition to the system folders.


def ensure_store_image(request: ImageRequest, report_progress: ProgressReporter, engine: Engine) -> Image:
    """Returns the image for a store's nodes, and builds it if the engine does not have it.

    Raises `ClusterError` if the image is missing and cannot be built.
    """
    if request.image:
        return Image(resolve_image_id(engine, request.image), request.image)
    if request.dockerfile:
        return _build_dockerfile_image(Path(request.dockerfile), report_progress, engine)
    if request.packages:
        return _ensure_store_package_image(request.packages, report_progress, engine)
    return _ensure_host_files_image(request.folders, engine)


def _build_dockerfile_image(dockerfile: Path, report_progress: ProgressReporter, engine: Engine) -> Image:
    """Builds a Dockerfile with its folder as the build context. The engine's cache skips unchanged steps."""
    if not dockerfile.is_file():
        raise ClusterError(f"there is no {dockerfile}, which the adapter names as its `dockerfile`")
    report_progress(f"building the image of {dockerfile}")
    tag = f"{DOCKERFILE_REPOSITORY}:{hashlib.sha256(str(dockerfile).encode()).hexdigest()[:12]}"
    build_dockerfile(engine, tag, dockerfile)
    record_image_use(engine, tag)
    return Image(resolve_image_id(engine, tag), f"of {dockerfile}")


def _ensure_store_package_image(packages: Sequence[str], report_progress: ProgressReporter, engine: Engine) -> Image:
    package_list = ", ".join(packages)
    try:
        tag = ensure_image_from_debian_packages(
            engine, PACKAGES_REPOSITORY, [*packages, PYTHON_PACKAGE], report_progress
        )
    except ClusterError as error:
        raise ClusterError(
            f"no image could be built from the Debian packages {package_list}: {error};"
            " instead, you can use an image that has the store's programs: --build image:NAME"
        ) from error
    return Image(resolve_image_id(engine, tag), f"of the packages {package_list}")


def _ensure_host_files_image(adapter_folders: Iterable[str], engine: Engine) -> Image:
    """Returns an empty image, together with the host folders to mount into it.

    With these mounts, a container can run the programs that are installed on the host.
    """
    needed_folders = {Path(folder).resolve() for folder in [*adapter_folders, sys.prefix, sys.base_prefix] if folder}
    for folder in needed_folders:
        if not can_bind_mount(folder):
            raise ClusterError(
                f"each container has its own {folder}: move the adapter from there into a folder of its own"
            )
    if not has_image(engine, EMPTY_IMAGE_TAG):
        with tempfile.TemporaryDirectory(prefix="splitbrain-empty-") as work_folder:
            empty_tar = Path(work_folder) / "files.tar"
            tarfile.open(empty_tar, "w").close()
            import_rootfs_as_image(engine, empty_tar, EMPTY_IMAGE_TAG, [])
    mounts = [
        f"/{path.name}" for path in Path("/").iterdir() if path.is_dir() and path.name not in UNMOUNTED_TOP_FOLDERS
    ]
    mounts += [str(folder) for folder in needed_folders if folder.parts[1] in UNMOUNTED_TOP_FOLDERS]
    return Image(resolve_image_id(engine, EMPTY_IMAGE_TAG), "of this machine's own files", tuple(sorted(mounts)))
