"""Runs Compose projects of different shapes in Docker: a static binary, an etcd cluster, and a web service."""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import select
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from splitbrain.harness.adapter_check.conformance import AdapterCheckResult, run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import list_steps
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.compose_cluster import open_compose_cluster
from splitbrain.harness.clusters.docker_cluster import open_docker_cluster
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.compose import service_images
from splitbrain.harness.compose.create_mounts import chown_folders_to_current_user
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.containers.container_launch import SDK_MOUNT_POINT
from splitbrain.harness.containers.docker_engine import NAME_PREFIX
from splitbrain.harness.containers.images import ensure_image_from_debian_packages
from splitbrain.harness.containers.store_image import PACKAGES_REPOSITORY
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.topology import Topology
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.cli import RunCli
from tests.support.harness.real_time_polling import wait_until
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.docker, pytest.mark.slow, pytest.mark.usefixtures("compose_program", "cache")]
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="only root can inspect the processes of another user")

PROJECTS = Path(__file__).with_name("projects")
PYTHON_PACKAGES = ("python3", "python3-redis", "redis-server", "redis-tools")
# A busy machine starts containers slowly. The tests must not fail for that.
TIME_SCALE = "    time_scale = 3\n"


@pytest.fixture(scope="session")
def notes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a copy of the example with its program. As a session fixture, this uses Go's usual build cache."""
    if shutil.which("go") is None:
        pytest.skip("needs Go to build the example")
    folder = shutil.copytree(ROOT / "examples" / "compose", tmp_path_factory.mktemp("example") / "notes")
    environment = {**os.environ, "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "-o", "notes", "main.go"], cwd=folder, env=environment, check=True)
    return Path(folder)


@pytest.fixture
def python_image(engine: Any) -> str:
    return ensure_debian_image(engine, PYTHON_PACKAGES)


def ensure_debian_image(engine: Any, packages: tuple[str, ...]) -> str:
    try:
        return ensure_image_from_debian_packages(engine, PACKAGES_REPOSITORY, packages, print)
    except ClusterError as error:
        pytest.skip(f"no image can be built from Debian packages: {error}")


def open_project(adapter_file: Path, run_folder: Path) -> RealCluster:
    adapter = find_and_set_up_adapter(str(adapter_file), "current", {"cluster": "local", "seed": 1}, print)
    run_folder.mkdir(parents=True)
    node_ids = Topology(adapter.capabilities.roles).node_ids
    return open_compose_cluster(node_ids=node_ids, adapter=adapter, folder=run_folder, workers=2, say=print)


def write_project(folder: Path, compose_text: str, roles: str, body: str = "") -> Path:
    (folder / "compose.yaml").write_text(compose_text)
    header = "from splitbrain.systems import *\nclass Project(System):\n    compose = 'compose.yaml'\n"
    (folder / "project.py").write_text(f"{header}    roles = {roles}\n{TIME_SCALE}{body}")
    return folder / "project.py"


def hash_files(folder: Path) -> dict[Path, str]:
    paths = [path for path in folder.rglob("*") if "__pycache__" not in path.parts]
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else "" for path in paths}


@pytest.fixture
def users_volume(engine: Any) -> Iterator[Any]:
    volume = engine.volumes.create(f"splitbrain-test-{secrets.token_hex(4)}")
    yield volume
    volume.remove(force=True)


def test_project_starts_and_leaves_the_users_things_alone(
    engine: Any, notes: Path, users_volume: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    project = tmp_path / "project"
    (project / "uploads").mkdir(parents=True)
    (project / "uploads" / ".env").write_text("PASSWORD=secret")
    tag = f"splitbrain-test-{secrets.token_hex(4)}"
    text = f"""
services:
  format: {{image: {tag}, command: format, volumes: ["data:/var/lib/notes"]}}
  storage:
    build: {json.dumps(str(notes))}
    image: {tag}
    container_name: {tag}
    command: storage
    stop_signal: SIGHUP
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["data:/var/lib/notes", "./uploads:/uploads", "./missing:/missing"]
    healthcheck: {{test: [CMD, /notes, health]}}
    depends_on: {{format: {{condition: service_completed_successfully}}}}
volumes:
  data: {{external: true, name: {users_volume.name}}}
"""
    adapter_file = write_project(project, text, "{'storage': Role(port=8080)}")
    files_before = hash_files(project)
    with closing(open_project(adapter_file, tmp_path / "run")) as cluster:
        container = engine.containers.get(f"{NAME_PREFIX}{cluster.backend.run_id}-storage")
        assert "the services run in Docker, not on the cluster `local`" in capsys.readouterr().out
        assert not container.attrs["HostConfig"]["PortBindings"]
        data = tmp_path / "run/nodes/storage/data"
        writable = {mount["Source"] for mount in container.attrs["Mounts"] if mount["RW"]}
        stack_file = cluster.nodes["storage"].stack_file
        writable -= {str(stack_file.path), str(stack_file.workers_path)}
        writable -= {mount["Source"] for mount in container.attrs["Mounts"] if mount["Destination"] == SDK_MOUNT_POINT}
        assert writable == {str(data / name) for name in ("var-lib-notes", "uploads", "missing")}
        volume = data / "var-lib-notes"
        assert volume.stat().st_uid == 1000
        assert (data / "uploads" / ".env").exists()
        with cluster.nodes["storage"].kill_then_restart():
            pass
        wait_until(lambda: cluster.nodes["storage"].is_serving)
        cluster.nodes["storage"].request_shutdown()
        assert cluster.nodes["storage"].await_exit() == -signal.SIGHUP
        assert cluster.nodes["storage"].stop_signal_name == "SIGHUP"
    assert sorted(path.name for path in volume.iterdir()) == ["Dockerfile", "log"]
    assert not (data / "uploads" / ".env").exists()
    assert hash_files(project) == files_before
    assert engine.images.list(tag) == []
    assert engine.containers.list(all=True, filters={"name": cluster.backend.run_id}) == []


@pytest.mark.thorough
def test_names_resolve_while_a_node_is_down_and_health_is_checked_after_restarts(
    engine: Any, python_image: str, tmp_path: Path
) -> None:
    text = f"""
services:
  db:
    image: {python_image}
    command: sh -c 'touch /tmp/started; exec python3 -m http.server 80'
    networks: {{default: {{aliases: [db.internal]}}}}
    volumes: [state:/state]
    healthcheck: {{test: "test ! -e /state/ill || ! touch /state/checked"}}
  worker: {{image: {python_image}, command: sleep 9999, scale: 2}}
volumes: {{state: }}
"""
    adapter_file = write_project(tmp_path, text, "{'db': Role(port=80)}")
    with closing(open_project(adapter_file, tmp_path / "runs" / "run")) as cluster:
        db, state = cluster.nodes["db"], tmp_path / "runs/run/nodes/db/data/state"
        worker = engine.containers.get(f"{NAME_PREFIX}{cluster.backend.run_id}-worker1")

        def look_up(name: str) -> list[str]:
            script = f"import socket; print(*sorted({{info[4][0] for info in socket.getaddrinfo({name!r}, 1)}}))"
            return worker.exec_run(["python3", "-c", script], stderr=False).output.decode().split()

        with db.kill_then_restart():
            assert look_up("db") == look_up("db.internal") == [db.address]
            assert look_up("worker") == [cluster.nodes[name].address for name in ("worker1", "worker2")]
            assert look_up("unknown.invalid") == []
            (state / "ill").touch()
        wait_until(lambda: (state / "checked").exists() and cluster.context.accepts_connections("db"))
        cluster.context.update_serving_nodes()
        assert not db.is_serving
        (state / "ill").unlink()
        wait_until(lambda: db.is_serving)


@pytest.mark.thorough
def test_undeclared_one_shot_is_not_reported_as_a_crash(python_image: str, tmp_path: Path) -> None:
    text = f"""
services:
  db: {{image: {python_image}, command: python3 -m http.server 80}}
  job: {{image: {python_image}, command: "sh -c 'until test -e /state/go; do sleep 1; done'", volumes: [/state]}}
"""
    adapter_file = write_project(tmp_path, text, "{'db': Role(port=80)}")
    with closing(open_project(adapter_file, tmp_path / "runs" / "run")) as cluster:
        (tmp_path / "runs/run/nodes/job/data/state/go").touch()

        def has_reported_exit() -> bool:
            return any(getattr(report, "kind", "") == "process-exited" for report in cluster.poll(cluster.now()))

        with pytest.raises(ClusterError, match=r"job has exited with 0: .*one_shot"):
            wait_until(has_reported_exit)


@pytest.mark.thorough
@needs_root
def test_user_takes_over_the_files_of_containers(engine: Any, python_image: str, tmp_path: Path) -> None:
    (tmp_path / "data" / "private").mkdir(mode=0o700, parents=True)
    (tmp_path / "data" / "private" / "file").touch()
    for path in (tmp_path / "data").rglob("*"):
        os.chown(path, 999, 999)
    chown_folders_to_current_user(engine, python_image, secrets.token_hex(4), [tmp_path / "data"])
    assert [path.stat().st_uid for path in (tmp_path / "data").rglob("*")] == [os.getuid()] * 2


@pytest.mark.thorough
def test_missing_image_is_not_pulled(tmp_path: Path) -> None:
    adapter_file = write_project(tmp_path, "services: {db: {image: splitbrain-absent:1}}", "{'db': Role()}")
    with pytest.raises(ClusterError, match="Get them with: docker pull splitbrain-absent:1"):
        open_project(adapter_file, tmp_path / "run")


@pytest.mark.thorough
def test_roles_of_an_ordinary_adapter_have_their_own_images_users_and_ports(
    engine: Any, python_image: str, tmp_path: Path
) -> None:
    (tmp_path / "mixed.py").write_text(f"""
import sys
from splitbrain.systems import Role, System
class Mixed(System):
    roles = {{"a": Role(port=7001, image={python_image!r}, run_as="nobody"), "b": Role(port=7002)}}
    def command(self, node, nodes):
        return ["python3" if node.role == "a" else sys.executable, "-m", "http.server", node.port]
{TIME_SCALE}""")
    adapter = find_and_set_up_adapter(str(tmp_path / "mixed.py"), "current", {"cluster": "docker", "seed": 1}, print)
    with closing(
        open_docker_cluster(node_ids=("a", "b"), adapter=adapter, folder=tmp_path, workers=2, say=print)
    ) as run:
        images = [engine.containers.get(f"{NAME_PREFIX}{run.backend.run_id}-{node}").image.id for node in "ab"]
        assert images == [engine.images.get(python_image).id, adapter.image.id]
        owners = [(tmp_path / "nodes" / node / "data").stat().st_uid for node in "ab"]
        assert owners == [os.getuid() or 65534, os.getuid()]


def run_project(adapter_file: Path, faults: str, out: Path, *options: str) -> RunResult:
    plan = Plan(
        system=str(adapter_file),
        faults=tuple(faults.split(",")),
        options=options,
        seconds=20.0,
        rate=30.0,
        concurrency=6,
        out=str(out),
    )
    return run_plan(plan, SilentProgress())


def assert_survives(result: RunResult, *fault_types: str) -> None:
    """Requires a pass in which the faults took effect. How many operations succeed depends on the machine's speed."""
    problems = [finding for finding in result.findings if finding.outcome != Outcome.PASS]
    assert [finding for finding in problems if finding.check != Check.PASS_CRITERION] == [], result.reasons
    steps = [json.loads(line) for line in Path(result.run, "faults.jsonl").read_bytes().splitlines()]
    effective = {step["family"] for step in steps if step["phase"] == FaultPhase.TOOK_EFFECT}
    assert effective >= set(fault_types)


@pytest.mark.thorough
@needs_root
def test_static_binary_survives_holds(notes: Path, tmp_path: Path) -> None:
    assert_survives(run_project(notes / "notes.py", "hold,hold:kill", tmp_path, "SYNC=always"), "hold")


@pytest.mark.thorough
@needs_root
def test_power_cut_finds_the_missing_fsync_in_a_static_binary(notes: Path, tmp_path: Path) -> None:
    result = run_project(notes / "notes.py", "power:storage", tmp_path)
    assert result.outcome == Outcome.VIOLATION, result.reasons


@pytest.mark.thorough
@needs_root
@pytest.mark.parametrize("fault_type", ["power", "crash"])
def test_static_binary_that_syncs_survives(notes: Path, tmp_path: Path, fault_type: str) -> None:
    assert_survives(run_project(notes / "notes.py", f"{fault_type}:storage", tmp_path, "SYNC=always"), fault_type)


@pytest.mark.thorough
@needs_root
def test_new_adapter_with_a_client_in_go_finds_the_missing_fsync(
    splitbrain: RunCli, notes: Path, tmp_path: Path
) -> None:
    """The service returns each note as it was sent, so the starter client needs no change."""
    arguments = ("new", "system", "store", "--compose", str(notes / "compose.yaml"), "--client", "go")
    assert splitbrain(*arguments, cwd=tmp_path).returncode == 0
    result = run_project(tmp_path / "store.py", "power:storage", tmp_path / "results")
    assert result.outcome == Outcome.VIOLATION, result.reasons


def create_adapter(splitbrain: RunCli, compose_file: Path, folder: Path) -> Path:
    """Does what a user does: runs `new` next to the project, and replaces the placeholders with a client."""
    project = shutil.copytree(compose_file.parent, folder / "project")
    assert splitbrain("new", "system", "store", "--compose", f"project/{compose_file.name}", cwd=folder).returncode == 0
    start, _ = (folder / "store.py").read_text().split("    # Fill in the client.")
    (folder / "store.py").write_text(f"import base64, dataclasses\n{start}{(project / 'client.txt').read_text()}")
    return folder / "store.py"


@pytest.mark.thorough
def test_etcd_cluster_survives(
    splitbrain: RunCli, engine: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCD_IMAGE", ensure_debian_image(engine, ("etcd-server", "etcd-client")))
    adapter_file = create_adapter(splitbrain, PROJECTS / "etcd" / "docker-compose.yml", tmp_path)
    files_before = hash_files(tmp_path / "project")
    assert_survives(run_project(adapter_file, "partition,power", tmp_path / "results"), "partition", "power")
    assert hash_files(tmp_path / "project") == files_before


@pytest.mark.thorough
def test_web_service_survives(
    splitbrain: RunCli, python_image: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BASE_IMAGE", python_image)
    adapter_file = create_adapter(splitbrain, PROJECTS / "web" / "compose.yaml", tmp_path)
    result = run_project(adapter_file, "kill:redis,partition:web/redis", tmp_path / "results")
    assert_survives(result, "kill", "partition")


@pytest.fixture
def users_server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def write_localhost_project(folder: Path, notes: Path, port: int, body: str = "") -> Path:
    """Writes a project that publishes `port`, and whose clients use localhost, as those of Kafka may."""
    text = f"""
services:
  format: {{build: {json.dumps(str(notes))}, command: format, volumes: ["data:/var/lib/notes"]}}
  storage:
    extends: format
    command: storage
    ports: ["{port}:8080"]
    depends_on: {{format: {{condition: service_completed_successfully}}}}
volumes: {{data: }}
"""
    client = f"""
    def send(self, node, *request):
        import dataclasses
        return http_request(dataclasses.replace(node, host="localhost", port={port}), *request)
    def read(self, node, key):
        response = self.send(node, "GET", "/" + key)
        return response.content.decode() if response.status == 200 else None
    def write(self, node, key, value):
        assert self.send(node, "PUT", "/" + key, value.encode()).status == 200
"""
    return write_project(folder, text, "{'storage': Role(port=8080)}", client + body)


def check_project(adapter_file: Path, step_description: str) -> AdapterCheckResult:
    adapter = find_and_set_up_adapter(str(adapter_file), "current", {"cluster": "local", "seed": 1}, print)
    steps = [step for step in list_steps() if step.description == step_description]
    return run_adapter_check(adapter, open_compose_cluster, print, steps)


def format_begin_that_connects(server: socket.socket) -> str:
    return f"""
    def begin(self, nodes):
        import socket
        run_in_container(nodes[0], ["/notes", "health"])
        socket.socket().connect_ex({server.getsockname()})
"""


def test_clients_of_localhost_stay_in_the_test(notes: Path, users_server: socket.socket, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as unpublished:
        body = "    compose = Compose('compose.yaml', host_ports=[])" + format_begin_that_connects(unpublished)
        adapter_file = write_localhost_project(tmp_path, notes, users_server.getsockname()[1], body)
        result = check_project(adapter_file, "writing and reading values")
        assert result.has_passed, result
        assert select.select([users_server, unpublished], [], [], 0)[0] == []
        assert f"127.0.0.1:{unpublished.getsockname()[1]} were refused" in "".join(result.notes)
        assert "were not checked" not in "".join(result.notes)


@pytest.mark.thorough
def test_run_refuses_host_connections_by_default(notes: Path, users_server: socket.socket, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as helper:
        body = format_begin_that_connects(helper)
        adapter_file = write_localhost_project(tmp_path, notes, users_server.getsockname()[1], body)
        result = run_project(adapter_file, "stop", tmp_path / "results")
        assert_survives(result, "stop")
        assert select.select([users_server, helper], [], [], 0)[0] == []
        assert f"127.0.0.1:{helper.getsockname()[1]} were refused" in "".join(result.caveats)


@pytest.mark.thorough
def test_adapter_check_drops_the_responses_of_a_published_port(
    notes: Path, users_server: socket.socket, tmp_path: Path
) -> None:
    body = """
    def write(self, node, key, value):
        try:
            self.send(node, "PUT", "/" + key, value.encode())
        except Exception as error:
            raise NotDone("no response") from error
"""
    adapter_file = write_localhost_project(tmp_path, notes, users_server.getsockname()[1], body)
    (finding,) = check_project(adapter_file, "dropping responses").findings
    assert "only its response was lost" in finding.problem


@pytest.mark.thorough
def test_set_up_commands_pass_text_and_report_failures(splitbrain: RunCli, python_image: str, tmp_path: Path) -> None:
    text = f"services: {{db: {{image: '{python_image}', command: python3 -m http.server 80, scale: 2}}}}"
    body = """
    def begin(self, nodes):
        name = run_in_container(nodes["db"][0], ["cat", "/etc/hostname"])
        run_in_container(nodes["db"][1], ["sh", "-c", "cat; exit 3"], stdin=f"cannot follow {name}")
"""
    process = splitbrain("try", str(write_project(tmp_path, text, "{'db': Role(port=80)}", body)))
    output = " ".join((process.stdout + process.stderr).split())
    assert "sh exited with 3 in db2: cannot follow db-1" in output
    assert "--nodes" not in output


@pytest.mark.thorough
def test_platform_is_passed_to_builds_and_verified(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Without BuildKit, Compose ignores the platform. So the built image cannot show that it was passed."""
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    text = "services: {a: {build: ., image: a, platform: linux/arm64}, b: {image: a, platform: linux/s390x}}"
    adapter_file = write_project(tmp_path, text, "{'a': Role()}")
    with mock.patch.object(service_images, "build_images", wraps=service_images.build_images) as build:
        find_and_set_up_adapter(str(adapter_file), "current", {"cluster": "local", "seed": 1}, print)
    assert build.call_args.args[0]["services"]["a"]["platform"] == "linux/arm64"
    assert "b has `platform: linux/s390x`, but runs an image for" in capsys.readouterr().out
