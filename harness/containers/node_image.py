"""Builds the container image of the built-in Raft store. The image's tag is a digest of all inputs of the build.

`python -m splitbrain.harness.containers.node_image` builds the image from docker/Dockerfile and tags it
`splitbrain-node:latest`, for docker/compose.yaml. The base image comes from a registry if one is reachable, and is
otherwise built from Debian packages (`debian_rootfs.py`). The Python libraries are downloaded on the host, because the
build itself may have neither a network nor certificates.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from splitbrain.harness.bootstrap import extract_error_line, find_package_installers
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.debian_rootfs import ROOTFS_RECIPE
from splitbrain.harness.containers.docker_engine import Engine, connect_to_engine, create_client, format_engine_error
from splitbrain.harness.containers.image_builds import build_image
from splitbrain.harness.containers.image_cache import record_image_use
from splitbrain.harness.containers.images import (
    LABEL_PACKAGES,
    MACHINES_BY_DOCKER_ARCHITECTURE,
    ProgressReporter,
    compute_image_tag_for_debian_packages,
    ensure_image_from_debian_packages,
    get_docker_cpu_architecture,
    has_image,
)
from splitbrain.harness.containers.reproducible_tar import ReproducibleTar

REGISTRY_BASE_IMAGE = "python:3.11-slim-bookworm"
REGISTRY_TIMEOUT_SECONDS = 5
NODE_REPOSITORY = "splitbrain-node"
BASE_REPOSITORY = "splitbrain-base"
PYTHON_PACKAGES = ("python3-minimal", "libpython3-stdlib")
NODE_LIBRARIES = ("crc32c", "httptools", "msgspec", "uvloop")
MANYLINUX_TAGS = ("manylinux_2_28", "manylinux_2_17", "manylinux2014")
LOCK_FILE = Path("requirements/run.lock")
PROJECT_ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = PROJECT_ROOT / "docker" / "Dockerfile"
EXIT_INFRASTRUCTURE_ERROR = 4


def ensure_node_image(source_root: Path, report_progress: ProgressReporter, engine: Engine) -> str:
    """Returns the tag of the built-in store's Docker image, and builds the image if it does not exist yet.

    The store's code is taken from the folder `raftnode` in `source_root`. Raises `ClusterError` if no base image is
    available, or if the build fails.
    """
    if not (source_root / "raftnode" / "__main__.py").is_file():
        raise ClusterError(f"{source_root} holds no raftnode package: there is no node to build an image of")
    lock_path = source_root / LOCK_FILE
    if not lock_path.is_file():
        lock_path = PROJECT_ROOT / LOCK_FILE
    requirements = extract_pip_requirements_for_node_image(lock_path.read_text(encoding="utf-8"))
    tag = f"{NODE_REPOSITORY}:{hash_image_build_inputs(source_root, requirements)}"
    if not has_image(engine, tag):
        _build_node_image(engine, tag, source_root, requirements, report_progress)
    record_image_use(engine, tag)
    return tag


def _build_node_image(
    engine: Engine, tag: str, source_root: Path, requirements: str, report_progress: ProgressReporter
) -> None:
    report_progress(f"building the image {tag}")
    base_tag = _ensure_base_image(engine, report_progress)
    with tempfile.TemporaryDirectory(prefix="splitbrain-image-") as work_folder:
        libraries_folder = Path(work_folder) / "libraries"
        python_version = _read_python_version(engine, base_tag)
        _download_libraries(requirements, python_version, get_docker_cpu_architecture(engine), libraries_folder)
        context = _create_build_context(source_root, requirements, libraries_folder)
        build_image(engine, tag, fileobj=context, custom_context=True, buildargs={"BASE": base_tag})


def extract_pip_requirements_for_node_image(lock_text: str) -> str:
    """Extracts from a pip lock file the pinned versions of the libraries that the built-in store needs.

    Raises `ClusterError` if one of these libraries is not in the file.
    """
    entries = []
    for entry in re.split(r"\n(?=[A-Za-z0-9])", lock_text):
        name = re.match(r"[A-Za-z0-9_.-]+(?===)", entry)
        if name and name[0].lower() in NODE_LIBRARIES:
            entries.append("".join(f"{line}\n" for line in entry.splitlines() if not line.lstrip().startswith("#")))
    if len(entries) != len(NODE_LIBRARIES):
        raise ClusterError(f"{LOCK_FILE} does not pin each of {', '.join(NODE_LIBRARIES)}, which a node needs")
    return "".join(entries)


def hash_image_build_inputs(source_root: Path, requirements: str) -> str:
    """Returns a short hash of the image's inputs: the Dockerfile, the base image, the libraries and the node's code."""
    inputs = [
        ("Dockerfile", DOCKERFILE.read_bytes()),
        ("lock", requirements.encode()),
        ("base", f"{REGISTRY_BASE_IMAGE} {ROOTFS_RECIPE} {PYTHON_PACKAGES}".encode()),
        *_read_node_sources(source_root),
    ]
    digest = hashlib.sha256()
    for name, content in inputs:
        digest.update(f"{name} {len(content)}\n".encode())
        digest.update(content)
    return digest.hexdigest()[:12]


def _read_node_sources(source_root: Path) -> Iterator[tuple[str, bytes]]:
    for path in sorted((source_root / "raftnode").rglob("*.py")):
        yield path.relative_to(source_root).as_posix(), path.read_bytes()


def _ensure_base_image(engine: Engine, report_progress: ProgressReporter) -> str:
    """Returns the tag of a base image. If the engine has none, pulls one, or else builds one from Debian packages."""
    for tag in (REGISTRY_BASE_IMAGE, compute_image_tag_for_debian_packages(BASE_REPOSITORY, PYTHON_PACKAGES)):
        if has_image(engine, tag):
            return tag
    pull_error = _try_pull_image(REGISTRY_BASE_IMAGE)
    if pull_error is None:
        return REGISTRY_BASE_IMAGE
    try:
        return ensure_image_from_debian_packages(engine, BASE_REPOSITORY, PYTHON_PACKAGES, report_progress)
    except ClusterError as error:
        raise ClusterError(
            f"{REGISTRY_BASE_IMAGE} could not be pulled ({pull_error}), and no base image could be built from Debian"
            f" packages ({error}): load or pull that image, then run again"
        ) from error


def _read_python_version(engine: Engine, base_tag: str) -> str:
    """Returns the version of Python in a base image, such as "3.11".

    There are two kinds of base image. In one that Splitbrain has built from Debian packages, a label lists those
    packages, including Python. The official Python image has the version in the environment variable PYTHON_VERSION.
    """
    config = engine.images.get(base_tag).attrs["Config"]
    package_list = (config.get("Labels") or {}).get(LABEL_PACKAGES, "")
    for setting in [package_list, *(config.get("Env") or [])]:
        if match := re.search(r"\bpython(3\.\d+)-minimal_|^PYTHON_VERSION=(\d+\.\d+)", setting):
            return match[1] or match[2]
    raise ClusterError(f"the Python version of the image {base_tag} is unknown")


def _try_pull_image(tag: str) -> str | None:
    """Pulls an image, with a timeout. Returns None on success, or else an error message."""
    client = create_client(REGISTRY_TIMEOUT_SECONDS)
    try:
        client.images.pull(tag)
    except sdk.APIError as error:
        # The message is a chain of causes, and only the last one is useful: "...: dial tcp: lookup X: no such host".
        message = format_engine_error(error)
        return message.rpartition(": ")[2].strip() or message
    except sdk.RequestException:
        return f"no response in {REGISTRY_TIMEOUT_SECONDS} s"
    finally:
        client.close()
    return None


def _download_libraries(requirements: str, python_version: str, docker_architecture: str, target_folder: Path) -> None:
    """Installs the built-in store's Python libraries into a folder.

    The wheels are chosen for the Python version in the container image, which may differ from the host's.
    """
    machine = MACHINES_BY_DOCKER_ARCHITECTURE.get(docker_architecture)
    if machine is None:
        raise ClusterError(f"no libraries are known for the Docker engine's architecture {docker_architecture}")
    requirements_path = target_folder.with_suffix(".lock")
    requirements_path.write_text(requirements, encoding="utf-8")
    common_options = ["--quiet", "--no-deps", "--only-binary", ":all:", "--python-version", python_version]
    common_options += ["--target", str(target_folder)]
    pip_options = [option for tag in MANYLINUX_TAGS for option in ("--platform", f"{tag}_{machine}")]
    uv_options = ["--python", sys.executable, "--python-platform", f"{machine}-unknown-linux-gnu"]
    error_message = f"neither pip nor uv is installed beside {sys.executable}, or uv on PATH"
    for installer in find_package_installers(PROJECT_ROOT):
        platform_options = uv_options if installer.is_uv else pip_options
        result = installer.install(*common_options, *platform_options, "-r", str(requirements_path))
        if result.returncode == 0:
            return
        error_message = extract_error_line(result.stdout)
    raise ClusterError(f"the node's libraries could not be fetched: {error_message}")


def _create_build_context(source_root: Path, requirements: str, libraries_folder: Path) -> io.BytesIO:
    """Returns the Docker build context as a tar archive."""
    context = io.BytesIO()
    with contextlib.closing(ReproducibleTar(context)) as tar:
        tar.add_file("Dockerfile", DOCKERFILE.read_bytes())
        tar.add_file(str(LOCK_FILE), requirements.encode())
        for name, content in _read_node_sources(source_root):
            tar.add_file(name, content)
        tar.add_local_folder(libraries_folder, "libraries")
    context.seek(0)
    return context


def main() -> int:
    """Builds the image of the built-in store in this source tree, and tags it `latest`."""
    try:
        engine = connect_to_engine()
        tag = ensure_node_image(PROJECT_ROOT, lambda message: print(message, file=sys.stderr), engine)
        engine.images.get(tag).tag(NODE_REPOSITORY, "latest")
    except ClusterError as error:
        print(error, file=sys.stderr)
        return EXIT_INFRASTRUCTURE_ERROR
    print(f"{NODE_REPOSITORY}:latest is {tag}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
