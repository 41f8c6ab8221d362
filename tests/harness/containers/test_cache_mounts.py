"""The images of two revisions do not share the folders of `RUN --mount=type=cache`."""

from types import SimpleNamespace

from splitbrain.harness.compose import service_images


def test_each_context_of_a_service_has_its_own_namespace(monkeypatch):
    documents = []
    monkeypatch.setattr(service_images, "build_images", lambda document, _: documents.append(document))
    for context in ("/old", "/new"):
        service = SimpleNamespace(build={"context": context, "args": {"OWN": "1"}}, platform="")
        service_images._build_service_images(None, SimpleNamespace(services={"db": service}, secrets={}), print)
    old, new = (document["services"]["db"]["build"]["args"] for document in documents)
    assert old["OWN"] == new["OWN"] == "1"
    assert old["BUILDKIT_CACHE_MOUNT_NS"] != new["BUILDKIT_CACHE_MOUNT_NS"]
