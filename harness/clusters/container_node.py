"""Nodes as containers: made, started, killed and started again, with what they print kept in files all the while.

A container keeps its address and its data through a restart. What it prints is read through streams attached before each
start, so that nothing is missed or seen twice. Not here: which node is up (`harness/nodes/cluster_node.py`), and what is made of what they write.
"""

from __future__ import annotations

import os
import signal
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import msgspec
from docker.errors import APIError
from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.process_node import terminate_last_line
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    DockerNetwork,
    Engine,
    format_engine_error,
    labels_for_run,
    remove_container,
)
from splitbrain.harness.containers.images import Image
from splitbrain.harness.disk.daemon_client import CONTAINER_LAUNCHER_FOLDER
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.nodes.node_output import STDERR
from splitbrain.harness.process import tree
from splitbrain.harness.util.errors import HostError

STREAM_STDOUT = 1
NOT_LOADED = 127  # the exit status of a shell without the program, and of a program without a library
MAY_LACK = "the image {} lacks what is named above: add its Debian package to `packages` of the adapter, or name another image\n"
OUT_OF_MEMORY = b"the kernel killed it for lack of memory\n"

OF_ROOT = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "KILL", "SETGID", "SETUID"]
"""The rights by which a store's start script reads what others own, and goes on as another user: many refuse to run as root."""

Move = Callable[[str, int], None]
"""Told (address, process) whenever an address has another process behind it; 0: none."""


class ContainerSpec(msgspec.Struct, frozen=True):
    """All that a node's container is made from."""

    run_id: str
    image: Image
    network: DockerNetwork
    program: NodeProgram
    disk_socket_folder: Path | None = None  # what it finds as `INSIDE` of `harness/disk/daemon_client.py`


class ContainerMachine:
    """One node's container. See `Machine`; methods block for as long as the engine takes."""

    def __init__(
        self, engine: Engine, spec: ContainerSpec, broken: Callable[[BaseException], None], moved: Move
    ) -> None:
        """`broken` hears if what it prints cannot be kept."""
        self.spec = spec
        self.node, self.address = spec.program.name, spec.program.address
        self.pid = 0  # on the engine's machine; 0: none yet
        self._process: ContainerProcess | None = None  # None: not running, or out of this machine's sight
        self._engine, self._broken, self._moved = engine, broken, moved
        self._read = threading.Event()  # all that its last process printed is
        self._read.set()
        self._code: int | None = None
        self._id = ""

    def set_program(self, program: NodeProgram) -> None:
        """Another container takes its place, with the same data. Raises `ClusterError`."""
        if program == self.spec.program:
            return
        self.remove_container()
        self.spec = msgspec.structs.replace(self.spec, program=program, image=program.image or self.spec.image)

    def create_container(self) -> None:
        """Raises `APIError`."""
        self._id = _made(self._engine, self.spec)

    @property
    def is_pid_visible(self) -> bool:
        return self._process is not None

    def start(self) -> None:
        """Raises `APIError` or `ClusterError`."""
        if not self._id:
            self.create_container()
        self._let_go()
        terminate_last_line(self.spec.program.folder / self.spec.program.output)
        self._code, self._read = None, threading.Event()
        printed = attach_to_container(self._engine, self._id)
        threading.Thread(target=self._keep, args=(printed, self._read), name=f"log-{self.node}", daemon=True).start()
        try:
            self._engine.api.start(self._id)
        except APIError as error:
            raise ClusterError(
                f"{self.node} could not be started: {_refusal(format_engine_error(error), self.spec)}"
            ) from error
        self.pid = int(self._engine.api.inspect_container(self._id)["State"]["Pid"])
        if self.pid:
            with suppress(HostError):
                self._process = ContainerProcess(self.pid, self._id)
            self._moved(self.address, self.pid)

    def _let_go(self) -> None:
        if self._process:
            self._process.close()
        self._process = None

    def _keep(self, printed: int, read: threading.Event) -> None:
        """Writes what it prints to its files: a stream that nobody reads would stop it in the end."""
        folder = self.spec.program.folder
        try:
            with (folder / self.spec.program.output).open("ab", 0) as output, (folder / STDERR).open("ab", 0) as errors:
                for kind, content in read_stream_frames(printed):
                    (output if kind == STREAM_STDOUT else errors).write(content)
            self._note_end()
            read.set()
        except OSError as error:
            self._broken(ClusterError(f"what the nodes print cannot be kept: {error}"))
        except BaseException as error:  # noqa: BLE001 - handed on to the run loop, which raises it
            self._broken(error)

    def _note_end(self) -> None:
        """Its streams have ended: it was killed, or it died."""
        try:
            state = self._engine.api.inspect_container(self._id)["State"]
        except RequestException:
            return  # it is being removed
        if not state.get("Running"):
            self._code = _status(int(state.get("ExitCode") or 0))
            self._moved(self.address, 0)
        if state.get("OOMKilled"):
            self._add_words(OUT_OF_MEMORY)
        if self._code == NOT_LOADED and not self.spec.image.folders:
            self._add_words(MAY_LACK.format(self.spec.image.name).encode())

    def _add_words(self, words: bytes) -> None:
        """Adds to what the node wrote to its standard error."""
        with (self.spec.program.folder / STDERR).open("ab") as errors:
            errors.write(words)

    def send_signal(self, number: signal.Signals) -> None:
        """Raises `APIError`."""
        if not self._id or self._code is not None:
            return
        if self._process:
            try:
                self._process.send_signal(number)
                if number in {signal.SIGSTOP, signal.SIGCONT}:
                    tree.signal_tree(self.pid, number)  # all that it has started, which dies with it by itself
            except (HostError, PermissionError):
                self._let_go()  # this user may not: the engine can
            else:
                return
        api = self._engine.api
        by_engine = {signal.SIGSTOP: api.pause, signal.SIGCONT: api.unpause}.get(number)
        try:
            if by_engine is None:
                api.kill(self._id, number.name)
            elif number is signal.SIGSTOP or self.is_stopped():
                by_engine(self._id)
        except APIError as error:
            # The container may have just exited. Docker and Podman word that differently for a kill, but both answer
            # 409. For a pause they use the same words, but Podman answers 500.
            kill_conflict = by_engine is None and error.status_code == HTTPStatus.CONFLICT
            if not kill_conflict and "is not running" not in str(error):
                raise

    def is_stopped(self) -> bool:
        """By the kernel's word, or the engine's where this machine cannot see the process. Raises `APIError`."""
        if self._process:
            return tree.is_tree_stopped(self.pid)
        return bool(self._engine.api.inspect_container(self._id)["State"]["Paused"])

    def process_ids(self) -> set[int]:
        if not self._process or self._code is not None:
            return set()
        return tree.descendant_pids(self.pid) or {self.pid}  # an image without Python has no first process of ours

    def exit_status(self) -> int | None:
        return self._code

    def await_exit(self, seconds: float) -> int | None:
        """All that it printed is read before it may print again."""
        return self._code if self._read.wait(seconds) else None

    def remove_container(self) -> None:
        """Kills and removes it. May be called twice, and before it was made."""
        if self._id:
            try:
                remove_container(self._engine, self._id)
            except RequestException as error:
                raise ClusterError(
                    f"{self.node}'s container could not be removed: {format_engine_error(error)}"
                ) from error
            finally:
                self._let_go()
            self._id = ""

    @property
    def is_created(self) -> bool:
        """Whether the engine has it."""
        return bool(self._id)


def _made(engine: Engine, spec: ContainerSpec) -> str:
    """Makes a container, and returns its id. Raises `APIError`."""
    program = spec.program
    data = str((program.folder / "data").absolute())
    # Under the paths that they have here, so that a command line means the same here and there.
    binds = {folder: {"bind": folder, "mode": "ro"} for folder in spec.image.folders}
    reports = (
        {str(spec.disk_socket_folder): {"bind": CONTAINER_LAUNCHER_FOLDER, "mode": "rw,z"}}
        if spec.disk_socket_folder
        else {}
    )
    api = engine.api
    made = api.create_container(
        image=spec.image.id,
        entrypoint=list(program.command[:1]),
        command=list(program.command[1:]),
        environment=dict(program.environment),
        working_dir=data,
        name=f"{NAME_PREFIX}{spec.run_id}-{program.name}",
        hostname=program.name,
        user=f"{os.getuid()}:{os.getgid()}",  # what a node writes belongs to whoever runs the harness
        labels=labels_for_run(spec.run_id),
        host_config=api.create_host_config(
            network_mode=spec.network.name,
            binds={**binds, **reports, data: {"bind": data, "mode": "rw,z"}},
            # The container's own. Libraries are unpacked there (JNI), which the engine would not let run.
            tmpfs=dict.fromkeys(("/tmp", "/run", "/var/tmp"), "exec"),  # noqa: S108
            log_config={"type": "none"},  # the streams are read here; the engine need not keep them too
            cap_drop=["ALL"],
            cap_add=OF_ROOT if os.getuid() == 0 else [],
            read_only=True,
            security_opt=["label=disable"] if binds else [],  # SELinux would hide this machine's files
            userns_mode="host",  # an engine with `userns-remap` would take the data away from the user of above
        ),
        networking_config=api.create_networking_config(
            {spec.network.name: api.create_endpoint_config(ipv4_address=program.address)}
        ),
    )
    return str(made["Id"])


def _refusal(words: str, spec: ContainerSpec) -> str:
    """What an engine says that started nothing; most often the program is missing."""
    program, image = spec.program.command[0], spec.image
    if "not found" not in words and "no such file" not in words:
        return words
    if image.folders:
        return f"there is no program {program} on this machine, or none that a container can see"
    return (
        f"the image {image.name} has no program {program}: name another image in the adapter, add its Debian package to"
        " `packages`, or leave out `image`, `dockerfile` and `packages` to run what this machine has"
    )


def _status(code: int) -> int:
    """An exit status as processes have it: engines add 128 to the number of a signal."""
    return 128 - code if 128 < code <= 128 + signal.NSIG else code


def attach_to_container(engine: Engine, container: str, *, stdin: bool = False) -> int:
    """A file descriptor from which what a container prints can be read, and with `stdin` it can be written to."""
    parameters = {"stdin": int(stdin), "stdout": 1, "stderr": 1, "stream": 1, "logs": 0}
    attached = engine.api.attach_socket(container, params=parameters)
    file = os.dup(attached.fileno())
    os.set_blocking(file, True)
    # The SDK hands out a file over the socket of a connection of its own; closing the file alone keeps the socket.
    below = getattr(attached, "_sock", None)
    attached.close()
    if below is not None:
        below.close()
    return file


def read_stream_frames(file: int) -> Iterator[tuple[int, bytes]]:
    """What an attached container prints until it ends: the engine's frames (one byte of kind, three of nothing, four of length)."""
    with suppress(OSError), open(file, "rb") as stream:
        while len(head := stream.read(8)) == 8:
            kind, length = struct.unpack(">BxxxL", head)
            yield kind, stream.read(length)


class ContainerProcess:
    """The process of a running container, as this machine sees it.

    It is held by a pidfd, which can never refer to another process. Its control group proves that it is the container's: an
    engine in another namespace of processes counts them differently than this machine.
    """

    def __init__(self, pid: int, container: str) -> None:
        """Takes hold of the process. Raises `HostError` if it is gone, out of sight, or not proved to be the container's."""
        try:
            self._handle = os.pidfd_open(pid)
        except (OSError, AttributeError) as error:  # a Python that was built on an old system does not have it
            raise HostError(f"process {pid} cannot be reached from here: {error}") from error
        self.pid = pid
        if not _belongs(pid, container):
            self.close()
            raise HostError(f"process {pid} of this machine is not known to be that of container {container[:12]}")

    def send_signal(self, number: signal.Signals) -> None:
        """Sends a signal. Raises `HostError` if the kernel refuses; a process that has ended is no error."""
        try:
            signal.pidfd_send_signal(self._handle, number)
        except ProcessLookupError:
            return
        except OSError as error:
            raise HostError(f"{number.name} to process {self.pid}: {error.strerror}") from error

    def close(self) -> None:
        """Lets go of the process. May be called twice."""
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1


def _belongs(pid: int, container: str) -> bool:
    """Whether a process is in a container: Docker and Podman name its control group after the container's id."""
    try:
        groups = Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False
    return bool(container) and container in groups
