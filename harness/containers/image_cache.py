"""Removes the images that Splitbrain has built for builds that are no longer tested.

The engine does not record when an image was last used, so each has an empty file in the cache folder, named by its id.
"""

from __future__ import annotations

import contextlib

from splitbrain.harness.cache_directory import cache_folder, select_unused
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import Engine


def record_image_use(engine: Engine, tag: str) -> None:
    """`tag` is of a repository that holds only Splitbrain's own builds, such as `splitbrain-node`."""
    repository = tag.partition(":")[0]
    folder = cache_folder() / "images" / repository
    with contextlib.suppress(OSError):  # A cache that cannot be written must not stop a run.
        folder.mkdir(parents=True, exist_ok=True)
        (folder / engine.images.get(tag).id.rpartition(":")[2]).touch()
        for marker in select_unused(folder.iterdir()):
            if _remove_image(engine, repository, marker.name):
                marker.unlink(missing_ok=True)


def _remove_image(engine: Engine, repository: str, image_id: str) -> bool:
    """Returns False if it is still needed. An image that the user has tagged is the user's."""
    try:
        tags = engine.images.get(image_id).tags
        if all(tag.startswith(f"{repository}:") and not tag.endswith(":latest") for tag in tags):
            for name in tags or [image_id]:
                engine.images.remove(name)
    except sdk.ImageNotFound:
        return True
    except sdk.APIError:  # A container or another image uses it.
        return False
    return True
