"""Runs a node in a Docker container: creates, starts, signals and removes it, and copies its output to files.

A container keeps its address and its data across restarts. The harness attaches to the container's streams before each
start, so no output is lost or read twice. `ClusterNode` in `harness/nodes/` tracks whether the node is up.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.container_signals import ContainerProcess
from splitbrain.harness.clusters.container_stdio import STREAM_STDOUT, attach_to_container, read_stream_frames
from splitbrain.harness.clusters.process_node import append_newline_if_missing
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.container_launch import (
    ContainerLaunch,
    build_container_launch_settings,
    read_image_environment,
)
from splitbrain.harness.containers.container_options import ContainerOptions
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    DockerNetwork,
    Engine,
    format_engine_error,
    make_docker_labels_for_run,
    remove_container,
)
from splitbrain.harness.containers.images import Image
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.nodes.command_file import write_command
from splitbrain.harness.nodes.crashes.runtimes import rust
from splitbrain.harness.nodes.output import STDERR
from splitbrain.harness.process import tree
from splitbrain.harness.util.errors import HostError

# The exit status of a shell that cannot find a command, and of the dynamic loader if it cannot find a library.
EXIT_STATUS_NOT_FOUND = 127
MISSING_PACKAGE_HINT = (
    "the image {} lacks the program or library named above: add its Debian package to `packages` of the"
    " adapter, or name another image\n"
)
OUT_OF_MEMORY_MESSAGE = "the kernel killed it for lack of memory\n"

ROOT_CAPABILITIES = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "KILL", "SETGID", "SETUID"]
"""Many stores refuse to run as root. Their start scripts need these capabilities to fix ownership and switch users."""

PidChangeCallback = Callable[[str, int], None]
"""The callback receives (address, pid) whenever a container starts, and (address, 0) when the container exits."""


class ContainerSpec(msgspec.Struct, frozen=True):
    """Holds everything that is needed to create a node's container."""

    run_id: str
    image: Image
    network: DockerNetwork
    program: NodeProgram
    # The host folder that contains the socket of the fsync interception daemon. It is None if this node's fsync calls
    # are not intercepted.
    disk_socket_folder: Path | None = None
    # The Docker options from the node's Compose service. If this is None, default options are used.
    options: ContainerOptions | None = None
    # False for a Compose service that only runs once, such as a migration. Faults never affect such a container, so its
    # program is started directly instead of through `container_launcher.py`.
    is_node: bool = True


class ContainerNodeRuntime:
    """Implements `NodeRuntime` with a Docker container. Its methods block until Docker responds."""

    def __init__(
        self,
        engine: Engine,
        spec: ContainerSpec,
        on_error: Callable[[BaseException], None],
        on_pid_change: PidChangeCallback,
    ) -> None:
        """Prepares the node without creating a container. `on_error` is called if the output cannot be saved."""
        self.spec = spec
        self.node = spec.program.name
        self.address = spec.program.address
        # `pid` is the process id of the container's main process on Docker's host, or 0 before the first start.
        self.pid = 0
        self._engine = engine
        self._on_error = on_error
        self._on_pid_change = on_pid_change
        # `_process` is None before the container starts, or if this host cannot see the container's process.
        self._process: ContainerProcess | None = None
        self._output_drained = threading.Event()
        self._output_drained.set()
        self._exit_status: int | None = None
        self._container_id: str | None = None

    @property
    def is_created(self) -> bool:
        return self._container_id is not None

    @property
    def is_pid_visible(self) -> bool:
        return self._process is not None

    def set_program(self, program: NodeProgram) -> None:
        """Sets the program for the node's next start.

        If the program has changed, the old container is removed, so that the next start creates a new one. The node's
        data is kept.
        """
        if program == self.spec.program:
            return
        self.remove_container()
        self.spec = msgspec.structs.replace(self.spec, program=program, image=program.image or self.spec.image)

    def create_container(self) -> str:
        """Creates the container without starting it, and returns its id.

        Raises `APIError` if Docker rejects the request.
        """
        self._container_id = _create_node_container(self._engine, self.spec)
        return self._container_id

    def start(self) -> None:
        """Starts the container, and creates it first if necessary.

        Raises `APIError` if Docker rejects a request, and `ClusterError` if the container does not start.
        """
        container_id = self._container_id or self.create_container()
        self._close_process_handle()
        write_command(self.spec.program.folder, self.spec.program.command)
        append_newline_if_missing(self.spec.program.folder / self.spec.program.output)
        self._exit_status = None
        self._output_drained = threading.Event()
        output_fd = attach_to_container(self._engine, container_id)
        threading.Thread(
            target=self._copy_output_to_files,
            args=(container_id, output_fd, self._output_drained),
            name=f"log-{self.node}",
            daemon=True,
        ).start()
        try:
            self._engine.api.start(container_id)
        except sdk.APIError as error:
            reason = _explain_start_error(format_engine_error(error), self.spec)
            raise ClusterError(f"{self.node} could not be started: {reason}") from error
        self.pid = int(self._engine.api.inspect_container(container_id)["State"]["Pid"])
        if self.pid:
            with suppress(HostError):
                self._process = ContainerProcess(self.pid, container_id)
            self._on_pid_change(self.address, self.pid)

    def _close_process_handle(self) -> None:
        if self._process:
            self._process.close()
        self._process = None

    def _copy_output_to_files(self, container_id: str, output_fd: int, drained: threading.Event) -> None:
        """Copies the container's stdout and stderr to files, until the container exits.

        The output must be read continuously, or the node would eventually block when it writes.
        """
        program = self.spec.program
        try:
            with (
                (program.folder / program.output).open("ab", 0) as stdout,
                (program.folder / STDERR).open("ab", 0) as stderr,
            ):
                for stream, payload in read_stream_frames(output_fd):
                    file = stdout if stream == STREAM_STDOUT else stderr
                    file.write(payload)
            self._record_exit(container_id)
            drained.set()
        except OSError as error:
            self._on_error(ClusterError(f"the output of the nodes cannot be saved: {error}"))
        except BaseException as error:  # noqa: BLE001 - The main loop raises the error.
            self._on_error(error)

    def _record_exit(self, container_id: str) -> None:
        """Records the exit status of a container that has stopped. If the cause is known, adds it to the node's log."""
        try:
            state = self._engine.api.inspect_container(container_id)["State"]
        except sdk.RequestException:
            # The container cannot be inspected because it is being removed.
            return
        if not state.get("Running"):
            self._exit_status = _convert_exit_code(int(state.get("ExitCode") or 0))
            self._on_pid_change(self.address, 0)
        if state.get("OOMKilled"):
            self._append_to_stderr(OUT_OF_MEMORY_MESSAGE)
        if self._exit_status == EXIT_STATUS_NOT_FOUND and not self.spec.image.folders and not self.spec.options:
            self._append_to_stderr(MISSING_PACKAGE_HINT.format(self.spec.image.name))

    def _append_to_stderr(self, message: str) -> None:
        with (self.spec.program.folder / STDERR).open("ab") as stderr:
            stderr.write(message.encode())

    def send_signal(self, number: signal.Signals) -> None:
        """Sends a signal straight to the container's process, or through the Docker API if that is not possible.

        Raises `APIError` if Docker rejects the request.
        """
        if self._container_id is None or self._exit_status is not None:
            return
        if self._process:
            try:
                self._process.send_signal(number)
                # SIGKILL for a container's main process kills the whole container.
                # SIGSTOP and SIGCONT affect only one process, so they are sent to every process of the container.
                if number in {signal.SIGSTOP, signal.SIGCONT}:
                    tree.signal_process_tree(self.pid, number)
            except (HostError, PermissionError):
                # Sending the signal directly has failed, so from now on all signals go through Docker.
                self._close_process_handle()
            else:
                return
        self._send_signal_through_docker(self._container_id, number)

    def _send_signal_through_docker(self, container_id: str, number: signal.Signals) -> None:
        api = self._engine.api
        uses_kill = number not in {signal.SIGSTOP, signal.SIGCONT}
        try:
            if uses_kill:
                api.kill(container_id, number.name)
            elif number is signal.SIGSTOP:
                api.pause(container_id)
            elif self.is_stopped():
                api.unpause(container_id)
        except sdk.APIError as error:
            # Ignore the error if it only means that the container has just exited. After a kill request, Docker and
            # Podman both report this as HTTP 409. After a pause request, they use different status codes, so check the
            # error message instead.
            is_kill_conflict = uses_kill and error.status_code == HTTPStatus.CONFLICT
            if not is_kill_conflict and "is not running" not in str(error):
                raise

    def is_stopped(self) -> bool:
        """Returns whether the container is paused.

        Asks Docker if the harness cannot see the container's process. Raises `APIError` if that request fails.
        """
        if self._process:
            return tree.is_process_tree_stopped(self.pid)
        return bool(self._engine.api.inspect_container(self._container_id)["State"]["Paused"])

    def process_ids(self) -> set[int]:
        if not self._process or self._exit_status is not None:
            return set()
        return tree.descendant_pids(self.pid)

    def measure_layer(self) -> int:
        """Returns the size of the files that the container has changed. Raises `RequestException`."""
        found = self._engine.api.containers(all=True, size=True, filters={"id": self._container_id or "none"})
        return sum(container.get("SizeRw", 0) for container in found)

    def exit_status(self) -> int | None:
        return self._exit_status

    def await_exit(self, seconds: float) -> int | None:
        """Waits until the container has exited and all its output is saved, so that a restart cannot mix outputs."""
        return self._exit_status if self._output_drained.wait(seconds) else None

    def remove_container(self) -> None:
        """Kills and removes the container if it exists. Raises `ClusterError` if Docker cannot remove it."""
        if self._container_id is None:
            return
        try:
            remove_container(self._engine, self._container_id)
        except sdk.RequestException as error:
            raise ClusterError(f"{self.node}'s container could not be removed: {format_engine_error(error)}") from error
        finally:
            self._close_process_handle()
        self._container_id = None


def _create_node_container(engine: Engine, spec: ContainerSpec) -> str:
    """Creates the container of a node, and returns its id. Raises `APIError` if Docker rejects the request."""
    program, api = spec.program, engine.api
    options = spec.options or _choose_default_options(spec)
    launch = ContainerLaunch(program.command, dict(program.environment), {})
    if spec.is_node:
        launch = build_container_launch_settings(
            program.command,
            rust.enable_backtraces({**read_image_environment(engine, spec.image.id), **program.environment}),
            run_as=program.run_as if os.getuid() == 0 else "",
            data_folders=[_format_data_folder(program)],
            disk_socket_folder=spec.disk_socket_folder,
            stop_signal=options.stop_signal,
            stack_path=program.stack_file.path if program.stack_file else None,
            sdk_output=program.sdk_output,
        )
    host_options = {**options.host, "binds": {**options.host.get("binds", {}), **launch.binds}}
    host_config = api.create_host_config(
        network_mode=spec.network.name,
        # The harness saves the container's output itself, so Docker does not need to keep a copy.
        log_config={"type": "none"},
        # This turns off Docker's `userns-remap`, under which the container's user would not own the data folder.
        userns_mode="host",
        **host_options,
    )
    endpoint = api.create_endpoint_config(ipv4_address=program.address, aliases=list(options.aliases))
    container = api.create_container(
        image=spec.image.id,
        entrypoint=list(launch.command[:1]),
        command=list(launch.command[1:]),
        environment=launch.environment,
        name=f"{NAME_PREFIX}{spec.run_id}-{'' if spec.is_node else 'one-shot-'}{program.name}",
        labels=make_docker_labels_for_run(spec.run_id),
        host_config=host_config,
        networking_config=api.create_networking_config({spec.network.name: endpoint}),
        **options.container,
    )
    return str(container["Id"])


def _choose_default_options(spec: ContainerSpec) -> ContainerOptions:
    """Returns the Docker options for a node that has no Compose service. The root file system is read-only."""
    data_folder = _format_data_folder(spec.program)
    # Mount each host folder at the same path in the container, so that paths in the command line work unchanged.
    binds = {folder: {"bind": folder, "mode": "ro"} for folder in spec.image.folders}
    binds[data_folder] = {"bind": data_folder, "mode": "rw,z"}
    container_options = {
        "working_dir": data_folder,
        "hostname": spec.program.name,
        # The files that the node writes must belong to the user who runs the harness.
        "user": f"{os.getuid()}:{os.getgid()}",
    }
    host_options = {
        "binds": binds,
        # Docker mounts a tmpfs with noexec by default, but Java stores unpack JNI libraries there and load them.
        "tmpfs": dict.fromkeys(("/tmp", "/run", "/var/tmp"), "exec"),  # noqa: S108
        "cap_drop": ["ALL"],
        "cap_add": ROOT_CAPABILITIES if os.getuid() == 0 else [],
        "read_only": True,
        # SELinux is turned off for the container, because it would deny access to the mounted folders of the host.
        "security_opt": ["label=disable"] if spec.image.folders else [],
    }
    return ContainerOptions(container_options, host_options)


def _format_data_folder(program: NodeProgram) -> str:
    return str((program.folder / "data").absolute())


def _explain_start_error(docker_message: str, spec: ContainerSpec) -> str:
    """Returns advice if a container failed to start because its program is missing, or else Docker's message."""
    executable, image = spec.program.command[0], spec.image
    if spec.options or ("not found" not in docker_message and "no such file" not in docker_message):
        return docker_message
    if image.folders:
        return f"there is no program {executable} on this machine, or none that a container can see"
    return (
        f"the image {image.name} has no program {executable}: name another image in the adapter, add its Debian"
        " package to `packages`, or leave out `image`, `dockerfile` and `packages` to run what this machine has"
    )


def _convert_exit_code(docker_exit_code: int) -> int:
    """Converts Docker's code for death by signal N, which is 128 + N, into -N as `subprocess` reports it."""
    if 128 < docker_exit_code <= 128 + signal.NSIG:
        return 128 - docker_exit_code
    return docker_exit_code
