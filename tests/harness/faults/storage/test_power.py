"""Tests that a power cut hits nodes while they serve, and removes the writes that they never synced."""

from __future__ import annotations

import itertools
import json
import textwrap
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.disk_fault_interface import SyncCounts, SyncFault
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.faults.storage import power
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fault_fixture import FaultFixture

REGISTER_STORE_SOURCE = '''
"""One node that keeps registers in a log, which is synced before each response or once a second."""
import json, os, sys, threading, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from splitbrain.systems import System, http_request


class Store(System):
    port = 8000

    def command(self, node, nodes):
        return [sys.executable, __file__, node.host, node.port, node.data, self.build]

    def connect(self, node, nodes):
        return lambda action, key, **body: http_request(nodes[0], "POST", f"/{action}/{key}", body).json

    def read(self, client, key):
        return client("read", key)["value"]

    def write(self, client, key, value):
        client("write", key, value=value)

    def cas(self, client, key, expected, value):
        return client("cas", key, expected=expected, value=value)["done"]


def main(host, port, data, sync_policy):
    log, values, lock = Path(data, "log"), {}, threading.Lock()
    log.touch()
    for line in log.read_bytes().split(b"\\n"):
        try:
            key, value = json.loads(line)
        except ValueError:  # The line was torn by a power cut.
            continue
        values[key] = value
    file = os.open(log, os.O_RDWR | os.O_APPEND)

    def write(key, value):
        os.write(file, b"\\n" + json.dumps([key, value]).encode())
        if sync_policy == "first":
            os.fdatasync(file)
        values[key] = value

    def sync():
        while True:
            time.sleep(1)
            os.fdatasync(file)

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            _, action, key = self.path.split("/")
            with lock:
                done = action == "write" or (action == "cas" and values.get(key) == body["expected"])
                if done:
                    write(key, body["value"])
                response = json.dumps({"value": values.get(key), "done": done}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(response)))
            self.end_headers()
            self.wfile.write(response)

        def log_message(self, *_):
            pass

    if sync_policy != "first":
        threading.Thread(target=sync, daemon=True).start()
    ThreadingHTTPServer.request_queue_size = 100
    ThreadingHTTPServer((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
'''


LOSSES = {"files": 1, "blocks": 1, "synced": 0, "names": 0, "paths": ["wal"]}


class RecordingDisks:
    """Implements `Disks`, and records the state of the node at each call."""

    def __init__(self, fake_nodes: FaultFixture) -> None:
        self._machines = fake_nodes.machines
        self.calls: list[tuple[str, str, str]] = []

    def _record_call(self, action: str, node: str) -> None:
        machine = self._machines[node]
        if machine.exit_status() is not None:
            state = "exited"
        elif machine.paused:
            state = "stopped"
        else:
            state = "serving"
        self.calls.append((action, node, state))

    def start_tracking_syncs(self, node: str) -> None:
        self._record_call("track", node)

    def prepare_power_cut(self, node: str) -> None:
        self._record_call("prepare", node)

    def cancel_power_cut(self, node: str) -> None:
        self._record_call("cancel", node)

    def cut_power(
        self, node: str, _seed: int, *, strict_names: bool = False, zero_tails: bool = False, **_options: int
    ) -> dict[str, Any]:
        self._record_call("strict " * strict_names + "zeroing " * zero_tails + "cut", node)
        return LOSSES

    def has_unseen_writes(self, _node: str) -> bool:
        return False

    def add_sync_fault(self, node: str, sync_fault: SyncFault) -> None: ...

    def remove_sync_fault(self, node: str, sync_fault: SyncFault) -> None: ...

    def sync_counts(self, node: str) -> SyncCounts:
        return SyncCounts()


@pytest.fixture
def disks(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> RecordingDisks:
    monkeypatch.setattr(power, "PREPARATION_NS", 0)
    recording_disks = RecordingDisks(fake_nodes)
    update_counts = itertools.count()
    fake_nodes.context = msgspec.structs.replace(
        fake_nodes.context, optional_disks=recording_disks, acknowledged_updates=lambda: next(update_counts)
    )
    return recording_disks


def test_nodes_keep_serving_until_their_power_is_cut(fake_nodes: FaultFixture, disks: RecordingDisks) -> None:
    """Guards against stopping the nodes first, which gives a store with a periodic sync the time to catch up."""
    power.mark_all_data_durable(fake_nodes.context)
    fake_nodes.run_fault("power", ["n1", "n2"])
    assert sorted(disks.calls[:2]) == [("track", "n1", "serving"), ("track", "n2", "serving")]
    assert sorted(disks.calls[2:4]) == [("prepare", "n1", "serving"), ("prepare", "n2", "serving")]
    assert sorted(disks.calls[4:]) == [("cut", "n1", "exited"), ("cut", "n2", "exited")]
    assert dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT]["lost"] == {"n1": LOSSES, "n2": LOSSES}


def test_cut_is_prepared_again_if_its_node_restarts_meanwhile(fake_nodes: FaultFixture, disks: RecordingDisks) -> None:
    update_counts = itertools.count()

    def count_updates() -> int:
        if (count := next(update_counts)) == 1:
            with fake_nodes.context.nodes["n1"].kill_then_restart():
                pass
        return count

    fake_nodes.context = msgspec.structs.replace(fake_nodes.context, acknowledged_updates=count_updates)
    fake_nodes.run_fault("power", ["n1"])
    assert [action for action, *_ in disks.calls] == ["prepare", "prepare", "cut"]


@pytest.mark.usefixtures("disks")
def test_cut_that_is_given_up_for_restarts_says_so(fake_nodes: FaultFixture) -> None:
    update_counts = itertools.count()

    def count_updates() -> int:
        with fake_nodes.context.nodes["n1"].kill_then_restart():
            return next(update_counts)

    fake_nodes.context = msgspec.structs.replace(fake_nodes.context, acknowledged_updates=count_updates)
    fake_nodes.run_fault("power", ["n1"])
    assert fake_nodes.progress == [(FaultPhase.NOT_REACHED, {"reason": "its nodes kept restarting"})]


def scheduled_kinds(*faults):
    schedule = generate_schedule(1, faults, Plan(nodes=3).topology, 0, 100 * SECOND)
    return {fault.kind for fault in schedule}


def test_unsynced_names_kind_is_scheduled_only_if_named():
    assert scheduled_kinds("power") == {"power"}
    assert scheduled_kinds("power:unsynced-names") == {"unsynced-names"}
    assert scheduled_kinds("power", "power:unsynced-names") == {"power", "unsynced-names"}


def test_power_cut_without_acknowledged_update_is_not_reached(fake_nodes: FaultFixture, disks: RecordingDisks) -> None:
    fake_nodes.context = msgspec.structs.replace(fake_nodes.context, acknowledged_updates=lambda: 7)
    fake_nodes.shorten_timeouts()
    fake_nodes.run_fault("power", ["n1"])
    assert fake_nodes.progress == [
        (FaultPhase.NOT_REACHED, {"reason": "no update was acknowledged in time, so there was nothing to lose"})
    ]
    assert [action for action, *_ in disks.calls] == ["prepare", "cancel"]


@pytest.mark.usefixtures("disks")
def test_slow_fsync_without_any_fsync_mentions_o_dsync(fake_nodes: FaultFixture) -> None:
    fake_nodes.shorten_timeouts()
    fake_nodes.run_fault("stall", ["n1"], slow_ns=1)
    assert "opened with O_DSYNC" in dict(fake_nodes.progress)[FaultPhase.NO_EFFECT]["reason"]


LATE_INITIALIZER_SOURCE = """
import sys, threading, time
from pathlib import Path
sys.path.insert(0, str(Path(__file__).parent))
import store
from splitbrain.systems import NotDone


class Late(store.Store):
    def command(self, node, nodes):
        return [sys.executable, __file__, node.host, node.port, node.data, "first"]

    def is_leader(self, node):
        if not (node.data / "identity").exists():
            raise NotDone("still starting")
        return node.number == 1


def initialize(data):
    time.sleep(1.5)
    Path(data, "identity").write_text("never synced")


if __name__ == "__main__":
    data = Path(sys.argv[3])
    if not (data / "log").exists():
        threading.Thread(target=initialize, args=(data,)).start()
    elif not (data / "identity").exists() or not (data / "identity").read_text():
        sys.exit("fatal: the identity file is empty")
    store.main(*sys.argv[1:])
"""


@pytest.mark.thorough
@pytest.mark.slow
def test_files_written_between_listening_and_load_survive_power_cut(tmp_path):
    """Mimics ZooKeeper, which listens first and then writes an initial snapshot that it never syncs."""
    (tmp_path / "store.py").write_text(textwrap.dedent(REGISTER_STORE_SOURCE))
    (tmp_path / "late.py").write_text(LATE_INITIALIZER_SOURCE)
    order = {"order": ("n1",)}
    fault = Fault("power-1", "power", "power", ("all",), order, 2 * SECOND, 3 * SECOND)
    plan = Plan(
        system=str(tmp_path / "late.py"),
        workloads=("register",),
        nodes=1,
        faults=("power",),
        scheduled_faults=(fault,),
        skip_adapter_check=True,
        seconds=4.0,
        rate=100.0,
        concurrency=3,
        out=str(tmp_path),
    )
    result = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    phases = [json.loads(line)["phase"] for line in Path(result.run, "faults.jsonl").read_text().splitlines()]
    assert phases[-1] == FaultPhase.HEAL_CONFIRMED, result.reasons
    assert result.outcome != Outcome.VIOLATION, result.reasons


NO_DIRECTORY_SYNC_SOURCE = """
import os, sys
from pathlib import Path
sys.path.insert(0, str(Path(__file__).parent))
import store


class Forgetful(store.Store):
    def command(self, node, nodes):
        return [sys.executable, __file__, node.host, node.port, node.data, "first"]

    def is_leader(self, node):
        return True


def sync_with_new_marker(file):
    marker = os.open(data / f"marker-{os.fstat(file).st_size}", os.O_CREAT | os.O_WRONLY)
    os.fsync(marker)
    os.close(marker)
    os.fsync(file)


if __name__ == "__main__":
    data = Path(sys.argv[3])
    size = (data / "log").stat().st_size if (data / "log").exists() else 0
    if size and not (data / f"marker-{size}").exists():
        sys.exit("fatal: the marker is gone")
    os.fdatasync = sync_with_new_marker
    store.main(*sys.argv[1:])
"""


@pytest.mark.slow
@pytest.mark.thorough
def test_violation_after_unsynced_names_cut_mentions_that_kind(tmp_path):
    (tmp_path / "store.py").write_text(REGISTER_STORE_SOURCE)
    (tmp_path / "forgetful.py").write_text(NO_DIRECTORY_SYNC_SOURCE)
    fault = Fault("power-1", "power", "unsynced-names", ("all",), {"order": ("n1",)}, SECOND, 2 * SECOND)
    plan = Plan(
        system=str(tmp_path / "forgetful.py"),
        workloads=("register",),
        nodes=1,
        faults=("power:unsynced-names",),
        scheduled_faults=(fault,),
        skip_adapter_check=True,
        seconds=3.0,
        rate=100.0,
        concurrency=3,
        out=str(tmp_path),
    )
    result = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    assert result.outcome == Outcome.VIOLATION, result.reasons
    assert "the marker is gone" in result.reasons[0]
    assert any("power:unsynced-names undid" in reason for reason in result.reasons), result.reasons


@pytest.mark.slow
@pytest.mark.parametrize(
    "sync_policy, outcome",
    [
        ("each second", Outcome.VIOLATION),
        pytest.param("first", Outcome.PASS, marks=pytest.mark.thorough),
    ],
)
def test_store_that_acknowledges_before_sync_loses_updates(sync_policy: str, outcome: str, tmp_path: Path) -> None:
    (tmp_path / "store.py").write_text(textwrap.dedent(REGISTER_STORE_SOURCE))
    plan = Plan(
        system=str(tmp_path / "store.py"),
        build=sync_policy,
        workloads=("register",),
        nodes=1,
        faults=("power:all",),
        skip_adapter_check=True,
        seconds=10.0,
        rate=100.0,
        concurrency=3,
        seed=1,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == outcome, result.reasons
