"""The container image of a store follows from its adapter and from `--build`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.preparation import image as image_module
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
def image_requests(monkeypatch: pytest.MonkeyPatch) -> list[ImageRequest]:
    """Replaces the Docker engine with a fake that has every image, and returns the requests that it gets."""
    requests: list[ImageRequest] = []

    def record_request(request: ImageRequest, *_: object) -> Image:
        requests.append(request)
        return Image("sha256:1d", "store")

    def fake_run_in_image(_engine: object, image: str, arguments: Sequence[str], _seconds: float, program: str) -> str:
        return f"{program} {' '.join(arguments)} in {image}\nand more\n"

    image_module.run_in_store_image.cache_clear()
    monkeypatch.setattr(image_module, "connect_to_engine", lambda: SimpleNamespace(close=lambda: None))
    monkeypatch.setattr(image_module, "ensure_store_image", record_request)
    monkeypatch.setattr(image_module, "run_in_image", fake_run_in_image)
    return requests


@pytest.mark.parametrize("build, image", [("current", ""), ("image:store:7", "store:7"), ("v3", "")])
def test_an_image_build_replaces_the_adapters_image(
    tmp_path: Path, image_requests: list[ImageRequest], build: str, image: str
) -> None:
    file = tmp_path / "store.py"
    file.write_text(ADAPTER)
    adapter = find_and_set_up_adapter(str(file), build, {"cluster": "docker"}, print)
    (request,) = image_requests
    assert (request.image, request.packages) == (image, ("store-server",))
    assert request.dockerfile == str(tmp_path / "image" / "Dockerfile")
    assert str(tmp_path) in request.folders
    assert adapter.choice.build == ("v3" if build == "v3" else ""), "the adapter sees only other builds"
    assert adapter.describe_system()["version"] == "store --version in sha256:1d"
    assert adapter.describe_system()["image"] == "sha256:1d"


def test_an_image_build_is_refused_without_docker(tmp_path: Path) -> None:
    file = tmp_path / "store.py"
    file.write_text(ADAPTER)
    with pytest.raises(UsageError, match=r"'image:store:7' is a container image; it needs --cluster docker, not local"):
        find_and_set_up_adapter(str(file), "image:store:7", {"cluster": "local"}, print)


def test_a_string_for_packages_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "store.py"
    file.write_text(ADAPTER.replace('("store-server",)', '"store-server"'))
    with pytest.raises(ClusterError, match=r"^Store.packages is 'store-server'; it must be a list: \[.etcd-server.\]$"):
        find_and_set_up_adapter(str(file), "current", {"cluster": "local"}, print)
