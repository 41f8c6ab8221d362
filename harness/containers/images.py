"""What images of any kind need of the engine: to be found, built, made of packages, and asked what their programs say."""

from __future__ import annotations

import hashlib
import platform
import re
import secrets
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
from docker.errors import ImageNotFound
from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.debian_rootfs import RECIPE, build_rootfs
from splitbrain.harness.containers.docker_engine import Engine, format_engine_error, labels_for_run, remove_container

COLOUR = re.compile(r"\x1b\[[0-9;]*m")
PLATFORMS = {"amd64": "x86_64", "arm64": "aarch64"}
MUCH = 100  # MB
LABEL_PACKAGES = "splitbrain.packages"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

Say = Callable[[str], None]


class Image(msgspec.Struct, frozen=True):
    """What the containers of nodes are made from."""

    id: str  # not its tag: what was looked at is what will run, wherever the tag moves meanwhile
    name: str  # as people know it
    folders: tuple[str, ...] = ()  # of this machine, which containers have under the same path, for reading


def has_image(engine: Engine, tag: str) -> bool:
    """Whether the engine has an image of this name."""
    try:
        engine.images.get(tag)
    except ImageNotFound:
        return False
    return True


def resolve_image_id(engine: Engine, name: str) -> str:
    """The id of the image that has this name now. Raises `ClusterError` if there is none."""
    try:
        return str(engine.images.get(name).id)
    except ImageNotFound as error:
        raise ClusterError(f"the Docker engine has no image {name}: pull or build it first") from error
    except RequestException as error:
        raise ClusterError(
            f"the Docker engine does not say what image {name} is: {format_engine_error(error)}"
        ) from error


def run_in_image(engine: Engine, image: str, words: Sequence[str], seconds: float, program: str = "") -> str:
    """What an image's program prints when it is started alone, with these words behind it.

    `program` is another one than its own. Raises what the engine raises.
    """
    container = engine.containers.create(
        image,
        list(words),
        labels=labels_for_run(f"ask-{secrets.token_hex(4)}"),
        network_mode="none",
        cap_drop=["ALL"],
        **({"entrypoint": [program]} if program else {}),
    )
    try:
        container.start()
        container.wait(timeout=seconds)
        return str(container.logs(stdout=True, stderr=False).decode(errors="replace"))
    finally:
        remove_container(engine, container.id)


def architecture(engine: Engine) -> str:
    """Of the engine's machine, in its own words."""
    return str(engine.version()["Arch"])


def package_image_tag(repository: str, packages: Sequence[str]) -> str:
    """The tag of the image that `image_of_packages` makes."""
    return f"{repository}:{hashlib.sha256(f'{RECIPE} {sorted(packages)}'.encode()).hexdigest()[:12]}"


def ensure_package_image(engine: Engine, repository: str, packages: Sequence[str], say: Say) -> str:
    """The tag of an image with these Debian packages and what they need, made if the engine lacks it. Raises `ClusterError`."""
    tag = package_image_tag(repository, packages)
    if has_image(engine, tag):
        return tag
    here, there = platform.machine(), PLATFORMS.get(architecture(engine), "unknown")
    if here != there:
        raise ClusterError(f"the packages of this machine ({here}) do not run on the Docker engine's ({there})")
    say(f"building a container image of the Debian packages {', '.join(packages)}")
    with tempfile.TemporaryDirectory(prefix="splitbrain-packages-") as name:
        files = build_rootfs(packages, Path(name), say)
        if (size := files.tar.stat().st_size // 1_000_000) > MUCH:
            say(f"with their dependencies these are {len(files.packages)} packages, {size} MB: this takes a moment")
        changes = [f'LABEL {LABEL_PACKAGES}="{" ".join(files.packages)}"', f"ENV PATH={PATH}", 'CMD ["sh"]']
        import_files(engine, files.tar, tag, changes)
    return tag


def import_files(engine: Engine, tar: Path, tag: str, changes: Sequence[str]) -> None:
    """Makes an image of a file system; `changes` are lines of a Dockerfile. Raises `ClusterError`."""
    repository, _, version = tag.partition(":")
    try:
        with tar.open("rb") as files:
            engine.api.import_image_from_data(files, repository=repository, tag=version, changes=list(changes))
    except RequestException as error:
        raise ClusterError(f"the Docker engine did not accept the image {tag}: {format_engine_error(error)}") from error


def build_image(engine: Engine, tag: str, **recipe: Any) -> None:
    """Builds an image; `recipe` is as for the SDK. Raises `ClusterError` with the last words of what failed."""
    said: list[str] = []
    errors: list[str] = []
    try:
        for line in engine.api.build(**recipe, tag=tag, rm=True, forcerm=True, decode=True):
            said += COLOUR.sub("", str(line.get("stream", ""))).splitlines()
            errors += str(line.get("error", "")).splitlines()
    except RequestException as error:
        raise ClusterError(f"the image {tag} could not be built: {format_engine_error(error)}") from error
    if errors:
        words = [line.strip() for line in said if line.strip() and not line.startswith((" --->", "Step ", "Removing "))]
        before = f"; before that: {' / '.join(words[-2:])}" if words else ""
        raise ClusterError(f"the image {tag} could not be built: {errors[-1]}{before}")
