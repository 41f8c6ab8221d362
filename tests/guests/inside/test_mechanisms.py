"""Uses each mechanism once, and observes its effect through the store itself."""

import platform
import re
import signal
import time
from contextlib import contextmanager

import msgspec
import pytest

from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.guests.inside.store_cluster import open_store
from tests.support.harness.local_clusters import NODES, eventually, make_fault

HOUR_SECONDS = 3600
KERNEL_VERSION = tuple(map(int, re.findall(r"\d+", platform.release())[:2]))

needs_x86 = pytest.mark.skipif(platform.machine() != "x86_64", reason="clock faults and holds need x86-64")


@pytest.fixture(scope="module")
def shared_go_store(tmp_path_factory):
    with open_store("GoStore", NODES, tmp_path_factory.mktemp("go")) as store:
        yield store


@pytest.fixture
def go_store(shared_go_store):
    store = shared_go_store
    store.reports.clear()
    eventually(lambda: store.cluster.nodes["n1"].is_serving, "n1 serves")
    yield store
    print(*(report for report in store.reports if isinstance(report, FaultProgress)), sep="\n")
    store.restore_cluster()


@pytest.fixture
def native_store(tmp_path):
    with open_store("NativeStore", ("n1",), tmp_path) as store:
        yield store


def can_reach_peer(store):
    return store.ask(f"dial {store.cluster.nodes['n2'].address}:7000") == "ok"


def test_partition(go_store):
    assert can_reach_peer(go_store)
    with go_store.apply(make_fault("partition", "isolate-one", "n1")):
        assert not can_reach_peer(go_store)
        assert go_store.ask("time")
    assert can_reach_peer(go_store)


def test_packets(go_store):
    with go_store.apply(make_fault("packets", "loss", "n1", loss=0.3)):
        eventually(lambda: not can_reach_peer(go_store), "a lost handshake")
        eventually(lambda: can_reach_peer(go_store), "a complete handshake")
    assert all(can_reach_peer(go_store) for _ in range(10))


def test_pause(go_store):
    with go_store.apply(make_fault("pause", "pause", "n1")):
        assert go_store.ask("time") is None
    assert go_store.ask("time")


@pytest.mark.parametrize("command, survivor", [("write", "new"), ("write-unsynced", "old")])
def test_power_cut(go_store, command, survivor):
    assert go_store.ask("write balance old") == "ok"
    fault = make_fault("power", "power", "n1", survives=0)
    go_store.inject(fault)
    assert go_store.ask(f"{command} balance new") == "ok"
    assert go_store.ask("read balance") == "new"
    go_store.write_until(fault, FaultPhase.TOOK_EFFECT)
    go_store.heal_and_await_recovery(fault)
    assert go_store.ask("read balance") == survivor


@pytest.mark.parametrize(
    "method, point, files_left",
    [
        ("kill before", "create draft", []),
        ("kill before", "rename final", ["draft"]),
        ("kill before", "unlink final", ["final"]),
        ("kill after", "rename final", ["final"] if KERNEL_VERSION >= (5, 19) else ["draft"]),  # See docs/faults.md.
    ],
    ids=["create", "rename", "unlink", "after-rename"],
)
def test_crash_point(go_store, method, point, files_left):
    go_store.ask("unlink draft")
    go_store.ask("unlink final")
    pid = go_store.read_process_status()["Pid"]
    fault = make_fault("crash", "kill", "n1", phase="serving", method=method, point=point)
    go_store.inject(fault)

    def has_crashed():
        go_store.write()
        return not all(go_store.ask(line) for line in ("write draft 1", "rename draft final", "unlink final"))

    eventually(has_crashed, "the crash")
    assert go_store.await_phase(fault, FaultPhase.TOOK_EFFECT).evidence["point"] == point
    go_store.write_until(fault, FaultPhase.HEAL_CONFIRMED)
    assert go_store.read_process_status()["Pid"] != pid
    assert [name for name in ("draft", "final") if go_store.ask(f"unlink {name}") == "ok"] == files_left

    # The interrupted call must not make the disk daemon lose track of what is synced.
    power_cut = make_fault("power", "power", "n1", survives=0)
    go_store.inject(power_cut)
    go_store.write_until(power_cut, FaultPhase.TOOK_EFFECT)
    go_store.heal_and_await_recovery(power_cut)


def test_disk_error(go_store):
    assert go_store.ask("write log old") == "ok"
    fault = make_fault("disk", "failing-sync", "n1")
    go_store.inject(fault)
    go_store.await_phase(fault, FaultPhase.INSTALLED)
    assert go_store.ask("write log new") == "error: sync log: input/output error"
    go_store.await_phase(fault, FaultPhase.TOOK_EFFECT)
    go_store.heal_and_await_recovery(fault)
    assert go_store.ask("read log") == "old"
    assert go_store.ask("write log new") == "ok"


def assert_crash_has_stack(store):
    store.ask("crash")
    fields = store.await_event(EventKind.PROCESS_EXITED).fields
    assert fields["code"] == -signal.SIGSEGV
    functions = [frame.get("function") for frame in fields["stack"]["frames"]]
    assert functions[:3] == ["append_entry", "serve", "main"], fields["stack"]


def test_crash_stack(native_store):
    assert_crash_has_stack(native_store)


def make_clock_fault():
    return make_fault("clock", "jump", "n1", jump_ns=100 * MILLISECOND, wall_ns=HOUR_SECONDS * SECOND)


def assert_clock_is_ahead(store, seconds):
    assert int(store.ask("time")) - time.time() == pytest.approx(seconds, abs=5)


def assert_clock_fault_works(store):
    with store.apply(make_clock_fault()):
        assert_clock_is_ahead(store, HOUR_SECONDS)
    assert_clock_is_ahead(store, 0)


def is_traced(store):
    return int(store.read_process_status()["TracerPid"]) != 0


@pytest.fixture
def unpatched_go_store(go_store):
    """Restarts the node, because only the first clock fault of a process has to replace its code."""
    with go_store.apply(make_fault("kill", "kill", "n1")):
        pass
    return go_store


@needs_x86
def test_clock_of_native_node(native_store):
    assert is_traced(native_store)
    assert_clock_fault_works(native_store)
    assert_crash_has_stack(native_store)


@needs_x86
def test_clock_of_go_node(unpatched_go_store):
    assert_clock_fault_works(unpatched_go_store)
    assert not is_traced(unpatched_go_store)


@needs_x86
@pytest.mark.parametrize("fixture", ["native_store", "unpatched_go_store"], ids=["native", "go"])
def test_clock_of_paused_node(request, fixture):
    store, clock = request.getfixturevalue(fixture), make_clock_fault()
    with store.apply(make_fault("pause", "pause", "n1")):
        store.inject_and_await_effect(clock)
        assert store.ask("time") is None
    assert_clock_is_ahead(store, HOUR_SECONDS)
    store.heal_and_await_recovery(clock)
    assert_clock_is_ahead(store, 0)


def measure_latency_seconds(store):
    start = time.monotonic()
    assert store.ask("time")
    return time.monotonic() - start


@contextmanager
def hold_requests(store):
    """Expects a delayed request both before and after the block."""
    places = store.cluster.tracer.list_places(store.cluster.nodes["n1"].runtime.process_ids())
    places = [place for place in places if place.function == "main.execute"]
    delayed_seconds = max(measure_latency_seconds(store) for _ in range(10)) + 0.05

    def is_request_held():
        return measure_latency_seconds(store) > delayed_seconds and is_traced(store)

    fault = make_fault("hold", "resume", "n1", places=msgspec.to_builtins(places))
    store.inject(fault)
    store.write_until(fault, FaultPhase.TOOK_EFFECT)
    eventually(is_request_held, "a held request")
    yield
    eventually(is_request_held, "another held request")
    store.heal_and_await_recovery(fault)


@needs_x86
def test_hold(go_store):
    pid = go_store.read_process_status()["Pid"]
    with hold_requests(go_store):
        assert go_store.ask("write held 1") == "ok"
    eventually(lambda: not is_traced(go_store), "the tracer detaches")
    assert go_store.ask("read held") == "1"
    assert go_store.read_process_status()["Pid"] == pid


@needs_x86
def test_clock_during_hold(unpatched_go_store):
    with hold_requests(unpatched_go_store):
        assert_clock_fault_works(unpatched_go_store)
