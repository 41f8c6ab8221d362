"""The image of our own node: found by the digest of what goes into it, else built.

`python -m splitbrain.harness.containers.node_image` builds it by hand and tags it `splitbrain-node:latest`, for docker/compose.yaml. The
recipe is docker/Dockerfile. Its base comes from a registry where one answers, else it is made of Debian packages
(`debian_rootfs.py`); libraries are fetched here and not inside the build, which may have neither network nor certificates.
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

from docker.client import DockerClient
from docker.errors import APIError
from requests.exceptions import RequestException

from splitbrain.harness.bootstrap import extract_error_line, find_installers
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.debian_rootfs import RECIPE, FixedTar
from splitbrain.harness.containers.docker_engine import Engine, connect_to_engine, format_engine_error
from splitbrain.harness.containers.images import (
    LABEL_PACKAGES,
    PLATFORMS,
    Say,
    architecture,
    build_image,
    ensure_package_image,
    has_image,
    package_image_tag,
)

REGISTRY_BASE = "python:3.11-slim-bookworm"
REGISTRY_SECONDS = 5  # silence for so long means that no registry answers
NODE_REPOSITORY = "splitbrain-node"
BASE_REPOSITORY = "splitbrain-base"
PYTHON = ("python3-minimal", "libpython3-stdlib")
NODE_LIBRARIES = ("crc32c", "httptools", "msgspec", "uvloop")
LOCK = Path("requirements/run.lock")
PROJECT_ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = PROJECT_ROOT / "docker" / "Dockerfile"


def ensure_node_image(source: Path, say: Say, engine: Engine) -> str:
    """The tag of the image of the node in `source` (the folder that holds raftnode/), built if the engine lacks it.

    Raises `ClusterError` where there is no base, or the build fails.
    """
    if not (source / "raftnode" / "__main__.py").is_file():
        raise ClusterError(f"{source} holds no raftnode package: there is no node to build an image of")
    lock = node_lock((source / LOCK if (source / LOCK).is_file() else PROJECT_ROOT / LOCK).read_text(encoding="utf-8"))
    tag = f"{NODE_REPOSITORY}:{digest_of(source, lock)}"
    if has_image(engine, tag):
        return tag
    say(f"building the image {tag}")
    base = _ensure_base(engine, say)
    with tempfile.TemporaryDirectory(prefix="splitbrain-image-") as name:
        libraries = Path(name) / "libraries"
        _fetch_libraries(lock, _python_in(engine, base), architecture(engine), libraries)
        context = _context(source, lock, libraries)
        build_image(engine, tag, fileobj=context, custom_context=True, buildargs={"BASE": base})
    return tag


def node_lock(text: str) -> str:
    """Of a lock file, what pins the node's own libraries. Raises `ClusterError` if one is missing."""
    wanted = []
    for block in re.split(r"\n(?=[A-Za-z0-9])", text):
        name = re.match(r"[A-Za-z0-9_.-]+(?===)", block)
        if name and name[0].lower() in NODE_LIBRARIES:
            wanted.append("".join(f"{line}\n" for line in block.splitlines() if not line.lstrip().startswith("#")))
    if len(wanted) != len(NODE_LIBRARIES):
        raise ClusterError(f"{LOCK} does not pin each of {', '.join(NODE_LIBRARIES)}, which a node needs")
    return "".join(wanted)


def digest_of(source: Path, lock: str) -> str:
    """Twelve hexadecimal digits of everything that decides what the image holds."""
    digest = hashlib.sha256()
    parts = [
        ("Dockerfile", DOCKERFILE.read_bytes()),
        ("lock", lock.encode()),
        ("base", f"{REGISTRY_BASE} {RECIPE} {PYTHON}".encode()),
    ]
    for name, content in [*parts, *_node_files(source)]:
        digest.update(f"{name} {len(content)}\n".encode())
        digest.update(content)
    return digest.hexdigest()[:12]


def _node_files(source: Path) -> Iterator[tuple[str, bytes]]:
    for path in sorted((source / "raftnode").rglob("*.py")):
        yield path.relative_to(source).as_posix(), path.read_bytes()


def _ensure_base(engine: Engine, say: Say) -> str:
    """The tag of a base that the engine has, else one from the registry, else one made of Debian packages."""
    for tag in (REGISTRY_BASE, package_image_tag(BASE_REPOSITORY, PYTHON)):
        if has_image(engine, tag):
            return tag
    refusal = _pull(REGISTRY_BASE)
    if not refusal:
        return REGISTRY_BASE
    try:
        return ensure_package_image(engine, BASE_REPOSITORY, PYTHON, say)
    except ClusterError as error:
        raise ClusterError(
            f"{REGISTRY_BASE} could not be pulled ({refusal}), and no base could be made of Debian packages ({error}): load"
            " or pull that image, then run again"
        ) from error


def _python_in(engine: Engine, tag: str) -> str:
    """The Python of a base: ours names its packages in a label, the official one its version in the environment."""
    config = engine.images.get(tag).attrs["Config"]
    for setting in [(config.get("Labels") or {}).get(LABEL_PACKAGES, ""), *(config.get("Env") or [])]:
        if match := re.search(r"\bpython(3\.\d+)-minimal_|^PYTHON_VERSION=(\d+\.\d+)", setting):
            return match[1] or match[2]
    raise ClusterError(f"the image {tag} does not say which Python it holds")


def _pull(tag: str) -> str:
    """Pulls an image; returns why that failed, "" if it did not. A registry that hangs is given up after some silence."""
    impatient = DockerClient.from_env(timeout=REGISTRY_SECONDS)
    try:
        impatient.images.pull(tag)
    except APIError as error:
        # A chain of causes, of which the last says something: "...: dial tcp: lookup X: no such host".
        return format_engine_error(error).rpartition(": ")[2].strip() or format_engine_error(error)
    except RequestException:
        return f"no answer in {REGISTRY_SECONDS} s"
    finally:
        impatient.close()
    return ""


def _fetch_libraries(lock: str, python: str, architecture: str, target: Path) -> None:
    """Installs the node's libraries into `target`, as wheels for the base's Python, whatever Python runs here."""
    machine = PLATFORMS.get(architecture)
    if machine is None:
        raise ClusterError(f"no libraries are known for the Docker engine's architecture {architecture}")
    requirements = target.with_suffix(".lock")
    requirements.write_text(lock, encoding="utf-8")
    common = ["--quiet", "--no-deps", "--only-binary", ":all:", "--python-version", python, "--target", str(target)]
    versions = ("manylinux_2_28", "manylinux_2_17", "manylinux2014")
    for_pip = [word for version in versions for word in ("--platform", f"{version}_{machine}")]
    for_uv = ["--python", sys.executable, "--python-platform", f"{machine}-unknown-linux-gnu"]
    refusal = f"neither pip nor uv is installed beside {sys.executable}, or uv on PATH"
    for tool in find_installers(PROJECT_ROOT):
        done = tool.install(*common, *(for_uv if tool.is_uv else for_pip), "-r", str(requirements))
        if done.returncode == 0:
            return
        refusal = extract_error_line(done.stdout)
    raise ClusterError(f"the node's libraries could not be fetched: {refusal}")


def _context(source: Path, lock: str, libraries: Path) -> io.BytesIO:
    """The build context as a tar, with fixed times and owners so that the engine's own cache recognises its parts."""
    packed = io.BytesIO()
    with contextlib.closing(FixedTar(packed)) as tar:
        for name, content in [
            ("Dockerfile", DOCKERFILE.read_bytes()),
            (str(LOCK), lock.encode()),
            *_node_files(source),
        ]:
            tar.file(name, content)
        tar.add_below(libraries, "libraries")
    packed.seek(0)
    return packed


def main() -> int:
    """Builds the image of this tree's node and tags it `latest`."""
    try:
        engine = connect_to_engine()
        tag = ensure_node_image(PROJECT_ROOT, lambda sentence: print(sentence, file=sys.stderr), engine)
        engine.images.get(tag).tag(NODE_REPOSITORY, "latest")
    except ClusterError as error:
        print(error, file=sys.stderr)
        return 4
    print(f"{NODE_REPOSITORY}:latest is {tag}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
