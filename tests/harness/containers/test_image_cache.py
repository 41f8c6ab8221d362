"""Tests which of its own images Splitbrain removes from a real engine."""

import contextlib
import os
import secrets
import tarfile

import pytest

from splitbrain.harness.cache_directory import MAX_CACHED_BUILDS
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.containers.image_cache import record_image_use
from splitbrain.harness.containers.images import has_image, import_rootfs_as_image


@pytest.mark.docker
def test_only_old_images_that_nobody_else_uses_are_removed(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    repository, archive = f"splitbrain-test-{secrets.token_hex(4)}", tmp_path / "empty.tar"
    tarfile.open(archive, "w").close()
    markers = tmp_path / "splitbrain/images" / repository
    tags = [f"{repository}:{name}" for name in ("old", "tagged", "running", "recent", "new")]
    with contextlib.closing(connect_to_engine()) as engine, contextlib.ExitStack() as cleanup:
        for tag in tags:
            import_rootfs_as_image(engine, archive, tag, [f"LABEL name={tag}"])
            record_image_use(engine, tag)
            cleanup.callback(lambda tag=tag: has_image(engine, tag) and engine.images.remove(tag))
        engine.images.get(tags[1]).tag(f"{repository}-mine", "1")
        cleanup.callback(engine.images.remove, f"{repository}-mine:1")
        cleanup.callback(engine.containers.create(tags[2], ["x"], network_mode="none").remove)
        for tag in tags[:3]:
            os.utime(markers / engine.images.get(tag).id.rpartition(":")[2], (0, 0))
        record_image_use(engine, tags[-1])
        assert all(has_image(engine, tag) for tag in tags), "the cache is not full"
        for number in range(MAX_CACHED_BUILDS):
            (markers / f"other{number}").touch()
        record_image_use(engine, tags[-1])
        assert [has_image(engine, tag) for tag in tags] == [False, True, True, True, True]
