"""Defines `Deployment`: a Compose project with its images, and with the containers that a run creates for it."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

import msgspec

from splitbrain.harness.compose.project_model import Project, Service
from splitbrain.harness.compose.service_images import ServiceImage

# To detect edits to a Compose project, Splitbrain hashes the sizes and mtimes of the mounted files. To keep that fast,
# it includes at most this many files from each mounted folder.
MAX_DIGESTED_FILES_PER_MOUNT = 200
# Matches the timestamp that starts the name of a run's folder, as in 20260131T235959.123Z-kill.
RUN_FOLDER_NAME = re.compile(r"\d{8}T\d{6}\.\d{3}Z-")


class Instance(msgspec.Struct, frozen=True):
    """One container of a service. It is either a node, or a set-up job that finishes before the test load starts."""

    name: str
    service: str
    replica: int = 1
    is_node: bool = True


class Deployment(msgspec.Struct, frozen=True):
    project: Project
    images: dict[str, ServiceImage]
    instances: tuple[Instance, ...]
    host_ports: tuple[int, ...] = ()
    """The ports of this machine that the test may use."""

    def service_of(self, instance: Instance) -> Service:
        return self.project.services[instance.service]

    def instances_of(self, service: str) -> list[Instance]:
        return [instance for instance in self.instances if instance.service == service]

    def find_node(self, name: str) -> Instance:
        return next(instance for instance in self.instances if instance.is_node and instance.name == name)

    def compute_digest(self) -> str:
        """Returns a hash of the Compose settings, the image ids, and the sizes and mtimes of the mounted files."""
        digest = hashlib.sha256(msgspec.json.encode(self.project, order="sorted"))
        for name, service in sorted(self.project.services.items()):
            digest.update(self.images[name].image.id.encode())
            for path in _list_top_level_files(list_mount_sources(self.project, service, with_data_folders=False)):
                status = path.stat()
                digest.update(f"{path} {status.st_size} {status.st_mtime_ns}".encode(errors="replace"))
        return digest.hexdigest()[:12]


def list_mount_sources(project: Project, service: Service, *, with_data_folders: bool = True) -> list[Path]:
    """Returns the files and folders of the host that a service mounts.

    `with_data_folders=False` skips the folders that the service may write to. Pass it when checking whether the user
    has edited the project, because the service's own writes would look like edits.
    """
    sources = [
        mount.source
        for mount in service.volumes
        if mount.type == "bind" and (with_data_folders or mount.read_only or Path(mount.source).is_file())
    ]
    sources += [project.configs[reference.source].file for reference in service.configs]
    sources += [project.secrets[reference.source].file for reference in service.secrets]
    return [Path(source) for source in sources if source]


def _list_top_level_files(sources: list[Path]) -> list[Path]:
    files = []
    for source in sources:
        try:
            paths = sorted(source.iterdir())[:MAX_DIGESTED_FILES_PER_MOUNT] if source.is_dir() else [source]
            files += [path for path in paths if path.is_file() and path.suffix != ".log"]
        except PermissionError:
            continue
    return files
