"""Creates the folders and files that `mounts.py` has planned, and describes them as mounts for Docker."""

from __future__ import annotations

import filecmp
import os
import shutil
import stat
import threading
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.mounts import PlannedMount, Storage, choose_host_paths_for_volumes
from splitbrain.harness.compose.project_containers import RUN_FOLDER_NAME, Deployment, Instance
from splitbrain.harness.compose.project_model import FileDefinition, FileReference
from splitbrain.harness.containers.docker_engine import Engine, make_docker_labels_for_run, remove_container

MAX_COPIED_BYTES = 2_000_000_000
DEFAULT_FILE_MODE = 0o444
SECRETS_FOLDER = "/run/secrets"
CHOWN_SCRIPT = """
import os, sys
for folder, subfolders, files in os.walk("/folders"):
    for name in subfolders + files:
        os.lchown(os.path.join(folder, name), *map(int, sys.argv[1:]))
"""

DockerMount = dict[str, Any]
"""An element of `HostConfig.Mounts` in Docker's API.

Unlike an element of `HostConfig.Binds`, it never makes Docker create a missing source path on the host.
"""


class RunMounts:
    """Creates and holds the files that one run mounts into its containers, such as volumes, configs and secrets."""

    def __init__(self, deployment: Deployment, run_folder: Path, temporary_folder: Path) -> None:
        self._deployment = deployment
        self._plan = choose_host_paths_for_volumes(deployment)
        self._run_folder = run_folder
        self._temporary_folder = temporary_folder
        self._seeding_lock = threading.Lock()

    def locate(self, storage: Storage) -> Path:
        if storage.owner:
            return self._run_folder / "nodes" / storage.owner / "data" / storage.name
        return self._temporary_folder / "volumes" / storage.name

    def create_storages(self) -> None:
        """Creates the run's empty volumes, and its private copies of the host paths that services may write to.

        Raises `ClusterError` if a path cannot be copied.
        """
        originals = {storage.original for storage in self._plan.storages if storage.original}
        for storage in self._plan.storages:
            path = self.locate(storage)
            path.parent.mkdir(parents=True, exist_ok=True)
            if storage.original is None or not storage.original.exists():
                path.mkdir(exist_ok=True)
                continue
            # Results folders are left out of the copy. A project often mounts its whole folder, which may contain the
            # results of this run and of earlier runs.
            excluded = {*originals, self._run_folder, self._run_folder.parent, self._temporary_folder}
            try:
                copy_tree_preserving_ownership(storage.original, path, excluded - {storage.original})
            except OSError as error:
                raise ClusterError(
                    f"{storage.original} is mounted for writing, and cannot be copied: {error}."
                    " Mount it with `:ro`, or use a volume"
                ) from error

    def remove_unchanged_copies(self) -> None:
        """Deletes the run's copies of the user's mounted files, except for those that changed during the run.

        Call this after all containers are gone. The copies may contain secrets, such as a `.env` file, and the run's
        folder may be uploaded or attached to a bug report.
        """
        for storage in self._plan.storages:
            if not storage.owner or storage.original is None:
                continue
            root = self.locate(storage)
            for folder, _, names in os.walk(root):
                for copy in (Path(folder, name) for name in names):
                    # Delete the run's copy of a mounted file only if it still equals the user's original. A file that
                    # was created during the run has no original. `filecmp.cmp` then raises `OSError`, and the file is
                    # kept.
                    with suppress(OSError):
                        if filecmp.cmp(copy, storage.original / copy.relative_to(root)):
                            copy.unlink()

    def prepare_mounts(self, instance: Instance) -> list[DockerMount]:
        """Writes a container's configs and secrets to files, and returns all of its mounts except tmpfs mounts."""
        mounts = [
            _describe_bind(self._locate_source(mount), mount.target, read_only=mount.read_only)
            for mount in self._plan.mounts[instance]
        ]
        project, service = self._deployment.project, self._deployment.service_of(instance)
        for folder, references, definitions in (
            ("/", service.configs, project.configs),
            (SECRETS_FOLDER, service.secrets, project.secrets),
        ):
            for reference in references:
                target = PurePosixPath(folder, reference.target or reference.source)
                source = self._prepare_file(instance, target, reference, definitions[reference.source])
                mounts.append(_describe_bind(source, str(target), read_only=True))
        return mounts

    def _locate_source(self, mount: PlannedMount) -> Path:
        if isinstance(mount.source, Storage):
            return self.locate(mount.source) / mount.subpath
        # If the host path does not exist, an empty temporary folder is mounted instead. This avoids creating a folder
        # among the user's files.
        return mount.source if mount.source.exists() else self._temporary_folder / "empty"

    def _prepare_file(
        self, instance: Instance, target: PurePosixPath, reference: FileReference, definition: FileDefinition
    ) -> Path:
        """Returns the host file to mount for a Compose config or secret, and writes that file if necessary.

        If the definition points to an existing file, that file keeps its owner and mode, as it does in Compose.
        """
        if definition.file:
            return Path(definition.file)
        path = self._temporary_folder / "files" / f"{instance.service}-{instance.replica}" / target.relative_to("/")
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(definition.content, encoding="utf-8")
            mode = DEFAULT_FILE_MODE
            # The requested owner and mode are applied only if the harness runs as root, because chown(2) needs root.
            # Otherwise the file stays readable by everyone, so that the container can read it.
            if os.getuid() == 0:
                os.chown(path, reference.uid or 0, reference.gid or 0)
                mode = int(reference.mode, 8) if isinstance(reference.mode, str) else reference.mode or mode
            path.chmod(mode)
        return path

    def prepare_sources(self, engine: Engine, run_id: str, instance: Instance) -> None:
        """Creates the missing folders that a container mounts, and fills its empty volumes.

        Call this just before the container is created, because an earlier service may create a file that this container
        mounts.

        Raises `APIError` if Docker rejects a request.
        """
        self._seed_volumes(engine, run_id, instance)
        for source in map(self._locate_source, self._plan.mounts[instance]):
            if not source.exists():
                source.mkdir(parents=True, exist_ok=True)

    def _seed_volumes(self, engine: Engine, run_id: str, instance: Instance) -> None:
        """Fills each empty volume of a container with the files that the image has at the volume's mount point.

        Docker normally does this itself. But Splitbrain implements volumes as bind mounts, which Docker does not fill.
        So this method creates a temporary container that mounts the same folders as real volumes, which makes Docker
        fill them. The container is then removed without being started, and the files stay.
        """
        with self._seeding_lock:
            volumes = [
                _describe_volume_on_folder(self.locate(mount.source), mount.target)
                for mount in self._plan.mounts[instance]
                if mount.is_seeded and isinstance(mount.source, Storage)
            ]
            if not volumes:
                return
            container = engine.api.create_container(
                self._deployment.images[instance.service].image.id,
                entrypoint=["never-started"],
                labels=make_docker_labels_for_run(run_id),
                host_config=engine.api.create_host_config(mounts=volumes, network_mode="none", userns_mode="host"),
            )
            remove_container(engine, container["Id"])


def chown_folders_to_current_user(engine: Engine, python_image: str, run_id: str, folders: Sequence[Path]) -> None:
    """Makes the current user the owner of all files in these folders. Raises the errors of the Docker SDK.

    Changing the owner needs root, so it is done in a container.
    """
    mounts = [_describe_bind(folder, f"/folders/{index}", read_only=False) for index, folder in enumerate(folders)]
    container = engine.api.create_container(
        python_image,
        entrypoint=["python3", "-c", CHOWN_SCRIPT, str(os.getuid()), str(os.getgid())],
        user="0:0",
        labels=make_docker_labels_for_run(run_id),
        host_config=engine.api.create_host_config(
            mounts=mounts, network_mode="none", userns_mode="host", security_opt=["label=disable"]
        ),
    )
    try:
        engine.api.start(container["Id"])
        engine.api.wait(container["Id"])
    finally:
        remove_container(engine, container["Id"])


def _describe_bind(source: Path, target: str, *, read_only: bool) -> DockerMount:
    return {"Type": "bind", "Source": str(source), "Target": target, "ReadOnly": read_only}


def _describe_volume_on_folder(folder: Path, target: str) -> DockerMount:
    driver = {"Name": "local", "Options": {"type": "none", "o": "bind", "device": str(folder)}}
    return {"Type": "volume", "Target": target, "VolumeOptions": {"DriverConfig": driver}}


def _is_run_folder(folder: Path) -> bool:
    return RUN_FOLDER_NAME.match(folder.name) is not None


def copy_tree_preserving_ownership(source: Path, destination: Path, emptied: Collection[Path]) -> None:
    """Copies a file or a folder, keeping modes and times. Owners are kept too if the harness runs as root.

    The folders listed in `emptied`, and the results folders of test runs, are copied without their contents. Sockets,
    pipes and devices are skipped.

    Raises `OSError` if the copy fails or is too large.
    """
    copied_bytes = 0

    def copy_entry(original: Path, copy: Path, status: os.stat_result) -> None:
        nonlocal copied_bytes
        if stat.S_ISDIR(status.st_mode):
            copy.mkdir(exist_ok=True)
            for child in () if original in emptied or _is_run_folder(original) else original.iterdir():
                copy_entry(child, copy / child.name, child.lstat())
        elif stat.S_ISLNK(status.st_mode):
            copy.symlink_to(original.readlink())
        elif stat.S_ISREG(status.st_mode):
            copied_bytes += status.st_size
            if copied_bytes > MAX_COPIED_BYTES:
                raise OSError(f"it has more than {MAX_COPIED_BYTES / 1e9:g} GB")
            shutil.copyfile(original, copy)
        else:
            return
        if os.getuid() == 0:
            os.chown(copy, status.st_uid, status.st_gid, follow_symlinks=False)
        if not stat.S_ISLNK(status.st_mode):
            shutil.copystat(original, copy)

    copy_entry(source, destination, source.stat())
