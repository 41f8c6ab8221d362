"""Tests container nodes against a fake Docker engine: their output, exit statuses, signals and removal."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator
from io import FileIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from docker.api.client import APIClient
from docker.errors import APIError, NotFound
from requests import Response

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters import docker_cluster
from splitbrain.harness.clusters.cleanup_steps import run_cleanup_steps
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.container_node import ContainerNodeRuntime, ContainerSpec
from splitbrain.harness.clusters.container_signals import ContainerProcess
from splitbrain.harness.clusters.container_stdio import read_stream_frames
from splitbrain.harness.clusters.docker_cluster import DockerBackend
from splitbrain.harness.containers.container_launch import LAUNCHER_MODULES, PYTHON_MOUNT_POINT
from splitbrain.harness.containers.docker_engine import DockerNetwork
from splitbrain.harness.containers.images import Image
from splitbrain.harness.containers.portable_python import copy_host_python_for_containers
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.util.errors import HostError

pytestmark = pytest.mark.usefixtures("cache")

IMAGE = Image(id="sha256:1d", name="store:7")


def encode_frame(kind: int, content: bytes) -> bytes:
    return struct.pack(">BxxxL", kind, len(content)) + content


def make_program(folder: Path) -> NodeProgram:
    return NodeProgram("n1", "10.0.0.11", ("store",), {}, folder, "events.jsonl")


@pytest.mark.parametrize("chunk_size", [1, 3, 8, 9, 1000])
def test_frames_are_reassembled_from_chunks_of_any_size(chunk_size: int) -> None:
    read_fd, write_fd = os.pipe()
    sent = encode_frame(1, b'{"a":1}\n{"b"') + encode_frame(2, b"words\n") + encode_frame(1, b":2}\n\n")

    def write_in_chunks() -> None:
        for offset in range(0, len(sent), chunk_size):
            os.write(write_fd, sent[offset : offset + chunk_size])
        os.close(write_fd)

    writer = threading.Thread(target=write_in_chunks)
    writer.start()
    assert list(read_stream_frames(read_fd)) == [(1, b'{"a":1}\n{"b"'), (2, b"words\n"), (1, b":2}\n\n")]
    writer.join()


class ScriptedEngine:
    """Stands in for Docker. It records the calls it receives, and the test scripts the container's output."""

    def __init__(self, pid: int = 0) -> None:
        self.api = self
        self.calls: list[str] = []
        self.state: dict[str, Any] = {"Pid": pid, "Running": True, "Paused": False}
        self.output_fd = -1
        for call in ("kill", "pause", "unpause", "start"):
            setattr(self, call, lambda *_, call=call: self.calls.append(call))

    def create_host_config(self, *_: Any, **__: Any) -> None:
        """Ignores the configuration, which the tests with a real engine cover."""

    create_networking_config = create_endpoint_config = create_host_config

    def create_container(self, **_: Any) -> dict[str, str]:
        return {"Id": "5d1f" * 16}

    def inspect_image(self, _: str) -> dict[str, Any]:
        return {"Config": {"Env": None}}

    def inspect_container(self, _: str) -> dict[str, Any]:
        return {"State": self.state}

    def remove_container(self, _id: str, **_: Any) -> None:
        raise NotFound('404 Client Error: Not Found ("No such container: 5d1f")')

    def attach_socket(self, *_: Any, **__: Any) -> FileIO:
        read_fd, self.output_fd = os.pipe()
        return FileIO(read_fd)

    def exit_with_output(self, content: bytes, code: int) -> None:
        os.write(self.output_fd, content)
        self.state = {"Pid": 0, "Running": False, "Paused": False, "ExitCode": code}
        os.close(self.output_fd)


class ContainerUnderTest:
    """Holds a container on a fake engine, and records the container's callbacks."""

    def __init__(self, folder: Path, engine: ScriptedEngine, image: Image = IMAGE) -> None:
        self.engine = engine
        self.pid_changes: list[tuple[str, int]] = []
        self.has_reported_error = threading.Event()
        program = make_program(folder)
        network = DockerNetwork(name="x", id="1", subnet="10.0.0.0/24", interface="br-x")
        spec = ContainerSpec(run_id="r", image=image, network=network, program=program)
        self.container = ContainerNodeRuntime(
            engine,
            spec,
            lambda _: self.has_reported_error.set(),
            lambda address, pid: self.pid_changes.append((address, pid)),
        )


@pytest.fixture
def node(tmp_path: Path) -> ContainerUnderTest:
    return ContainerUnderTest(tmp_path, ScriptedEngine())


def test_output_is_saved_across_restarts(node: ContainerUnderTest, tmp_path: Path) -> None:
    """If a kill tears the last line, the first line of the next process must still start on a new line."""
    container, engine = node.container, node.engine
    container.start()
    assert (container.exit_status(), container.await_exit(0.01)) == (None, None)
    engine.exit_with_output(encode_frame(1, b'{"kind":"ready"}\n{"ki') + encode_frame(2, b"first words\n"), 137)
    assert container.await_exit(10) == container.exit_status() == -9
    container.start()
    assert container.exit_status() is None
    engine.exit_with_output(encode_frame(1, b'{"kind":"ready"}\n') + encode_frame(2, b"last words\n"), 2)
    assert container.await_exit(10) == 2
    assert (tmp_path / "events.jsonl").read_bytes() == b'{"kind":"ready"}\n{"ki\n{"kind":"ready"}\n'
    assert (tmp_path / "stderr.log").read_bytes() == b"first words\nlast words\n"
    assert not node.has_reported_error.is_set()


def test_pid_changes_are_reported_at_start_and_exit(node: ContainerUnderTest) -> None:
    node.engine.state["Pid"] = 77
    node.container.start()
    node.engine.exit_with_output(b"", 0)
    node.container.await_exit(10)
    assert node.pid_changes == [("10.0.0.11", 77), ("10.0.0.11", 0)]


def test_oom_kill_is_noted_in_stderr(node: ContainerUnderTest, tmp_path: Path) -> None:
    node.container.start()
    os.write(node.engine.output_fd, encode_frame(2, b"working\n"))
    node.engine.state = {"Running": False, "ExitCode": 137, "OOMKilled": True}
    os.close(node.engine.output_fd)
    node.container.await_exit(10)
    assert (tmp_path / "stderr.log").read_text() == "working\nthe kernel killed it for lack of memory\n"


def test_missing_library_adds_a_hint_about_packages_to_stderr(node: ContainerUnderTest, tmp_path: Path) -> None:
    node.container.start()
    node.engine.exit_with_output(encode_frame(2, b"store: error while loading shared libraries: libz.so.1\n"), 127)
    assert node.container.await_exit(10) == 127
    *_, last = (tmp_path / "stderr.log").read_text().splitlines()
    assert last.startswith("the image store:7 lacks the program or library named above: add its Debian package")


@pytest.mark.parametrize(
    "folders, docker_message, expected_message",
    [
        (
            (),
            'exec: "store": executable file not found in $PATH: unknown',
            "the image store:7 has no program store: name",
        ),
        (("/usr",), 'exec: "store": stat /x: no such file or directory', "there is no program store on this machine"),
        ((), "no space left on device", "n1 could not be started: no space left on device"),
    ],
)
def test_failed_start_is_explained_and_the_container_can_still_be_signalled(
    tmp_path: Path, folders: tuple[str, ...], docker_message: str, expected_message: str
) -> None:
    engine = ScriptedEngine()

    def make_failing_call(docker_message: str) -> Callable[..., None]:
        def raise_api_error(*_: Any) -> None:
            raise APIError(docker_message, explanation=docker_message)

        return raise_api_error

    engine.start, engine.kill = (
        make_failing_call(docker_message),
        make_failing_call("Cannot kill container: 5d1f: Container 5d1f is not running"),
    )
    node = ContainerUnderTest(tmp_path, engine, Image("sha256:1d", "store:7", folders))
    with pytest.raises(ClusterError, match=re.escape(expected_message)):
        node.container.start()
    node.container.send_signal(signal.SIGTERM)


def test_host_folders_are_mounted_read_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = ContainerUnderTest(tmp_path, ScriptedEngine(), Image("sha256:1d", "of this machine", ("/opt", "/usr")))
    host_config: dict[str, Any] = {}
    monkeypatch.setattr(ScriptedEngine, "create_host_config", lambda _, **options: host_config.update(options))
    node.container.create_container()
    assert "DAC_OVERRIDE" in host_config["cap_add"] or os.getuid(), "root must be able to read the files of other users"
    assert host_config["binds"] == {
        str(copy_host_python_for_containers(LAUNCHER_MODULES)): {"bind": PYTHON_MOUNT_POINT, "mode": "ro,z"},
        "/opt": {"bind": "/opt", "mode": "ro"},
        "/usr": {"bind": "/usr", "mode": "ro"},
        f"{tmp_path}/data": {"bind": f"{tmp_path}/data", "mode": "rw,z"},
    }


def test_exception_in_the_output_thread_is_reported(node: ContainerUnderTest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.container, "_record_exit", lambda _: int("no number"))
    node.container.start()
    node.engine.exit_with_output(encode_frame(1, b"{}\n"), 0)
    assert node.has_reported_error.wait(10)
    assert node.container.await_exit(0.01) is None


@pytest.fixture
def unrelated_process() -> Iterator[subprocess.Popen[bytes]]:
    """Yields a host process whose pid the fake engine claims for the container."""
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


@pytest.mark.parametrize("has_pidfd", [True, False], ids=["with pidfd", "without pidfd"])
def test_signals_go_through_docker_if_the_pid_is_not_the_containers(
    tmp_path: Path, unrelated_process: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, *, has_pidfd: bool
) -> None:
    """An engine in another PID namespace reports pids that can belong to unrelated processes on this host."""
    if not has_pidfd:
        monkeypatch.setattr("splitbrain.harness.process.pidfd.SYS_PIDFD_OPEN", -1)
    node = ContainerUnderTest(tmp_path, ScriptedEngine(unrelated_process.pid))
    container = node.container
    container.start()
    for number in (signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL):
        container.send_signal(number)
        node.engine.state["Paused"] = number is signal.SIGSTOP
    assert node.engine.calls == ["start", "pause", "unpause", "kill"]
    assert unrelated_process.poll() is None


@pytest.mark.parametrize(
    "cgroups",
    [
        "12:memory:/docker/{id}\n1:name=systemd:/docker/{id}\n0::/system.slice/containerd.service\n",
        "0::/system.slice/docker-{id}.scope\n",
        "0::/../../machine.slice/libpod-{id}.scope/container\n",
    ],
    ids=["Docker, version 1", "Docker, version 2", "Podman, seen from another container"],
)
def test_container_process_is_identified_by_its_cgroup(cgroups: str, monkeypatch: pytest.MonkeyPatch) -> None:
    container_id, other_id = "5d1f" * 16, "77aa" * 16
    monkeypatch.setattr(Path, "read_text", lambda *_, **__: cgroups.format(id=container_id))
    with contextlib.closing(ContainerProcess(os.getpid(), container_id)) as process:
        assert process.pid == os.getpid()
    for wrong_id in (other_id, ""):
        with pytest.raises(HostError, match=f"process {os.getpid()} of this machine is not known to belong"):
            ContainerProcess(os.getpid(), wrong_id)


@pytest.mark.parametrize("paused", [True, False])
def test_paused_state_comes_from_docker_if_the_process_is_not_visible(
    node: ContainerUnderTest, *, paused: bool
) -> None:
    node.container.start()
    node.engine.state["Paused"] = paused
    assert node.container.is_stopped() is paused


def test_container_that_is_not_running_gets_no_signal(node: ContainerUnderTest) -> None:
    node.container.send_signal(signal.SIGKILL)
    node.container.start()
    node.engine.exit_with_output(b"", 0)
    node.container.await_exit(10)
    node.container.send_signal(signal.SIGKILL)
    assert node.engine.calls == ["start"]


def test_removing_a_container_that_is_already_gone_succeeds(node: ContainerUnderTest) -> None:
    node.container.start()
    node.engine.exit_with_output(b"", 0)
    node.container.remove_container()
    assert not node.container.is_created


def test_container_runs_as_the_host_user_without_userns_remap(
    node: ContainerUnderTest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With `userns-remap`, Docker would start the node as another user, who cannot write the node's data."""
    api = APIClient(base_url="unix:///nowhere", version="1.41")
    sent: dict[str, Any] = {}
    monkeypatch.setattr(api, "create_container_from_config", lambda config, *_: sent.update(config) or {"Id": "5d1f"})
    monkeypatch.setattr(api, "inspect_image", node.engine.inspect_image)
    monkeypatch.setattr(node.engine, "api", api)
    node.container.create_container()
    assert sent["HostConfig"]["UsernsMode"] == "host"
    assert sent["User"] == f"{os.getuid()}:{os.getgid()}"
    assert f"{tmp_path}/data:{tmp_path}/data:rw,z" in sent["HostConfig"]["Binds"]
    monkeypatch.undo()
    api.close()


@pytest.mark.parametrize("does_bridge_appear", [True, False])
def test_placeholder_container_keeps_podmans_bridge_alive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, does_bridge_appear: bool
) -> None:
    """Netavark creates a bridge for the first container on a network, and removes it with the last container."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    started: list[dict[str, Any]] = []
    removed: list[str] = []

    def create_placeholder(image: str, **options: Any) -> Any:
        assert image == "tools", "the image of a store may lack `sleep`"
        return SimpleNamespace(id="placeholder", start=lambda: started.append(options))

    engine: Any = SimpleNamespace(
        networks=SimpleNamespace(create=lambda *_, **__: SimpleNamespace(id="net")),
        containers=SimpleNamespace(create=create_placeholder),
        api=SimpleNamespace(
            remove_container=lambda container, **_: removed.append(container), remove_network=removed.append
        ),
        close=lambda: None,
    )
    monkeypatch.setattr(docker_cluster, "is_bridge_on_host", lambda _: bool(started) and does_bridge_appear)
    monkeypatch.setattr(DockerBackend, "_take_control_of_bridge", lambda *_: None)
    monkeypatch.setattr(docker_cluster, "ensure_node_image", lambda *_: "tools")
    backend = DockerBackend(engine, IMAGE, tmp_path, ReportQueue(), print)
    try:
        if does_bridge_appear:
            backend.set_up_infrastructure(1)
        else:
            with pytest.raises(
                ClusterError, match=r"networks are not on this machine.*runs without root.*Podman older"
            ):
                backend.set_up_infrastructure(1)
    finally:
        run_cleanup_steps(backend.teardown_steps())
    assert [options["network"] for options in started] == [f"splitbrain-{backend.run_id}"]
    assert removed == ["placeholder", "net"]
    assert list((tmp_path / "splitbrain" / "runs").iterdir()) == []


def container_whose_engine_refuses_signals(folder: Path, status: int, message: str) -> ContainerNodeRuntime:
    response = Response()
    response.status_code = status

    def raise_api_error(*_: Any) -> None:
        raise APIError(message, response=response, explanation=message)

    engine: Any = ScriptedEngine()
    engine.kill = engine.pause = raise_api_error
    container = ContainerUnderTest(folder, engine).container
    container.create_container()
    return container


@pytest.mark.parametrize(
    "number, status, message",
    [
        (signal.SIGKILL, 409, "cannot kill container: 5d1f: container 5d1f is not running"),
        (signal.SIGKILL, 409, "can only kill running containers. 5d1f is in state exited: container state improper"),
        (signal.SIGSTOP, 409, "container 5d1f is not running"),
        (signal.SIGSTOP, 500, '"exited" is not running, can\'t pause: container state improper'),
    ],
    ids=["Docker kill", "Podman kill", "Docker pause", "Podman pause"],
)
def test_signal_to_a_container_that_has_just_exited_is_not_an_error(
    tmp_path: Path, number: signal.Signals, status: int, message: str
) -> None:
    container_whose_engine_refuses_signals(tmp_path, status, message).send_signal(number)


def test_kill_that_fails_for_another_reason_raises_the_error(tmp_path: Path) -> None:
    with pytest.raises(APIError, match="permission denied"):
        container_whose_engine_refuses_signals(tmp_path, 500, "permission denied").send_signal(signal.SIGKILL)
