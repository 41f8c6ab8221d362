"""The images of two revisions do not share the folders of `RUN --mount=type=cache`."""

import subprocess
from types import SimpleNamespace

from splitbrain.harness.compose import service_images
from splitbrain.harness.containers.images import build_image_with_buildkit


def test_each_dockerfile_has_its_own_namespace(tmp_path, monkeypatch):
    commands = []
    monkeypatch.setattr(subprocess, "run", lambda command, **_: commands.append(command))
    build_image_with_buildkit("splitbrain-built:1", tmp_path / "Dockerfile")
    assert "--build-arg BUILDKIT_CACHE_MOUNT_NS=splitbrain-built:1" in " ".join(commands[0])


def test_each_context_of_a_service_has_its_own_namespace(monkeypatch):
    documents = []
    monkeypatch.setattr(service_images, "build_images", lambda document, _: documents.append(document))
    for context in ("/old", "/new"):
        service = SimpleNamespace(build={"context": context, "args": {"OWN": "1"}}, platform="")
        service_images._build_service_images(None, SimpleNamespace(services={"db": service}, secrets={}), print)
    old, new = (document["services"]["db"]["build"]["args"] for document in documents)
    assert old["OWN"] == new["OWN"] == "1"
    assert old["BUILDKIT_CACHE_MOUNT_NS"] != new["BUILDKIT_CACHE_MOUNT_NS"]
