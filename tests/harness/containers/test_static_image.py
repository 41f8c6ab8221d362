"""Tests faults in an image that holds only a static Go program: no Python, no shell, no C library and no users."""

from __future__ import annotations

import errno
import json
import os
import secrets
import shutil
import signal
import stat
import subprocess
import tarfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.clusters.docker_cluster import open_docker_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.containers.container_launch import build_container_launch_settings, read_image_environment
from splitbrain.harness.containers.docker_engine import (
    create_network,
    make_docker_labels_for_run,
    remove_container,
    remove_network,
)
from splitbrain.harness.containers.images import import_rootfs_as_image
from splitbrain.harness.disk import syscall_interceptor_client
from splitbrain.harness.disk.disk_fault_interface import SyncFault, TrapMode, TrapSpec
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.process.clock import call_on_each_process_clock
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.faketime import CLOCK_REALTIME
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.harness.containers.static_store.static_adapters import PORT, send_request
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until

pytestmark = [
    pytest.mark.docker,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("go") is None, reason="needs Go to build the store"),
    pytest.mark.skipif(os.getuid() != 0, reason="only root can inspect the processes of another user"),
    pytest.mark.usefixtures("cache"),
]

STORE_FOLDER = Path(__file__).with_name("static_store")
ADAPTERS_FILE = STORE_FOLDER / "static_adapters.py"
UID, GID = 1234, 5678
DAY_SECONDS = 86_400


@pytest.fixture(scope="module")
def image(engine: Any, tmp_path_factory: pytest.TempPathFactory, go_cache: str) -> Iterator[str]:
    """Yields an image with the store, and with an absolute symbolic link /link to /var/lib/store."""
    folder = tmp_path_factory.mktemp("image")
    environment = {**os.environ, "CGO_ENABLED": "0", "GOCACHE": go_cache}
    subprocess.run(["go", "build", "-o", folder / "store", STORE_FOLDER / "store.go"], env=environment, check=True)
    (folder / "store").chmod(0o755)
    (folder / "link").symlink_to("/var/lib/store")
    with tarfile.open(folder / "rootfs.tar", "w") as tar:
        tar.add(folder / "store", "store")
        tar.add(folder / "link", "link")
    tag = f"splitbrain-static-test:{secrets.token_hex(4)}"
    import_rootfs_as_image(engine, folder / "rootfs.tar", tag, ["ENV LD_PRELOAD=/store"])
    yield tag
    engine.images.remove(tag, force=True)


@pytest.fixture(scope="session")
def go_cache() -> str:
    """Returns Go's usual build cache. As a session fixture, this runs before `cache` redirects XDG_CACHE_HOME."""
    return subprocess.run(["go", "env", "GOCACHE"], capture_output=True, text=True, check=True).stdout.strip()


class StoreContainer:
    """Runs the store as Compose would: as a user without privileges, with a writable root and with nested volumes."""

    def __init__(self, engine: Any, image: str, folder: Path) -> None:
        self.data = folder / "data"
        for volume in ("main", "other volume"):
            (self.data / volume).mkdir(parents=True, mode=0o700)
            os.chown(self.data / volume, UID, GID)
        self._outside = folder / "outside"
        self._outside.mkdir()
        os.chown(self._outside, UID, GID)
        with (folder / "disks.log").open("ab") as error_log:
            self.disks = DiskDaemonClient(error_log, pytest.fail)
        self._engine, self._image = engine, image
        self._run_id = secrets.token_hex(4)
        self._network = create_network(engine, self._run_id)
        self._container: Any = None

    def create(self, log_folder: str, sync_mode: str) -> None:
        launch = build_container_launch_settings(
            ["/store", str(PORT), log_folder, sync_mode],
            read_image_environment(self._engine, self._image),
            disk_socket_folder=self.disks.create_launcher_folder("db", self.data),
        )
        volumes = {
            str(self.data / "main"): {"bind": "/var/lib/store"},
            str(self.data / "other volume"): {"bind": "/var/lib/store/more files"},
            str(self._outside): {"bind": "/var/lib/store/outside"},
        }
        self._container = self._engine.containers.create(
            self._image,
            entrypoint=list(launch.command),
            environment=launch.environment,
            volumes=launch.binds | volumes,
            user=f"{UID}:{GID}",
            working_dir="/var/lib",
            cap_drop=["ALL"],
            network=self._network.name,
            labels=make_docker_labels_for_run(self._run_id),
        )

    def start(self) -> None:
        self._container.start()
        self._container.reload()

    def start_and_await_serving(self) -> None:
        self.start()
        wait_until(self._is_serving)

    def _is_serving(self) -> bool:
        self._container.reload()
        assert self._container.status == "running", self.read_output()
        try:
            return bool(self.request("id"))
        except OSError:
            return False

    def request(self, request: str) -> str:
        address = self._container.attrs["NetworkSettings"]["Networks"][self._network.name]["IPAddress"]
        return send_request(address, request, TIMEOUT_SECONDS)

    def read_output(self) -> str:
        return self._container.logs().decode()

    def cut_power(self) -> dict[str, Any]:
        self.disks.prepare_power_cut("db")
        self._container.kill()
        self._container.wait()
        return self.disks.cut_power("db", 0)

    def close(self) -> None:
        if self._container:
            remove_container(self._engine, self._container.id)
        remove_network(self._engine, self._network.id)
        self.disks.close()


@pytest.fixture
def store(engine: Any, image: str, tmp_path: Path) -> Iterator[StoreContainer]:
    with closing(StoreContainer(engine, image, tmp_path)) as container:
        yield container


def read_modes_and_owners(folder: Path) -> dict[Path, tuple[str, int, int]]:
    statuses = {path: path.lstat() for path in folder.rglob("*")}
    return {path: (stat.filemode(status.st_mode), status.st_uid, status.st_gid) for path, status in statuses.items()}


@pytest.mark.parametrize(
    "log_folder, sync_mode, surviving_value",
    [
        ("/var/lib/store/wal", "never", ""),
        ("/var/lib/store/wal", "fsync", "acknowledged"),
        pytest.param("/link/wal", "dsync", "acknowledged", marks=pytest.mark.thorough),
    ],
)
def test_power_cut_loses_only_unsynced_writes(store, log_folder, sync_mode, surviving_value):
    store.create(log_folder, sync_mode)
    store.start_and_await_serving()
    store.disks.start_tracking_syncs("db")
    assert store.request("put key acknowledged") == "ok"
    modes_and_owners = read_modes_and_owners(store.data)
    losses = store.cut_power()
    assert losses["paths"] == ([] if surviving_value else ["main/wal/log"])
    assert read_modes_and_owners(store.data) == modes_and_owners
    store.start_and_await_serving()
    assert store.request("get key") == surviving_value


@pytest.mark.thorough
@pytest.mark.parametrize("log_folder", ["/var/lib/store/wal", "store/wal", "/link/wal"])
def test_crash_point_fires_and_is_named_by_the_path_on_the_host(store, log_folder):
    store.create(log_folder, "fsync")
    store.disks.arm_trap("db", TrapSpec(TrapMode.BEFORE, only="rename main/wal/log"))
    store.start()
    wait_until(lambda: store.disks.trap_state("db").fired_at)
    assert [path.name for path in (store.data / "main" / "wal").iterdir()] == ["log.new"]
    assert store.disks.trap_state("db").seen == (
        "create main/wal",
        "create main/wal/log.new",
        "sync main/wal/log.new",
        "rename main/wal/log",
    )


@pytest.mark.thorough
def test_faults_reach_every_volume_and_no_other_file(store):
    store.create("/var/lib/store/wal", "fsync")
    store.start_and_await_serving()
    store.disks.arm_trap("db", TrapSpec(None))
    store.disks.add_sync_fault("db", SyncFault(error=errno.EIO))
    assert store.request("touch /var/lib/store/outside/file") == "ok"
    assert store.request("touch /dev/shm/file") == "ok"
    with pytest.raises(ConnectionError):
        store.request("touch /var/lib/store/more files/file")
    assert store.disks.trap_state("db").seen == ("create other volume/file", "sync other volume/file")
    assert store.disks.sync_counts("db").failed == 1
    wait_until(lambda: "input/output error" in store.read_output())


@pytest.mark.thorough
def test_program_keeps_its_environment_and_dockers_seccomp_profile(store):
    store.create("/var/lib/store/wal", "fsync")
    store.start_and_await_serving()
    assert store.request("getenv LD_PRELOAD") == "/store"
    assert store.request("getenv LC_CTYPE") == "", "Python sets this variable when it starts"
    assert store.read_output() == "", "the launcher's loader complains if it is told to preload the store"
    # The kernel allows this call to every user, so only Docker's default profile can deny it.
    assert store.request("unshare") == "operation not permitted"


@pytest.mark.thorough
def test_power_cuts_are_refused_if_the_containers_user_cannot_be_inspected(store, monkeypatch):
    def deny_access(*_: Any) -> None:
        raise PermissionError

    monkeypatch.setattr(syscall_interceptor_client, "read_mount_table", deny_access)
    store.create("/var/lib/store/wal", "fsync")
    store.start_and_await_serving()
    with pytest.raises(HostError, match=f"db runs as user {UID}, .* run Splitbrain as root"):
        store.disks.check_readable("db")


@pytest.mark.thorough
def test_run_as_pause_clock_skew_sigterm_and_kill_work(image, tmp_path):
    settings = {"cluster": "docker", "seed": 1, "limits": {}}
    adapter = find_and_set_up_adapter(f"{ADAPTERS_FILE}:Syncs", f"image:{image}", settings, print)
    cluster = open_docker_cluster(node_ids=("n1",), adapter=adapter, folder=tmp_path, workers=1, say=print)
    with closing(cluster):
        node = cluster.nodes["n1"]
        address = node.runtime.address
        assert send_request(address, "id", TIMEOUT_SECONDS) == f"{UID}:{GID}"

        call_on_each_process_clock(node, lambda clocks: clocks.skew_clock(CLOCK_REALTIME, 0, 2 * DAY_SECONDS * SECOND))
        assert int(send_request(address, "time", TIMEOUT_SECONDS)) > time.time() + DAY_SECONDS

        node.pause()
        wait_until(node.runtime.is_stopped)
        with pytest.raises(TimeoutError):
            send_request(address, "id", 0.2)
        node.resume()

        node.kill()
        node.await_exit()
        assert node.runtime.exit_status() == -signal.SIGKILL
        node.start()
        cluster.await_all_serving()

        node.runtime.send_signal(signal.SIGTERM)
        assert node.runtime.await_exit(TIMEOUT_SECONDS) == 0
        assert (node.folder / node.runtime.spec.program.output).read_text() == "orderly stop\n"


def run_store(adapter_class: str, image: str, fault_type: str, out: Path) -> RunResult:
    plan = Plan(
        system=f"{ADAPTERS_FILE}:{adapter_class}",
        build=f"image:{image}",
        cluster="docker",
        nodes=1,
        faults=(fault_type,),
        seconds=12.0,
        rate=100.0,
        concurrency=4,
        out=str(out),
    )
    return run_plan(plan, SilentProgress())


@pytest.mark.thorough
def test_run_finds_the_omitted_fsync(image, tmp_path):
    result = run_store("OmitsFsync", image, "power", tmp_path)
    assert result.outcome == Outcome.VIOLATION, result.reasons


@pytest.mark.thorough
@pytest.mark.parametrize("fault_type", ["power", "crash", "disk", "stall"])
def test_correct_store_passes_a_run_in_which_the_fault_takes_effect(image, tmp_path, fault_type):
    result = run_store("Syncs", image, fault_type, tmp_path)
    # How many operations succeed under faults depends on the speed of the machine. Nothing else may prevent a pass.
    problems = [
        finding
        for finding in result.findings
        if finding.outcome != Outcome.PASS and not finding.subject.endswith("operations answered under faults")
    ]
    assert problems == [], result.reasons
    phases = {json.loads(line)["phase"] for line in Path(result.run, "faults.jsonl").read_bytes().splitlines()}
    assert FaultPhase.TOOK_EFFECT in phases
