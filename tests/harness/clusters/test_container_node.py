"""Containers as the engine has them: what they print, cut out of its stream, and who gets a signal."""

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
from splitbrain.harness.clusters import docker_cluster as docker_cluster
from splitbrain.harness.clusters.cleanup_steps import run_cleanup_steps
from splitbrain.harness.clusters.container_node import (
    ContainerMachine,
    ContainerProcess,
    ContainerSpec,
    read_stream_frames,
)
from splitbrain.harness.clusters.docker_cluster import DockerBackend
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.containers.docker_engine import DockerNetwork
from splitbrain.harness.containers.images import Image
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.util.errors import HostError

IMAGE = Image(id="sha256:1d", name="store:7")


def framed(kind: int, content: bytes) -> bytes:
    return struct.pack(">BxxxL", kind, len(content)) + content


def program_in(folder: Path) -> NodeProgram:
    return NodeProgram("n1", "10.0.0.11", ("store",), {}, folder, "events.jsonl")


@pytest.mark.parametrize("step", [1, 3, 8, 9, 1000])
def test_frames_come_out_whole_however_they_arrive(step: int) -> None:
    reading, writing = os.pipe()
    sent = framed(1, b'{"a":1}\n{"b"') + framed(2, b"words\n") + framed(1, b":2}\n\n")

    def write() -> None:
        for at in range(0, len(sent), step):
            os.write(writing, sent[at : at + step])
        os.close(writing)

    writer = threading.Thread(target=write)
    writer.start()
    assert list(read_stream_frames(reading)) == [(1, b'{"a":1}\n{"b"'), (2, b"words\n"), (1, b":2}\n\n")]
    writer.join()


class Engine:
    """Stands for an engine whose containers print what a test says, and remembers what it was asked for."""

    def __init__(self, pid: int = 0) -> None:
        self.api = self
        self.asked: list[str] = []
        self.state: dict[str, Any] = {"Pid": pid, "Running": True, "Paused": False}
        self.says = -1  # the end of a pipe at which the container's output is written
        for call in ("kill", "pause", "unpause", "start"):
            setattr(self, call, lambda *_, call=call: self.asked.append(call))

    def create_host_config(self, *_: Any, **__: Any) -> None:
        """What a container is made with, which tests with a real engine see."""

    create_networking_config = create_endpoint_config = create_host_config

    def create_container(self, **_: Any) -> dict[str, str]:
        return {"Id": "5d1f" * 16}

    def inspect_container(self, _: str) -> dict[str, Any]:
        return {"State": self.state}

    def remove_container(self, _id: str, **_: Any) -> None:
        raise NotFound('404 Client Error: Not Found ("No such container: 5d1f")')

    def attach_socket(self, *_: Any, **__: Any) -> FileIO:
        reading, self.says = os.pipe()
        return FileIO(reading)

    def end(self, content: bytes, code: int) -> None:
        """The container prints this and ends."""
        os.write(self.says, content)
        self.state = {"Pid": 0, "Running": False, "Paused": False, "ExitCode": code}
        os.close(self.says)


class Watched:
    """A container, and what became of it."""

    def __init__(self, folder: Path, engine: Engine, image: Image = IMAGE) -> None:
        self.engine = engine
        self.moved: list[tuple[str, int]] = []
        self.broken = threading.Event()
        program = program_in(folder)
        network = DockerNetwork(name="x", id="1", subnet="10.0.0.0/24", interface="br-x")
        spec = ContainerSpec(run_id="r", image=image, network=network, program=program)
        made: Any = engine
        self.container = ContainerMachine(
            made, spec, lambda _: self.broken.set(), lambda address, pid: self.moved.append((address, pid))
        )


@pytest.fixture
def watched(tmp_path: Path) -> Watched:
    return Watched(tmp_path, Engine())


def test_what_a_node_prints_is_kept_through_its_restarts(watched: Watched, tmp_path: Path) -> None:
    """Also if a kill tears its last line: the first one of the next process stands in a line of its own."""
    container, engine = watched.container, watched.engine
    container.start()
    assert (container.exit_status(), container.await_exit(0.01)) == (None, None)
    engine.end(framed(1, b'{"kind":"ready"}\n{"ki') + framed(2, b"first words\n"), 137)
    assert container.await_exit(10) == container.exit_status() == -9
    container.start()
    assert container.exit_status() is None
    engine.end(framed(1, b'{"kind":"ready"}\n') + framed(2, b"last words\n"), 2)
    assert container.await_exit(10) == 2
    assert (tmp_path / "events.jsonl").read_bytes() == b'{"kind":"ready"}\n{"ki\n{"kind":"ready"}\n'
    assert (tmp_path / "stderr.log").read_bytes() == b"first words\nlast words\n"
    assert not watched.broken.is_set()


def test_an_address_is_where_its_process_is(watched: Watched) -> None:
    watched.engine.state["Pid"] = 77
    watched.container.start()
    watched.engine.end(b"", 0)
    watched.container.await_exit(10)
    assert watched.moved == [("10.0.0.11", 77), ("10.0.0.11", 0)]


def test_a_node_that_took_too_much_memory_says_so(watched: Watched, tmp_path: Path) -> None:
    watched.container.start()
    os.write(watched.engine.says, framed(2, b"working\n"))
    watched.engine.state = {"Running": False, "ExitCode": 137, "OOMKilled": True}
    os.close(watched.engine.says)
    watched.container.await_exit(10)
    assert (tmp_path / "stderr.log").read_text() == "working\nthe kernel killed it for lack of memory\n"


def test_a_node_without_a_library_says_what_brings_it(watched: Watched, tmp_path: Path) -> None:
    watched.container.start()
    watched.engine.end(framed(2, b"store: error while loading shared libraries: libz.so.1\n"), 127)
    assert watched.container.await_exit(10) == 127
    *_, last = (tmp_path / "stderr.log").read_text().splitlines()
    assert last.startswith("the image store:7 lacks what is named above: add its Debian package to `packages`")


@pytest.mark.parametrize(
    "folders, said, words",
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
def test_a_container_that_cannot_be_started_says_why_and_does_not_keep_the_cluster_from_closing(
    tmp_path: Path, folders: tuple[str, ...], said: str, words: str
) -> None:
    engine = Engine()

    def refuse(said: str) -> Callable[..., None]:
        def call(*_: Any) -> None:
            raise APIError(said, explanation=said)

        return call

    engine.start, engine.kill = refuse(said), refuse("Cannot kill container: 5d1f: Container 5d1f is not running")  # type: ignore[attr-defined]
    watched = Watched(tmp_path, engine, Image("sha256:1d", "store:7", folders))
    with pytest.raises(ClusterError, match=re.escape(words)):
        watched.container.start()
    watched.container.send_signal(signal.SIGTERM)


def test_this_machines_folders_are_there_for_reading(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made = Watched(tmp_path, Engine(), Image("sha256:1d", "of this machine", ("/opt", "/usr")))
    asked: dict[str, Any] = {}
    monkeypatch.setattr(Engine, "create_host_config", lambda _, **options: asked.update(options))
    made.container.create_container()
    assert "DAC_OVERRIDE" in asked["cap_add"] or os.getuid(), "root reads what belongs to others there, as it does here"
    assert asked["binds"] == {
        "/opt": {"bind": "/opt", "mode": "ro"},
        "/usr": {"bind": "/usr", "mode": "ro"},
        f"{tmp_path}/data": {"bind": f"{tmp_path}/data", "mode": "rw,z"},
    }


def test_a_mistake_in_the_reading_thread_is_handed_on(watched: Watched, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watched.container, "_note_end", lambda: int("no number"))
    watched.container.start()
    watched.engine.end(framed(1, b"{}\n"), 0)
    assert watched.broken.wait(10)
    assert watched.container.await_exit(0.01) is None


@pytest.fixture
def innocent() -> Iterator[subprocess.Popen[bytes]]:
    """A process of this machine that has the number which the engine gives to a node."""
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


@pytest.mark.parametrize("has_handles", [True, False], ids=["", "a Python without handles of processes"])
def test_a_signal_goes_to_a_process_only_if_it_is_the_containers(
    tmp_path: Path, innocent: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, *, has_handles: bool
) -> None:
    """An engine in another namespace of processes, as one that is used from a container, gives numbers that mean nothing here."""
    if not has_handles:
        monkeypatch.delattr("os.pidfd_open")
    watched = Watched(tmp_path, Engine(innocent.pid))
    container = watched.container
    container.start()
    for number in (signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL):
        container.send_signal(number)
        watched.engine.state["Paused"] = number is signal.SIGSTOP
    assert watched.engine.asked == ["start", "pause", "unpause", "kill"]
    assert innocent.poll() is None


@pytest.mark.parametrize(
    "groups",
    [
        "12:memory:/docker/{id}\n1:name=systemd:/docker/{id}\n0::/system.slice/containerd.service\n",
        "0::/system.slice/docker-{id}.scope\n",
        "0::/../../machine.slice/libpod-{id}.scope/container\n",
    ],
    ids=["Docker, version 1", "Docker, version 2", "Podman, seen from another container"],
)
def test_a_process_is_known_by_its_control_group(groups: str, monkeypatch: pytest.MonkeyPatch) -> None:
    ours, other = "5d1f" * 16, "77aa" * 16
    monkeypatch.setattr(Path, "read_text", lambda *_, **__: groups.format(id=ours))
    with contextlib.closing(ContainerProcess(os.getpid(), ours)) as process:
        assert process.pid == os.getpid()
    for wrong in (other, ""):
        with pytest.raises(HostError, match=f"process {os.getpid()} of this machine is not known to be"):
            ContainerProcess(os.getpid(), wrong)


@pytest.mark.parametrize("paused", [True, False])
def test_a_process_out_of_sight_is_stopped_if_the_engine_says_so_when_asked(watched: Watched, *, paused: bool) -> None:
    watched.container.start()
    watched.engine.state["Paused"] = paused
    assert watched.container.is_stopped() is paused


def test_a_process_that_has_ended_gets_no_signal(watched: Watched) -> None:
    watched.container.send_signal(signal.SIGKILL)  # it was never started
    watched.container.start()
    watched.engine.end(b"", 0)
    watched.container.await_exit(10)
    watched.container.send_signal(signal.SIGKILL)
    assert watched.engine.asked == ["start"]


def test_a_node_whose_container_was_removed_by_hand_does_not_keep_the_cluster_from_closing(watched: Watched) -> None:
    watched.container.start()
    watched.engine.end(b"", 0)
    watched.container.remove_container()
    assert not watched.container.is_created


def test_containers_keep_the_users_of_this_machine(
    watched: Watched, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With `userns-remap` the engine would start them as others, who may not write the nodes' data."""
    api = APIClient(base_url="unix:///nowhere", version="1.41")
    sent: dict[str, Any] = {}
    monkeypatch.setattr(api, "create_container_from_config", lambda config, *_: sent.update(config) or {"Id": "5d1f"})
    monkeypatch.setattr(watched.engine, "api", api)
    watched.container.create_container()
    assert sent["HostConfig"]["UsernsMode"] == "host"
    assert sent["User"] == f"{os.getuid()}:{os.getgid()}"
    assert sent["HostConfig"]["Binds"] == [f"{tmp_path}/data:{tmp_path}/data:rw,z"]
    monkeypatch.undo()
    api.close()


@pytest.mark.parametrize("has_bridge_then", [True, False])
def test_podmans_bridge_is_kept_by_a_container_that_does_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_bridge_then: bool
) -> None:
    """Netavark makes a bridge with the first container on it, and removes it with the last."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    started: list[dict[str, Any]] = []
    removed: list[str] = []

    def create(image: str, **options: Any) -> Any:
        assert image == "tools", "that of a store may have no `sleep`"
        return SimpleNamespace(id="keeper", start=lambda: started.append(options))

    engine: Any = SimpleNamespace(
        networks=SimpleNamespace(create=lambda *_, **__: SimpleNamespace(id="net")),
        containers=SimpleNamespace(create=create),
        api=SimpleNamespace(
            remove_container=lambda container, **_: removed.append(container), remove_network=removed.append
        ),
        close=lambda: None,
    )
    monkeypatch.setattr(docker_cluster, "host_sees", lambda _: bool(started) and has_bridge_then)
    monkeypatch.setattr(DockerBackend, "_take_control", lambda *_: None)
    monkeypatch.setattr(docker_cluster, "ensure_image", lambda *_: "tools")
    stand = DockerBackend(engine, IMAGE, tmp_path, ReportQueue(), print)
    try:
        if has_bridge_then:
            stand.set_up_infrastructure(1)
        else:
            with pytest.raises(
                ClusterError, match=r"networks are not on this machine.*runs without root.*Podman older"
            ):
                stand.set_up_infrastructure(1)
    finally:
        run_cleanup_steps(stand.teardown_steps())
    assert [options["network"] for options in started] == [f"splitbrain-{stand.run_id}"]
    assert removed == ["keeper", "net"]
    assert list((tmp_path / "splitbrain" / "runs").iterdir()) == []


def container_whose_engine_refuses_signals(folder: Path, status: int, message: str) -> ContainerMachine:
    response = Response()
    response.status_code = status

    def refuse(*_: Any) -> None:
        raise APIError(message, response=response, explanation=message)

    engine: Any = Engine()
    engine.kill = engine.pause = refuse
    container = Watched(folder, engine).container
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
def test_a_signal_to_a_container_that_has_just_exited_is_no_error(
    tmp_path: Path, number: signal.Signals, status: int, message: str
) -> None:
    container_whose_engine_refuses_signals(tmp_path, status, message).send_signal(number)


def test_a_kill_that_fails_for_another_reason_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(APIError, match="permission denied"):
        container_whose_engine_refuses_signals(tmp_path, 500, "permission denied").send_signal(signal.SIGKILL)
