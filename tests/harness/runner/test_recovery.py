"""Tests the outcome of runs whose store comes back late, in part or not at all after the faults."""

import math
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import Completion, Fault, OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.scripted_load import PlannedOp
from tests.support.harness import fake_cluster
from tests.support.harness.fake_cluster import FakeCluster, correct_response

PAUSE = Fault("pause-1", "pause", "pause", ("n1",), {"order": ["n1", "n2", "n3", "n4", "n5"]}, 8 * SECOND, 9 * SECOND)
FAULTS = {"faults": ("pause",), "scheduled_faults": (PAUSE,)}
READS, UPDATES = {"read", "elements"}, {"write", "cas", "append"}
ADAPTER = """
from splitbrain.systems import System
class Store(System):
    recovery_timeout_seconds = {}
    read = write = cas = append = elements = lambda *_: None
"""


def make_cluster(failing, seconds, since_ns=PAUSE.at):
    """Returns a cluster in which some operations fail from `since_ns` until `seconds` after the load."""
    cluster = FakeCluster()

    def respond(request, state):
        if request.f in failing and since_ns <= cluster.now() < (12 + seconds) * SECOND:
            return OperationAttempt("n1", 503, "unavailable", definite=True)
        return correct_response(request, state)

    cluster.respond = respond
    return cluster


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "failing, rule", [(UPDATES, "updates"), ({"append"}, "updates"), (READS | UPDATES, "reads/all/unavailable")]
)
def test_store_that_never_recovers_is_told_the_wait_and_how_to_raise_it(make_run, failing, rule):
    result = make_run(make_cluster(failing, math.inf), **FAULTS)
    assert compute_violation_signatures(result.findings) == (f"liveness/{rule}",)
    assert "Splitbrain waited 140 s" in result.reasons[0]
    assert "`recovery_timeout_seconds`" in result.reasons[0]


@pytest.mark.parametrize(
    "failing", [pytest.param(READS, marks=pytest.mark.thorough), UPDATES], ids=["reads", "updates"]
)
@pytest.mark.parametrize(
    "declared, seconds, outcome",
    [(None, 5, "pass"), (None, 40, "inconclusive"), (50, 40, "pass"), (30, 40, "violation")],
)
def test_slow_recovery_is_a_violation_only_of_a_declared_timeout(
    make_run, tmp_path, failing, declared, seconds, outcome
):
    (tmp_path / "store.py").write_text(ADAPTER.format(declared))
    result = make_run(
        make_cluster(failing, seconds), system=str(tmp_path / "store.py"), skip_adapter_check=True, **FAULTS
    )
    assert result.outcome == outcome, result.reasons
    assert compute_violation_signatures(result.findings) == (("liveness/slow",) if outcome == "violation" else ())
    assert ("recovery_timeout_seconds" in result.reasons[0]) == (outcome != "pass")


def test_updates_that_never_worked_neither_pass_nor_accuse_the_store(make_run):
    cluster = FakeCluster()
    denied = OperationAttempt("n1", 403, "denied", definite=True)
    cluster.respond = lambda request, state: denied if request.f in UPDATES else correct_response(request, state)
    result = make_run(cluster, faults=("chaos",))
    assert result.outcome == "inconclusive"
    assert "updates after the last fault" in {finding.subject for finding in result.findings}


@pytest.mark.thorough
def test_replay_shows_missing_updates_again(make_run, tmp_path, monkeypatch):
    original = make_run(make_cluster(UPDATES, math.inf), **FAULTS)
    scenario = load_run_or_scenario_to_replay(tmp_path, str(Path(original.run))).scenario
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: make_cluster(UPDATES, math.inf))
    assert run_scenario(scenario, SilentProgress(), report=False).failure == original.failure is not None


def test_scenario_without_late_updates_passes_with_a_caveat(tmp_path, monkeypatch):
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: FakeCluster())
    plan = Plan(workloads=("register",), faults=("chaos",), seconds=12.0, out=str(tmp_path))
    scenario = Scenario(plan, Conditions(), (PAUSE,), (PlannedOp(0, 0, "register", "write", "r0", 1),))
    result = run_scenario(scenario, SilentProgress(), report=False)
    assert result.outcome == "pass", result.reasons
    assert any("updates of register after the last fault" in caveat for caveat in result.caveats)


def test_store_that_turns_read_only_soon_after_the_heal_does_not_pass(make_run):
    result = make_run(make_cluster(UPDATES, math.inf, since_ns=10 * SECOND), **FAULTS)
    assert compute_violation_signatures(result.findings) == ("liveness/updates",)


def test_kind_of_operation_that_does_not_come_back_is_a_violation(make_run):
    result = make_run(make_cluster({"cas"}, math.inf), **FAULTS)
    assert compute_violation_signatures(result.findings) == ("liveness/operation/cas",)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "options", [{"workloads": ("cas",), "rate": 10.0}, {"seconds": 60.0}], ids=["updates", "reads"]
)
def test_time_that_the_harness_needs_is_no_slow_recovery(make_run, tmp_path, monkeypatch, options):
    monkeypatch.setattr(fake_cluster, "LATENCY_NS", SECOND // 5)
    (tmp_path / "store.py").write_text(ADAPTER.format(1))
    result = make_run(FakeCluster(), system=str(tmp_path / "store.py"), skip_adapter_check=True, **options)
    assert result.outcome == "pass", result.reasons


@pytest.mark.parametrize("failing", [READS, UPDATES], ids=["reads", "updates"])
def test_declared_timeout_counts_from_the_heal(make_run, tmp_path, failing):
    (tmp_path / "store.py").write_text(ADAPTER.format(1))
    result = make_run(make_cluster(failing, -1), system=str(tmp_path / "store.py"), skip_adapter_check=True, **FAULTS)
    assert compute_violation_signatures(result.findings) == ("liveness/slow",)


def test_waiting_for_a_response_that_the_fault_has_lost_is_no_outage(make_run, tmp_path):
    class LosingCluster(FakeCluster):
        def submit(self, request):
            if PAUSE.at <= self.now() < PAUSE.until:
                attempts = (OperationAttempt("n1", error="timeout"),)
                self._schedule_report(3 * SECOND, Completion(request.worker, request.op, attempts))
            else:
                super().submit(request)

    (tmp_path / "store.py").write_text(ADAPTER.format(1))
    result = make_run(LosingCluster(), system=str(tmp_path / "store.py"), skip_adapter_check=True, **FAULTS)
    assert result.outcome == "pass", result.reasons


def test_run_without_faults_needs_updates_at_its_end(make_run):
    result = make_run(make_cluster(UPDATES, math.inf, since_ns=10 * SECOND), faults=(), recovery_seconds=1.0)
    assert compute_violation_signatures(result.findings) == ("liveness/updates",)


@pytest.mark.parametrize("keeps_exiting, outcome", [(False, "inconclusive"), (True, "violation")])
def test_member_that_is_down_after_its_final_read_prevents_a_pass(make_run, keeps_exiting, outcome):
    cluster = FakeCluster()
    cluster.list_down_nodes = lambda _responders: ["n2"]
    if keeps_exiting:
        cluster.node_exit_at_ns, cluster.node_exit_interval_ns = 11 * SECOND, SECOND
        cluster.exit_fields = {"starts_again": True, "crashed": False, "fails_fast": True}
    result = make_run(cluster, faults=())
    assert result.outcome == outcome
    assert "n2" in result.reasons[0]


def test_final_read_counts_only_for_the_node_that_answered_it(make_run, tmp_path):
    (tmp_path / "store.py").write_text(ADAPTER.format(None))
    cluster = FakeCluster()
    cluster.respond = lambda request, state: replace(correct_response(request, state), served_by="n1")
    result = make_run(cluster, system=str(tmp_path / "store.py"), skip_adapter_check=True, faults=())
    assert any("other nodes answered for n2, n3, n4 and n5" in caveat for caveat in result.caveats)
    assert "all answered" not in Path(result.run, "run.json").read_text()


def test_node_that_comes_up_after_the_final_reads_is_read_again(make_run):
    cluster = FakeCluster()
    cluster.list_down_nodes = lambda _responders: ["n2"] if cluster.now() < 20 * SECOND else []

    def respond(request, state):
        return correct_response(request, type(state)() if cluster.now() >= 20 * SECOND else state)

    cluster.respond = respond
    assert make_run(cluster, faults=()).outcome == "violation"


def test_excused_crash_is_shown_beside_a_violation(make_run, splitbrain):
    cluster = make_cluster(UPDATES, math.inf, since_ns=10 * SECOND)
    cluster.node_exit_at_ns = 3 * SECOND
    cluster.exit_fields = {"starts_again": True, "crashed": False, "fails_fast": True}
    result = make_run(cluster, faults=(), recovery_seconds=1.0)
    assert result.outcome == "violation"
    assert "deliberate exit of n2 at 3.0 s" in splitbrain("show", result.run).stdout


def test_short_declared_timeout_shortens_the_overtime(make_run, tmp_path):
    (tmp_path / "store.py").write_text(ADAPTER.format(1))
    cluster = make_cluster(UPDATES, math.inf)
    result = make_run(cluster, system=str(tmp_path / "store.py"), skip_adapter_check=True, **FAULTS)
    assert "Splitbrain waited 26 s" in result.reasons[0]
