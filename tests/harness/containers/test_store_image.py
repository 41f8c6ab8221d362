"""Tests how the image for a store's nodes is chosen from the settings of its adapter."""

from __future__ import annotations

import platform
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from docker.errors import ImageNotFound

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.containers.images import run_in_image
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.containers.store_image import (
    DOCKERFILE_REPOSITORY,
    ImageRequest,
    can_bind_mount,
    ensure_store_image,
)


class FakeImageEngine:
    """Has every image, except for those whose names start with `missing_prefix`."""

    def __init__(self, arch: str = "amd64", missing_prefix: str = "") -> None:
        self.images = self
        self.version = lambda: {"Arch": arch}
        self._missing_prefix = missing_prefix

    def get(self, name: str) -> Any:
        if self._missing_prefix and name.startswith(self._missing_prefix):
            raise ImageNotFound(name)
        return SimpleNamespace(id=f"id of {name.partition(':')[0]}")


def test_most_specific_image_setting_takes_precedence(tmp_path: Path) -> None:
    package_image = ensure_store_image(
        ImageRequest(packages=("etcd-server",), folders=(str(tmp_path),)), print, FakeImageEngine()
    )
    assert (package_image.id, package_image.name, package_image.folders) == (
        "id of splitbrain-packages",
        "of the packages etcd-server",
        (),
    )
    named_image = ensure_store_image(
        ImageRequest(image="etcd:3.5", dockerfile="x", packages=("etcd-server",)), print, FakeImageEngine()
    )
    assert (named_image.id, named_image.name, named_image.folders) == ("id of etcd", "etcd:3.5", ())


def test_without_an_image_containers_mount_system_folders_and_the_adapter_folder(tmp_path: Path) -> None:
    image = ensure_store_image(ImageRequest(folders=(str(tmp_path), "")), print, FakeImageEngine())
    assert {"/usr", "/etc", str(tmp_path)} <= set(image.folders)
    assert not {"/proc", "/tmp", "/var", "/"} & set(image.folders)
    python = Path(sys.base_prefix).resolve()
    assert any(python.is_relative_to(folder) for folder in image.folders)


def test_adapter_in_a_folder_that_cannot_be_mounted_is_rejected() -> None:
    with pytest.raises(
        ClusterError, match=r"^each container has its own /tmp: move the adapter from there into a folder"
    ):
        ensure_store_image(ImageRequest(folders=("/tmp",)), print, FakeImageEngine())
    assert [can_bind_mount(Path(folder)) for folder in ("/", "/tmp", "/tmp/store", "/opt")] == [
        False,
        False,
        True,
        True,
    ]


@pytest.mark.parametrize(
    "image_request, message",
    [
        (ImageRequest(image="etcd:9"), "the Docker engine has no image etcd:9: pull or build it first"),
        (
            ImageRequest(dockerfile="/no/Dockerfile"),
            "there is no /no/Dockerfile, which the adapter names as its `dockerfile`",
        ),
    ],
)
def test_error_for_a_missing_image_or_dockerfile_names_it(image_request: ImageRequest, message: str) -> None:
    with pytest.raises(ClusterError, match=message):
        ensure_store_image(image_request, print, FakeImageEngine(missing_prefix="etcd"))


def test_packages_for_another_architecture_are_rejected_with_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    with pytest.raises(
        ClusterError, match=r"\(x86_64\) do not run on the Docker engine's \(aarch64\); .* --build image:NAME"
    ):
        ensure_store_image(
            ImageRequest(packages=("etcd-server",)),
            print,
            FakeImageEngine("arm64", missing_prefix="splitbrain-packages"),
        )


@pytest.mark.docker
@pytest.mark.slow
def test_dockerfile_is_built_with_its_folder_as_the_context(engine: Any, tmp_path: Path) -> None:
    (tmp_path / "word").write_text("from the folder")
    (tmp_path / "word").chmod(0o644)
    dockerfile = tmp_path / "Dockerfile"
    dockerfile.write_text(f"FROM {ensure_node_image(PROJECT_ROOT, print, engine)}\nCOPY word /word\n")
    image = ensure_store_image(ImageRequest(dockerfile=str(dockerfile)), print, engine)
    try:
        arguments = ["-c", "print(open('/word').read())"]
        assert run_in_image(engine, image.id, arguments, 30, "python3") == "from the folder\n"
    finally:
        engine.images.remove(image.id, force=True)


@pytest.mark.docker
@pytest.mark.thorough
@pytest.mark.skipif(shutil.which("apt-get") is None, reason="this machine has no apt-get")
def test_package_image_is_built_once_and_can_be_the_base_of_a_dockerfile(engine: Any, tmp_path: Path) -> None:
    messages: list[str] = []
    package_image = ensure_store_image(ImageRequest(packages=("hello",)), messages.append, engine)
    assert ensure_store_image(ImageRequest(packages=("hello",)), messages.append, engine) == package_image
    assert messages.count("building a container image of the Debian packages hello") <= 1
    assert run_in_image(engine, package_image.id, ["-g", "hi"], 30, "hello") == "hi\n"
    (tmp_path / "word").write_text("from the folder")
    dockerfile = tmp_path / "Dockerfile"
    dockerfile.write_text(f"FROM {package_image.id}\nCOPY word /word\n")
    built_image = ensure_store_image(ImageRequest(dockerfile=str(dockerfile)), messages.append, engine)
    assert run_in_image(engine, built_image.id, ["/word"], 30, "cat") == "from the folder"
    dockerfile.write_text(f"FROM {package_image.id}\nRUN echo so far; no-such-program\n")
    with pytest.raises(ClusterError, match=rf"{DOCKERFILE_REPOSITORY}:\w+ could not be built: .*127; before that: \S"):
        ensure_store_image(ImageRequest(dockerfile=str(dockerfile)), messages.append, engine)
    engine.images.remove(built_image.id, force=True)


@pytest.mark.thorough
@pytest.mark.docker
def test_dockerfile_may_need_buildkit(tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY --chmod=755 Dockerfile /\n")
    request = ImageRequest(dockerfile=str(tmp_path / "Dockerfile"))
    with closing(connect_to_engine()) as engine:
        if subprocess.run("docker buildx version", shell=True, capture_output=True, check=False).returncode:  # noqa: S602
            with pytest.raises(ClusterError, match="its plugin buildx"):
                ensure_store_image(request, print, engine)
        else:
            assert engine.api.remove_image(ensure_store_image(request, print, engine).id, force=True)
