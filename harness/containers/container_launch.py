"""Starts a container's program through a launcher script, `harness/process/container_launcher.py`.

The launcher works in any image. It can install a seccomp filter that intercepts the program's file system calls.

A custom seccomp profile in Docker cannot do this job. It would replace Docker's default profile, and Docker 20.10 drops
the profile's `listenerPath`, which is needed to receive the intercepted calls.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.containers.docker_engine import Engine
from splitbrain.harness.containers.portable_python import copy_host_python_for_containers, portable_python_command
from splitbrain.harness.disk.syscall_interceptor_client import SOCKET_FILE_NAME
from splitbrain.harness.process import container_launcher, node_init_process, seccomp_launcher, setuid
from splitbrain.harness.stacks import (
    crash_tracer,
    exemptions,
    libdw,
    patch_mailbox,
    ptrace,
    symbolizer,
    traced_process,
    unwinder,
)
from splitbrain.harness.stacks.traced_process import WORKERS_SUFFIX

PYTHON_MOUNT_POINT = "/.splitbrain"
SOCKET_MOUNT_POINT = "/.splitbrain-disk"
STACK_MOUNT_POINT = "/.splitbrain-stack"
SDK_MOUNT_POINT = "/.splitbrain-assertions"
SDK_OUTPUT_VARIABLE = "ANTITHESIS_SDK_LOCAL_OUTPUT"
TRACER_MODULES = (crash_tracer, exemptions, libdw, patch_mailbox, ptrace, symbolizer, traced_process, unwinder)
LAUNCHER_MODULES = (container_launcher, node_init_process, seccomp_launcher, setuid, *TRACER_MODULES)


class ContainerLaunch(msgspec.Struct, frozen=True):
    """Holds the settings with which a container must be created. `binds` has the format of Docker's SDK."""

    command: tuple[str, ...]
    environment: dict[str, str]
    binds: dict[str, dict[str, str]]


def read_image_environment(engine: Engine, image_id: str) -> dict[str, str]:
    """Returns the variables that an image sets with ENV. Raises `APIError` if Docker rejects the request."""
    assignments = (engine.api.inspect_image(image_id).get("Config") or {}).get("Env") or []
    return {name: value for name, _, value in (assignment.partition("=") for assignment in assignments)}


def build_container_launch_settings(
    command: Sequence[str],
    environment: Mapping[str, str],
    *,
    run_as: str = "",
    data_folders: Sequence[str] = (),
    disk_socket_folder: Path | None = None,
    stop_signal: int = 0,
    stack_path: Path | None = None,
    sdk_output: Path | None = None,
) -> ContainerLaunch:
    """Returns the settings of a container that starts `command` through `container_launcher.py`.

    Args:
        command: The program and its arguments.
        environment: The environment variables, including those that the image sets.
        run_as: The user who runs `command`. If this is set, the container itself must start as root.
        data_folders: Folders in the container whose owner is changed to `run_as`.
        disk_socket_folder: A folder from `DiskDaemonClient.create_launcher_folder`. If this is set, the program's file
            system calls are intercepted.
        stop_signal: See `ContainerOptions`.
        stack_path: The node's `StackFile`, if crash stacks are on.
        sdk_output: The host's path for the local output of the Antithesis SDK. Its folder is mounted.

    Raises:
        ClusterError: The host's Python, which runs the launcher, cannot be copied.
    """
    binds = {str(copy_host_python_for_containers(LAUNCHER_MODULES)): {"bind": PYTHON_MOUNT_POINT, "mode": "ro,z"}}
    socket_path = ""
    if disk_socket_folder:
        binds[str(disk_socket_folder)] = {"bind": SOCKET_MOUNT_POINT, "mode": "ro,z"}
        socket_path = f"{SOCKET_MOUNT_POINT}/{SOCKET_FILE_NAME}"
    if stack_path:
        for suffix in ("", WORKERS_SUFFIX):
            binds[f"{stack_path}{suffix}"] = {"bind": STACK_MOUNT_POINT + suffix, "mode": "rw,z"}
        command = (node_init_process.STACK_FILE_OPTION, STACK_MOUNT_POINT, *command)
    if sdk_output:
        binds[str(sdk_output.parent)] = {"bind": SDK_MOUNT_POINT, "mode": "rw,z"}
        environment = {**environment, SDK_OUTPUT_VARIABLE: f"{SDK_MOUNT_POINT}/{sdk_output.name}"}
    # Keep LD_PRELOAD from affecting the launcher script that starts the store. A preloaded library such as jemalloc is
    # built for the image's C library, but the launcher runs with a copy of the host's C library. The launcher sets the
    # variable again for the store's program.
    ld_preload = environment.get("LD_PRELOAD", "")
    launcher_environment = dict(environment)
    if ld_preload:
        launcher_environment["LD_PRELOAD"] = ""
    launcher = portable_python_command(PYTHON_MOUNT_POINT, container_launcher)
    options = (socket_path, run_as, ld_preload, str(stop_signal), *data_folders, container_launcher.END_OF_OPTIONS)
    return ContainerLaunch((*launcher, *options, *command), launcher_environment, binds)
