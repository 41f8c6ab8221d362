"""Builds or finds the images of a Compose project, and reads their default settings, such as the entrypoint.

Built images get new tags, so the user's existing tags are never overwritten. Missing images are not pulled, although a
build may pull its base image.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.docker_compose_cli import ComposeSource, build_images
from splitbrain.harness.compose.project_model import Project
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import Engine, format_engine_error
from splitbrain.harness.containers.image_builds import CACHE_MOUNT_NAMESPACE
from splitbrain.harness.containers.image_cache import record_image_use
from splitbrain.harness.containers.images import Image, ProgressReporter
from splitbrain.harness.containers.store_image import DOCKERFILE_REPOSITORY

BUILD_PROJECT_NAME = "splitbrain-build"
BUILD_KEYS_THAT_WRITE_ELSEWHERE = ("tags", "cache_to")
ARCHITECTURE_ALIASES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386"}


class ImageHealthCheck(msgspec.Struct, frozen=True, rename="pascal"):
    """The HEALTHCHECK of an image. Its durations are in nanoseconds."""

    test: tuple[str, ...] = ()
    timeout: int = 0
    interval: int = 0
    start_period: int = 0
    retries: int = 0


class ImageDefaults(msgspec.Struct, frozen=True, rename="pascal"):
    """The settings that an image gives to its containers, as in the `Config` of `docker image inspect`."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    shell: tuple[str, ...] = ("/bin/sh", "-c")
    volumes: dict[str, Any] = {}
    exposed_ports: dict[str, Any] = {}
    healthcheck: ImageHealthCheck = ImageHealthCheck()
    stop_signal: str = "SIGTERM"


class ServiceImage(msgspec.Struct, frozen=True):
    image: Image
    defaults: ImageDefaults = ImageDefaults()
    architecture: str = ""


def ensure_service_images(
    engine: Engine, source: ComposeSource, project: Project, report_progress: ProgressReporter
) -> dict[str, ServiceImage]:
    """Returns the Docker image of each Compose service. Services with a `build` section are built first.

    Raises `ClusterError` if an image is missing or cannot be built.
    """
    tags = _build_service_images(source, project, report_progress)
    for tag in set(tags.values()):
        record_image_use(engine, tag)
    # One service may use an image that another service builds, and refer to it by its tag in the Compose file. But
    # Splitbrain builds images under new tags. So map each tag in the Compose file to the new tag.
    tags_by_user_tag = {_add_default_tag(project.services[name].image): tag for name, tag in tags.items()}
    images = {}
    pull_commands = []
    for name, service in project.services.items():
        tag = tags.get(name) or tags_by_user_tag.get(_add_default_tag(service.image), service.image)
        if image := find_service_image(engine, tag, service.image or f"of {name}"):
            images[name] = image
        else:
            pull_commands.append(_format_pull_command(tag, service.platform))
    if pull_commands:
        commands = " && ".join(dict.fromkeys(pull_commands))
        raise ClusterError(f"the Docker engine lacks images of {source.label}. Get them with: {commands}")
    return images


def describe_platform_mismatches(project: Project, images: Mapping[str, ServiceImage]) -> Iterator[str]:
    """Yields a note for each service whose image is for another architecture than its `platform`."""
    for name, service in project.services.items():
        wanted = service.platform.lower().removeprefix("linux").strip("/").partition("/")[0]
        actual = images[name].architecture
        if wanted and ARCHITECTURE_ALIASES.get(wanted, wanted) != actual:
            remedy = "docker buildx" if service.build else _format_pull_command(service.image, service.platform)
            yield f"{name} has `platform: {service.platform}`, but runs an image for {actual}: it needs `{remedy}`"


def _format_pull_command(tag: str, platform: str) -> str:
    options = ["--platform", platform] if platform else []
    return shlex.join(["docker", "pull", *options, tag])


def find_service_image(engine: Engine, tag: str, display_name: str) -> ServiceImage | None:
    """Returns the image with this tag, or None if the engine does not have it.

    Raises `ClusterError` if the engine cannot be queried.
    """
    try:
        details = engine.api.inspect_image(tag)
    except sdk.ImageNotFound:
        return None
    except sdk.RequestException as error:
        raise ClusterError(f"the Docker engine cannot inspect image {tag}: {format_engine_error(error)}") from error
    settings = {key: value for key, value in (details.get("Config") or {}).items() if value}
    defaults = msgspec.convert(settings, ImageDefaults)
    return ServiceImage(Image(details["Id"], display_name), defaults, details.get("Architecture", ""))


def _build_service_images(source: ComposeSource, project: Project, report_progress: ProgressReporter) -> dict[str, str]:
    """Builds the image of each Compose service that has a `build` section, and returns the tags by service."""
    services: dict[str, dict[str, Any]] = {}
    for name, service in project.services.items():
        if service.build:
            build = {key: value for key, value in service.build.items() if key not in BUILD_KEYS_THAT_WRITE_ELSEWHERE}
            platform = {"platform": service.platform} if service.platform else {}
            if platform:
                build.pop("platforms", None)  # Only the service's own platform is needed.
            tag = _choose_tag(build | platform)
            build["args"] = {**build.get("args", {}), CACHE_MOUNT_NAMESPACE: tag}
            services[name] = {"build": build, "image": tag, **platform}
    if not services:
        return {}
    report_progress(f"building the images of {', '.join(services)}")
    # Each image is built only once, even if several services have the same `build` section. Parallel builds would
    # produce different images for the same tag.
    first_service_by_tag = {service["image"]: name for name, service in reversed(services.items())}
    document = {
        "name": BUILD_PROJECT_NAME,
        "services": {name: services[name] for name in first_service_by_tag.values()},
        "secrets": {name: {"file": secret.file} for name, secret in project.secrets.items() if secret.file}
        | {name: {"environment": secret.environment} for name, secret in project.secrets.items() if secret.environment},
    }
    build_images(document, source)
    return {name: service["image"] for name, service in services.items()}


def _choose_tag(build: Mapping[str, Any]) -> str:
    digest = hashlib.sha256(msgspec.json.encode(build, order="sorted")).hexdigest()
    return f"{DOCKERFILE_REPOSITORY}:{digest[:12]}"


def _add_default_tag(image_name: str) -> str:
    has_tag = ":" in image_name.rpartition("/")[2]
    return image_name if has_tag else f"{image_name}:latest"
