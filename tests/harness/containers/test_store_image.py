"""What the nodes of a store run in, by what its adapter says."""

from __future__ import annotations

import platform
import shutil
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from docker.errors import ImageNotFound

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import run_in_image
from splitbrain.harness.containers.store_image import BUILT_REPOSITORY, ImageRequest, can_bind_mount, ensure_store_image


class Engine:
    """An engine that has every image but one."""

    def __init__(self, arch: str = "amd64", lacks: str = "") -> None:
        self.images = self
        self.version = lambda: {"Arch": arch}
        self._lacks = lacks

    def get(self, name: str) -> Any:
        if self._lacks and name.startswith(self._lacks):
            raise ImageNotFound(name)
        return SimpleNamespace(id=f"id of {name.partition(':')[0]}")


def test_what_names_an_image_most_exactly_counts(tmp_path: Path) -> None:
    packed = ensure_store_image(ImageRequest(packages=("etcd-server",), folders=(str(tmp_path),)), print, Engine())
    assert (packed.id, packed.name, packed.folders) == ("id of splitbrain-packages", "of the packages etcd-server", ())
    named = ensure_store_image(
        ImageRequest(image="etcd:3.5", dockerfile="x", packages=("etcd-server",)), print, Engine()
    )
    assert (named.id, named.name, named.folders) == ("id of etcd", "etcd:3.5", ())


def test_without_an_image_containers_have_this_machines_programs_and_the_adapters_folder(tmp_path: Path) -> None:
    found = ensure_store_image(ImageRequest(folders=(str(tmp_path), "")), print, Engine())
    assert {"/usr", "/etc", str(tmp_path)} <= set(found.folders)
    assert not {"/proc", "/tmp", "/var", "/"} & set(found.folders)
    python = Path(sys.base_prefix).resolve()
    assert any(python.is_relative_to(folder) for folder in found.folders)


def test_an_adapter_must_lie_where_containers_can_have_it() -> None:
    with pytest.raises(
        ClusterError, match=r"^each container has its own /tmp: move the adapter from there into a folder"
    ):
        ensure_store_image(ImageRequest(folders=("/tmp",)), print, Engine())
    assert [can_bind_mount(Path(each)) for each in ("/", "/tmp", "/tmp/store", "/opt")] == [False, False, True, True]


@pytest.mark.parametrize(
    "wanted, words",
    [
        (ImageRequest(image="etcd:9"), "the Docker engine has no image etcd:9: pull or build it first"),
        (
            ImageRequest(dockerfile="/no/Dockerfile"),
            "there is no /no/Dockerfile, which the adapter names as its `dockerfile`",
        ),
    ],
)
def test_an_image_that_is_missing_is_named(wanted: ImageRequest, words: str) -> None:
    with pytest.raises(ClusterError, match=words):
        ensure_store_image(wanted, print, Engine(lacks="etcd"))


def test_packages_that_the_engine_cannot_run_are_refused_with_what_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    with pytest.raises(
        ClusterError, match=r"\(x86_64\) do not run on the Docker engine's \(aarch64\); .* --build image:NAME"
    ):
        ensure_store_image(ImageRequest(packages=("etcd-server",)), print, Engine("arm64", lacks="splitbrain-packages"))


@pytest.mark.docker
@pytest.mark.slow
@pytest.mark.skipif(shutil.which("apt-get") is None, reason="this machine has no apt-get")
def test_an_image_of_packages_or_of_a_dockerfile_is_made_once(engine: Any, tmp_path: Path) -> None:
    said: list[str] = []
    packed = ensure_store_image(ImageRequest(packages=("hello",)), said.append, engine)
    assert ensure_store_image(ImageRequest(packages=("hello",)), said.append, engine) == packed
    assert said.count("building a container image of the Debian packages hello") <= 1
    assert run_in_image(engine, packed.id, ["-g", "hi"], 30, "hello") == "hi\n"
    (tmp_path / "word").write_text("from the folder")
    recipe = tmp_path / "Dockerfile"
    recipe.write_text(f"FROM {packed.id}\nCOPY word /word\n")
    built = ensure_store_image(ImageRequest(dockerfile=str(recipe)), said.append, engine)
    assert run_in_image(engine, built.id, ["/word"], 30, "cat") == "from the folder"
    recipe.write_text(f"FROM {packed.id}\nRUN echo so far; no-such-program\n")
    with pytest.raises(ClusterError, match=rf"{BUILT_REPOSITORY}:\w+ could not be built: .*127; before that: \S"):
        ensure_store_image(ImageRequest(dockerfile=str(recipe)), said.append, engine)
    engine.images.remove(built.id, force=True)
