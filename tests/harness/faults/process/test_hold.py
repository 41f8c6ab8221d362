"""Tests the fault `hold` with a scripted tracer, and on etcd."""

import platform
import shutil
import time
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, yield_names_to_custom_faults
from splitbrain.harness.faults.context import FaultTargets
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.process.hold import HOLD
from splitbrain.harness.holds.pacer import Pacer
from splitbrain.harness.holds.place_coverage import PlaceCoverage, Situation
from splitbrain.harness.holds.places import Place, PlaceKind
from splitbrain.harness.holds.tracer import Hold, HoldProgress, HoldSession
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.mix import WorkloadMix

ENTRY = Place("main.apply", 0, "kv.go", 10, PlaceKind.ENTRY)
UNLOCK = Place("main.apply", 64, "kv.go", 14, PlaceKind.AFTER_UNLOCK)

needs_etcd = pytest.mark.skipif(
    not shutil.which("etcd") or platform.machine() != "x86_64", reason="needs etcd on x86-64"
)


def make_fault(**parameters):
    return Fault("hold-1", "hold", "resume", ("all",), msgspec.to_builtins(parameters), 0, 1)


class ScriptedTracer:
    """Holds once at each selected place of a program, and then ends the fault."""

    def __init__(self, *places):
        self.places, self.is_tracing, self.reports = places, False, {}

    def run_fault(self, **parameters):
        def record(_fault_id, phase, resolved, evidence):
            self.reports.setdefault(phase, {**resolved, **evidence})

        self.lifecycle = FaultLifecycle(make_fault(**parameters), record, leader="n1")
        ctx = SimpleNamespace(
            nodes={"n1": SimpleNamespace(name="n1", is_serving=True, runtime=SimpleNamespace(process_ids=set))},
            tracer=self,
            place_coverage=PlaceCoverage(),
            is_under_load=lambda: True,
            newest_update_sent_at=time.monotonic,
        )
        HOLD.real.run(self.lifecycle, ctx, FaultTargets(("n1",)))
        return self.reports

    def unsupported_reason(self, _pids):
        return None

    def start_holds(self, _list_pids, request):
        self.request, self.is_tracing = request, True
        return self

    def poll(self, _turnaround_ms):
        self.lifecycle.request_heal()
        return HoldProgress([Hold(place, time.monotonic_ns(), 5) for place in self.request.select_places(self.places)])

    def stop(self):
        assert FaultPhase.HEALED not in self.reports
        self.is_tracing = False
        return HoldProgress()


def test_fault_stores_the_places_that_it_has_held():
    reports = ScriptedTracer(ENTRY, UNLOCK).run_fault()
    assert reports[FaultPhase.HEALED]["parameters"] == {"places": msgspec.to_builtins([UNLOCK])}
    assert list(reports)[1:4] == [FaultPhase.TOOK_EFFECT, FaultPhase.STEP, FaultPhase.HEALED]


def test_fault_also_stores_where_a_thread_was_let_go_at_once():
    class TrappingTracer(ScriptedTracer):
        def poll(self, turnaround_ms):
            return HoldProgress(super().poll(turnaround_ms).holds, [ENTRY, UNLOCK])

    reports = TrappingTracer(UNLOCK).run_fault()
    assert [trap["place"] for trap in reports[FaultPhase.STEP]["traps"]] == msgspec.to_builtins([ENTRY])
    assert reports[FaultPhase.HEALED]["parameters"] == {"places": msgspec.to_builtins([ENTRY, UNLOCK])}


def test_stored_places_restrict_the_holds():
    (hold,) = ScriptedTracer(ENTRY, UNLOCK).run_fault(places=[ENTRY])[FaultPhase.STEP]["holds"]
    assert hold["place"] == msgspec.to_builtins(ENTRY)


def test_fault_without_a_hold_takes_no_effect():
    assert list(ScriptedTracer().run_fault()) == [FaultPhase.INSTALLED, FaultPhase.NOT_REACHED]


def test_fault_whose_place_is_gone_fails_and_stops_tracing():
    tracer = ScriptedTracer(msgspec.structs.replace(UNLOCK, function="main.other"))
    with pytest.raises(ClusterError, match=r"gone.*main\.apply"):
        tracer.run_fault(places=[UNLOCK])
    assert not tracer.is_tracing


@pytest.mark.parametrize("name, value", [("places", []), ("places", ["main.apply"]), ("seed", "1"), ("hot_key", 1)])
def test_invalid_parameter_is_named(name, value):
    assert [each.name for each in HOLD.find_invalid_parameters(make_fault(**{name: value}))] == [name]


def test_unknown_kind_of_place_gets_the_choices():
    (invalid,) = HOLD.find_invalid_parameters(make_fault(places=[{**msgspec.to_builtins(UNLOCK), "kind": "lock"}]))
    assert "before-lock" in str(invalid)


def test_simulator_refuses_holds():
    with pytest.raises(UsageError, match="need real nodes"):
        validate_plan(Plan(cluster="sim", faults=("hold:kill",)))


def test_custom_fault_keeps_the_name_hold():
    yield_names_to_custom_faults(["hold"])
    try:
        faults = plan_chaos_schedule(Plan(faults=("chaos", "-pause"), custom_faults=("hold",)), SearchHistory())
        assert FAULT_TYPES["hold"] is not HOLD
    finally:
        yield_names_to_custom_faults(())
    assert {fault.parameters["card"] for fault in faults if fault.family == "hold"} == {"one"}


def test_tries_count_less_in_small_packages_and_not_at_all_in_other_situations():
    library = [Place("example.com/raft.(*Raft).run", offset, "raft.go", 1, UNLOCK.kind) for offset in range(9)]
    coverage = PlaceCoverage()
    coverage.record(Situation.FOLLOWER, [], [UNLOCK, *library] * 5)
    assert list(map(coverage.make_try_counter(Situation.FOLLOWER), (ENTRY, UNLOCK, library[0]))) == [0, 2, 6]
    assert coverage.make_try_counter(Situation.LEADER)(library[0]) == 0


def test_holds_outlast_an_update_of_a_slow_store():
    for seed in range(20):
        pacer = Pacer({1: 0}, seed, 0, kills=False)
        pacer.turnaround_ms = 40
        assert pacer.begin_hold(1, 0) >= 40 * MILLISECOND


@pytest.mark.parametrize("is_still_enabled", [True, False])
def test_hot_key_makes_consecutive_requests_conflict(is_still_enabled):
    names = {"register", "append"}
    mix = WorkloadMix([WORKLOADS[name] for name in sorted(names)], 1, flexible_workloads=names)
    mix.set_hot_key(enabled=True)
    mix.vary(key_scale=3.0)
    mix.set_hot_key(enabled=is_still_enabled)
    ops = [mix.next_op(0, 1) for _ in range(1000)]
    conflicts = sum(first.key == second.key for first, second in pairwise(ops))
    assert conflicts > 800 if is_still_enabled else conflicts < 80
    assert {op.workload for op in ops} == names


def run_on_etcd(fault, out):
    plan = Plan(system="etcd", nodes=3, faults=(fault,), workloads=("append",), seconds=20.0, rate=50.0, out=str(out))
    return run_plan(plan, SilentProgress(), report=False)


@needs_etcd
@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("fault, effects", [("hold", {"threads held"}), ("hold:kill", {"threads held", "killed"})])
def test_etcd_survives_holds(fault, effects, tmp_path):
    result = run_on_etcd(fault, tmp_path)
    assert result.outcome == Outcome.PASS, result.reasons
    assert result.coverage.places.held
    records = map(msgspec.json.decode, Path(result.run, "faults.jsonl").read_bytes().splitlines())
    assert {record["evidence"].get("effect") for record in records} - {None} == effects


@needs_etcd
@pytest.mark.slow
@pytest.mark.thorough
def test_run_whose_holds_do_nothing_is_inconclusive(tmp_path, monkeypatch):
    monkeypatch.setattr(HoldSession, "poll", lambda *_: HoldProgress())
    assert run_on_etcd("hold", tmp_path).outcome == Outcome.INCONCLUSIVE
