"""Which image a store runs in, by its adapter and `--build`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from splitbrain.harness.adapters import container_image as contained
from splitbrain.harness.adapters.catalog import prepare_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import Image
from splitbrain.harness.containers.store_image import ImageRequest
from splitbrain.harness.util.errors import UsageError

ADAPTER = """
from splitbrain.systems import System

class Store(System):
    packages = ("store-server",)
    dockerfile = "image/Dockerfile"

    def command(self, node, nodes):
        return [self.build or "no build"]

    def version(self):
        return ["store", "--version"]
"""


@pytest.fixture
def wanted(monkeypatch: pytest.MonkeyPatch) -> list[ImageRequest]:
    """What the engine was asked for; it has everything."""
    asked: list[ImageRequest] = []

    def found(each: ImageRequest, *_: object) -> Image:
        asked.append(each)
        return Image("sha256:1d", "store")

    def said(_engine: object, image: str, words: Sequence[str], _seconds: float, program: str) -> str:
        return f"{program} {' '.join(words)} in {image}\nand more\n"

    contained.run_in_system_image.cache_clear()
    monkeypatch.setattr(contained, "connect", lambda: SimpleNamespace(close=lambda: None))
    monkeypatch.setattr(contained, "store_image", found)
    monkeypatch.setattr(contained, "said_by_image", said)
    return asked


@pytest.mark.parametrize("build, image", [("current", ""), ("image:store:7", "store:7"), ("v3", "")])
def test_an_image_that_was_asked_for_takes_the_place_of_the_adapters(
    tmp_path: Path, wanted: list[ImageRequest], build: str, image: str
) -> None:
    file = tmp_path / "store.py"
    file.write_text(ADAPTER)
    adapter = prepare_adapter(str(file), build, {"cluster": "docker"}, print)
    (asked,) = wanted
    assert (asked.image, asked.packages) == (image, ("store-server",))
    assert asked.dockerfile == str(tmp_path / "image" / "Dockerfile")
    assert str(tmp_path) in asked.folders
    assert adapter.choice.build == ("v3" if build == "v3" else ""), "what is no image is for the adapter"
    assert adapter.describe_system()["version"] == "store --version in sha256:1d"
    assert adapter.describe_system()["image"] == "sha256:1d"


def test_an_image_needs_containers(tmp_path: Path) -> None:
    file = tmp_path / "store.py"
    file.write_text(ADAPTER)
    with pytest.raises(UsageError, match=r"'image:store:7' is a container image; it needs --cluster docker, not local"):
        prepare_adapter(str(file), "image:store:7", {"cluster": "local"}, print)


def test_packages_are_a_list(tmp_path: Path) -> None:
    file = tmp_path / "store.py"
    file.write_text(ADAPTER.replace('("store-server",)', '"store-server"'))
    with pytest.raises(ClusterError, match=r"^Store.packages is 'store-server'; it must be a list: \[.etcd-server.\]$"):
        prepare_adapter(str(file), "current", {"cluster": "local"}, print)
