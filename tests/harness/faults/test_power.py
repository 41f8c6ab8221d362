"""A power cut hits nodes that serve, and takes what they never synced."""

from __future__ import annotations

import itertools
import json
import textwrap
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.interface import SyncCounts, SyncFault
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.faults import power_cut
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fault_fixture import FaultFixture

STORE = '''
"""One node that keeps registers in a log, which is synced before each answer or once a second."""
import json, os, sys, threading, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from splitbrain.systems import System, ask


class Store(System):
    port = 8000

    def command(self, node, nodes):
        return [sys.executable, __file__, node.host, node.port, node.data, self.build]

    def connect(self, node, nodes):
        return lambda what, key, **body: ask(nodes[0], "POST", f"/{what}/{key}", body).json

    def read(self, client, key):
        return client("read", key)["value"]

    def write(self, client, key, value):
        client("write", key, value=value)

    def cas(self, client, key, expected, value):
        return client("cas", key, expected=expected, value=value)["done"]


def main(host, port, data, how):
    log, held, lock = Path(data, "log"), {}, threading.Lock()
    log.touch()
    for line in log.read_bytes().split(b"\\n"):
        try:
            key, value = json.loads(line)
        except ValueError:  # torn
            continue
        held[key] = value
    file = os.open(log, os.O_RDWR | os.O_APPEND)

    def write(key, value):
        os.write(file, b"\\n" + json.dumps([key, value]).encode())
        if how == "first":
            os.fdatasync(file)
        held[key] = value

    def sync():
        while True:
            time.sleep(1)
            os.fdatasync(file)

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            _, what, key = self.path.split("/")
            with lock:
                done = what == "write" or (what == "cas" and held.get(key) == body["expected"])
                if done:
                    write(key, body["value"])
                answer = json.dumps({"value": held.get(key), "done": done}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

        def log_message(self, *_):
            pass

    if how != "first":
        threading.Thread(target=sync, daemon=True).start()
    ThreadingHTTPServer.request_queue_size = 100
    ThreadingHTTPServer((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
'''


class PlayedDisks:
    """See `Disks`. Notes what the nodes were doing when it was asked something."""

    def __init__(self, stage: FaultFixture) -> None:
        self._stage = stage
        self.asked: list[tuple[str, str, str]] = []

    def _note(self, what: str, node: str) -> None:
        machine = self._stage.machines[node]
        state = "ended" if machine.exit_status() is not None else "stopped" if machine.paused else "serves"
        self.asked.append((what, node, state))

    def keep(self, node: str) -> None:
        self._note("keep", node)

    def expect_cut(self, node: str) -> None:
        self._note("expect", node)

    def cancel_cut(self, node: str) -> None:
        self._note("cancel", node)

    def cut(self, node: str, _seed: int, *, strict_names: bool = False) -> dict[str, Any]:
        self._note("strict cut" if strict_names else "cut", node)
        return {"blocks": 1}

    def begin(self, node: str, manner: SyncFault) -> None: ...
    def end(self, node: str, manner: SyncFault) -> None: ...
    def syncs(self, node: str) -> SyncCounts:
        return SyncCounts()


@pytest.fixture
def disks(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> PlayedDisks:
    monkeypatch.setattr(power_cut, "EXPECTED", 0)
    played = PlayedDisks(stage)
    acknowledged = itertools.count()
    stage.context = msgspec.structs.replace(
        stage.context, optional_disks=played, acknowledged_updates=lambda: next(acknowledged)
    )
    return played


def test_nodes_serve_until_their_power_is_cut(stage: FaultFixture, disks: PlayedDisks) -> None:
    """They used to be stopped first, so a store that syncs once a second had lost nothing by then."""
    power_cut.mark_durable(stage.context)
    stage.run_fault("power", ["n1", "n2"])
    assert sorted(disks.asked[:2]) == [("keep", "n1", "serves"), ("keep", "n2", "serves")]
    assert sorted(disks.asked[2:4]) == [("expect", "n1", "serves"), ("expect", "n2", "serves")]
    assert sorted(disks.asked[4:]) == [("cut", "n1", "ended"), ("cut", "n2", "ended")]
    assert dict(stage.progress)["bitten"]["lost"] == {"n1": {"blocks": 1}, "n2": {"blocks": 1}}


def drawn_kinds(*faults):
    schedule = generate_schedule(1, faults, ("n1", "n2", "n3"), 0, 100 * NANOSECONDS)
    return {fault.kind for fault in schedule}


def test_cuts_with_strict_names_are_drawn_only_on_request():
    assert drawn_kinds("power") == {"power"}
    assert drawn_kinds("power:unsynced-names") == {"unsynced-names"}
    assert drawn_kinds("power", "power:unsynced-names") == {"power", "unsynced-names"}


def test_a_cut_before_which_nothing_was_acknowledged_is_no_evidence(stage: FaultFixture, disks: PlayedDisks) -> None:
    stage.context = msgspec.structs.replace(stage.context, acknowledged_updates=lambda: 7)
    stage.shorten_timeouts()
    stage.run_fault("power", ["n1"])
    assert stage.progress == [
        ("not-reached", {"reason": "no update was acknowledged in time, so there was nothing to lose"})
    ]
    assert [what for what, *_ in disks.asked] == ["expect", "cancel"]


@pytest.mark.usefixtures("disks")
def test_a_slow_disk_that_nobody_noticed_names_what_it_cannot_hold_back(stage: FaultFixture) -> None:
    stage.shorten_timeouts()
    stage.run_fault("stall", ["n1"], slow_ns=1)
    assert "opened with O_DSYNC" in dict(stage.progress)["not-bitten"]["reason"]


LATE_INITIALIZER = """
import sys, threading, time
from pathlib import Path
sys.path.insert(0, str(Path(__file__).parent))
import store
from splitbrain.systems import NotDone


class Late(store.Store):
    def command(self, node, nodes):
        return [sys.executable, __file__, node.host, node.port, node.data, "first"]

    def leads(self, node):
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


@pytest.mark.slow
def test_files_written_between_listening_and_the_load_survive_a_power_cut(tmp_path):
    """ZooKeeper listens first and then writes its first snapshot, which it never syncs."""
    (tmp_path / "store.py").write_text(textwrap.dedent(STORE))
    (tmp_path / "late.py").write_text(LATE_INITIALIZER)
    order = {"order": ("n1",)}
    cut = Fault("power-1", "power", "power", ("all",), order, 2 * NANOSECONDS, 3 * NANOSECONDS)
    plan = Plan(
        system=str(tmp_path / "late.py"),
        workloads=("register",),
        nodes=1,
        faults=("power",),
        scheduled_faults=(cut,),
        skip_adapter_check=True,
        seconds=4.0,
        rate=100.0,
        concurrency=3,
        out=str(tmp_path),
    )
    record = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    phases = [json.loads(line)["phase"] for line in Path(record.run, "faults.jsonl").read_text().splitlines()]
    assert phases[-1] == "heal-shown", record.reasons
    assert record.outcome != "violation", record.reasons


FORGETS_DIRECTORY = """
import os, sys
from pathlib import Path
sys.path.insert(0, str(Path(__file__).parent))
import store


class Forgetful(store.Store):
    def command(self, node, nodes):
        return [sys.executable, __file__, node.host, node.port, node.data, "first"]

    def leads(self, node):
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
def test_a_violation_after_a_cut_with_strict_names_says_so(tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "forgetful.py").write_text(FORGETS_DIRECTORY)
    cut = Fault("power-1", "power", "unsynced-names", ("all",), {"order": ("n1",)}, NANOSECONDS, 2 * NANOSECONDS)
    plan = Plan(
        system=str(tmp_path / "forgetful.py"),
        workloads=("register",),
        nodes=1,
        faults=("power:unsynced-names",),
        scheduled_faults=(cut,),
        skip_adapter_check=True,
        seconds=3.0,
        rate=100.0,
        concurrency=3,
        out=str(tmp_path),
    )
    record = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    assert record.outcome == "violation", record.reasons
    assert "the marker is gone" in record.reasons[0]
    assert any("power:unsynced-names undid" in reason for reason in record.reasons), record.reasons


@pytest.mark.slow
@pytest.mark.parametrize(
    "how, outcome",
    [
        ("each second", "violation"),
        pytest.param("first", "pass", marks=pytest.mark.thorough),
    ],
)
def test_a_store_that_answers_before_it_syncs_loses_updates(how: str, outcome: str, tmp_path: Path) -> None:
    (tmp_path / "store.py").write_text(textwrap.dedent(STORE))
    plan = Plan(
        system=str(tmp_path / "store.py"),
        build=how,
        workloads=("register",),
        nodes=3,
        faults=("power:all",),
        seconds=10.0,
        rate=100.0,
        concurrency=9,
        seed=1,
        out=str(tmp_path),
    )
    record = run_plan(plan, SilentProgress())
    assert record.outcome == outcome, record.reasons
