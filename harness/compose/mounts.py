"""Decides where on the host a run keeps the volumes and bind mounts of a Compose project.

A run must not change the user's data. So it gets new volumes, and a private copy of each host path that a service may
write to. Each volume or copy (a `Storage`) goes into one of two places:

- If it is writable and only one node uses it, it goes into that node's data folder, where disk faults can damage it.
- Otherwise it goes into a temporary folder, so that a simulated power cut of one node cannot destroy another node's
  files.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import msgspec

from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.compose.project_model import Mount
from splitbrain.harness.util.text import join_with_and


class Storage(msgspec.Struct, frozen=True):
    """A Compose volume, or a run's private copy of a file or folder that a service mounts from the host."""

    name: str
    """The name of the storage's file or folder on the host. The name is derived from the mount point."""
    owner: str = ""
    """The node whose data folder contains this storage, or "" if the storage is in the run's temporary folder."""
    original: Path | None = None
    """The host path that this storage is copied from, or None for a volume."""


class PlannedMount(msgspec.Struct, frozen=True):
    target: str
    source: Storage | Path
    """The storage or host path to mount. A host path is mounted directly, without a copy, and is always read-only."""
    subpath: str = ""
    read_only: bool = False
    is_seeded: bool = False
    """Whether an empty volume gets the files that the image has at `target`."""


class MountPlan(msgspec.Struct, frozen=True):
    storages: list[Storage]
    mounts: dict[Instance, list[PlannedMount]]
    notes: list[str]


# Identifies what a container mounts: a volume by its name, or a host file or folder by its path.
StorageKey = str | Path


def choose_host_paths_for_volumes(deployment: Deployment) -> MountPlan:
    declared = {instance: _list_declared_mounts(deployment, instance) for instance in deployment.instances}
    all_mounts = [mount for mounts in declared.values() for mount in mounts]
    copied_paths = {Path(mount.source) for mount in all_mounts if mount.type == "bind" and not mount.read_only}
    uses: defaultdict[StorageKey, list[tuple[Instance, Mount]]] = defaultdict(list)
    for instance, mounts in declared.items():
        for mount in mounts:
            if key := _find_storage_key(mount, copied_paths):
                uses[key].append((instance, mount))
    storages: dict[StorageKey, Storage] = {}
    for key, key_uses in uses.items():
        owner = _find_owner(key, key_uses)
        # Name the volume's host folder after its mount point. For example, if one node mounts the volume `db1` at /data
        # and another mounts `db2` there, both folders are called "data". The same file then has the same relative path
        # on every node. That matters because the harness crashes nodes during file operations, and uses the path to
        # remember which operations it has already tested.
        target = next(mount.target for instance, mount in key_uses if not owner or instance.name == owner)
        name = _choose_storage_name(target, {storage.name for storage in storages.values() if storage.owner == owner})
        storages[key] = Storage(name, owner, key if isinstance(key, Path) else None)
    planned = {
        instance: _plan_instance_mounts(instance, mounts, storages, copied_paths)
        for instance, mounts in declared.items()
    }
    return MountPlan(list(storages.values()), planned, list(_describe_storages(deployment, storages, uses)))


def _list_declared_mounts(deployment: Deployment, instance: Instance) -> list[Mount]:
    """Returns a container's volumes and bind mounts, including the volumes that its image declares.

    Each anonymous volume is given a unique name.
    """
    service = deployment.service_of(instance)
    mounts = [Mount("volume", target) for target in deployment.images[instance.service].defaults.volumes]
    for source in service.volumes_from:
        other_service, _, mode = source.partition(":")
        for mount in _list_declared_mounts(deployment, deployment.instances_of(other_service)[0]):
            mounts.append(msgspec.structs.replace(mount, read_only=mount.read_only or mode == "ro"))
    mounts += service.volumes
    mounts += [Mount("tmpfs", entry.partition(":")[0]) for entry in service.tmpfs]
    named_mounts = []
    for target, mount in {str(PurePosixPath("/", mount.target)): mount for mount in mounts}.items():
        # An anonymous volume gets a name with colons. Real volume names cannot contain colons, so there is no conflict.
        source = mount.source or f"{instance.service}:{instance.replica}:{target}"
        if mount.type != "tmpfs":
            named_mounts.append(msgspec.structs.replace(mount, source=source, target=target))
    return named_mounts


def _find_storage_key(mount: Mount, copied_paths: set[Path]) -> StorageKey | None:
    """Identifies the volume, or the copy of a host path, that holds a mount's files.

    For a volume, returns the volume's name.

    For a bind mount, returns the entry of `copied_paths` that contains the mounted path, or None if there is none.
    `copied_paths` are the host paths that services may write to. A run works on copies of them, to protect the user's
    files.
    """
    if mount.type == "volume":
        return mount.source
    source = Path(mount.source)
    return next((path for path in (source, *source.parents) if path in copied_paths), None)


def _choose_storage_name(target: str, taken_names: set[str]) -> str:
    base_name = re.sub(r"[^\w.-]+", "-", target).strip("-") or "root"
    name, number = base_name, 1
    while name in taken_names:
        number += 1
        name = f"{base_name}-{number}"
    return name


def _find_owner(key: StorageKey, uses: list[tuple[Instance, Mount]]) -> str:
    # A file that is mounted on its own, such as a script, must not be stored in a node's data folder. To simulate a
    # power cut, the harness replaces the files in that folder with saved copies. A bind mount of a single file would
    # not follow that replacement, because it stays attached to the old inode.
    if isinstance(key, Path) and key.is_file():
        return ""
    # A node owns a volume if it can write to the volume and no other node mounts it. One-off set-up jobs that also
    # mount the volume are ignored, because they finish before the first fault.
    nodes = {instance.name for instance, _ in uses if instance.is_node}
    is_written_by_node = any(instance.is_node and not mount.read_only for instance, mount in uses)
    return nodes.pop() if len(nodes) == 1 and is_written_by_node else ""


def _plan_instance_mounts(
    instance: Instance, mounts: list[Mount], storages: dict[StorageKey, Storage], copied_paths: set[Path]
) -> list[PlannedMount]:
    planned: dict[str, PlannedMount] = {}
    for mount in mounts:
        key = _find_storage_key(mount, copied_paths)
        if isinstance(key, str):
            is_seeded = not mount.volume.nocopy and not mount.volume.subpath
            planned[mount.target] = PlannedMount(
                mount.target, storages[key], mount.volume.subpath, mount.read_only, is_seeded
            )
            continue
        source = Path(mount.source)
        if key is None:
            planned[mount.target] = PlannedMount(mount.target, source, read_only=True)
        else:
            planned[mount.target] = PlannedMount(
                mount.target, storages[key], str(source.relative_to(key)), mount.read_only
            )
        # Let this container see what other services write inside the folder that it mounts. Suppose that it mounts
        # ./data, and another service writes to ./data/db. To protect the user's files, those writes go to a copy of
        # ./data/db. So mount that copy into this container too, on top of the original ./data/db.
        for inner_path in copied_paths:
            storage = storages[inner_path]
            is_visible = not instance.is_node or storage.owner in {"", instance.name}
            if source in inner_path.parents and is_visible and (key or inner_path.exists()):
                target = str(PurePosixPath(mount.target, inner_path.relative_to(source)))
                planned.setdefault(target, PlannedMount(target, storage, read_only=mount.read_only))
    return list(planned.values())


def _describe_storages(
    deployment: Deployment, storages: dict[StorageKey, Storage], uses: dict[StorageKey, list[tuple[Instance, Mount]]]
) -> Iterator[str]:
    """Yields notes for the user, which say which data is out of reach of disk faults, and which folders are copied."""
    for key, storage in storages.items():
        nodes = list(dict.fromkeys(instance.name for instance, _ in uses[key] if instance.is_node))
        is_written_by_node = any(instance.is_node and not mount.read_only for instance, mount in uses[key])
        is_file = storage.original is not None and storage.original.is_file()
        if len(nodes) > 1 and is_written_by_node and not is_file:
            yield f"{join_with_and(nodes)} share {key}, so disk faults do not reach it"
    copied = [str(key) for key in storages if isinstance(key, Path) and key.exists()]
    if copied:
        yield f"each run works on a copy of {join_with_and(copied)}; `:ro` avoids the copy"
    owners = {storage.owner for storage in storages.values()}
    if without_disk := [node.name for node in deployment.instances if node.is_node and node.name not in owners]:
        yield f"disk faults reach no files of {join_with_and(without_disk)}, for lack of a volume of their own"
