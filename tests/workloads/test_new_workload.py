"""A new workload needs only its own file and an entry in the catalog. This file is such a workload, with its tests."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.adapter_check.conformance import run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import list_steps
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.skeleton import adapter as starter_adapter
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import STATUS_OK, OperationAttempt, OperationRequest
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import (
    Faults,
    Times,
)
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.adapter_checks import ANY_SUCCESS, AdapterCheck, CheckClient, CheckFindings
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.healed_cluster import HealedCluster
from splitbrain.workloads.register import RegisterGenerator
from splitbrain.workloads.scripted_load import extract_operations_to_replay
from splitbrain.workloads.workload import FinalPhase, Workload
from tests.support.harness.fake_cluster import FakeCluster, correct_response

SEAL = 777_777


class Sealing(FinalPhase):
    """Overwrites the key that was written last, and reads it at every node."""

    key = ""

    def observe(self, workload: Workload, op: Op) -> None:
        if (op.f, op.type) == ("write", "ok"):
            self.key = op.key

    def after_final_reads(self, cluster: HealedCluster) -> None:
        node, timeout_ns = cluster.list_nodes()[0], cluster.recovery_timeout_ns
        if cluster.run_operation(Op("seal", "write", self.key, SEAL), node, timeout_ns):
            cluster.send_to_every_node([Op("seal", "read", self.key)], cluster.now() + timeout_ns)
        else:
            cluster.report_unresponsive_node("seal", node)


def check_new_key(client: CheckClient, findings: CheckFindings) -> None:
    findings.notes.append(f"a new key holds {client.run_or_raise('read', client.new_key())}")


WORKLOAD = Workload(
    name="seal",
    model="cas-register",
    description="read and write registers, and overwrite one at the end",
    kinds=("read", "write"),
    generator=lambda seed: RegisterGenerator(seed, "seal", "seal", cas=False),
    update="write",
    final_phase=Sealing,
    adapter_scripts=((("write", SEAL, ANY_SUCCESS), ("read", None, SEAL)),),
    adapter_checks=(AdapterCheck("reading a new key", check_new_key, ("read",)),),
)


@pytest.fixture(autouse=True)
def _add_to_catalog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(WORKLOADS, WORKLOAD.name, WORKLOAD)


@pytest.mark.thorough
def test_final_phase_runs_in_the_simulator_and_in_a_replay() -> None:
    plan = Plan(cluster="sim", workloads=("append", "seal"), nodes=3, faults=("kill",), seconds=10.0, rate=50.0, seed=1)
    scenario = generate_scenario(plan)
    run = simulate(scenario)
    replay = simulate(replace(scenario, operations=extract_operations_to_replay(run.log.history)))
    for result in (run, replay):
        sealed = [event["f"] for event in result.log.history if (event["type"], event["value"]) == ("ok", SEAL)]
        assert (result.outcome, sealed) == (Outcome.PASS, ["write", "read", "read", "read"])


@pytest.mark.parametrize(
    "response, check",
    [
        (OperationAttempt("n1", STATUS_OK, body={}), Check.HISTORY),
        (OperationAttempt("n1", error="timeout"), Check.LIVENESS),
    ],
)
def test_final_phase_exposes_a_store_that_drops_its_write(response: OperationAttempt, check: Check) -> None:
    def respond(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        return response if request.value == SEAL else correct_response(request, state)

    plan = Plan(system="my_store.py", workloads=("seal",), nodes=3, faults=(), seconds=10.0, rate=40.0)
    cluster, recording = FakeCluster(plan.node_ids), MemoryRecording()
    cluster.respond = respond
    log = RunLog(
        plan=plan,
        schedule=(),
        faults=Faults(types=()),
        times=Times(baseline_end_ns=plan.baseline_ns, faults_end_ns=plan.faults_end_ns),
    )
    run_all_test_phases(create_run_loop_state(plan, cluster, recording, log, SilentProgress()))
    log.history = recording.events
    finding = analyze_run(log).findings[0]
    assert (finding.outcome, finding.check) == (Outcome.VIOLATION, check)


@pytest.mark.thorough
@pytest.mark.slow
def test_adapter_check_runs_the_scripts_and_checks_of_the_workload(tmp_path: Path) -> None:
    file = tmp_path / "wrong.py"
    file.write_text(
        f"from {starter_adapter.__name__} import MyStore\n"
        "class Wrong(MyStore):\n"
        "    def write(self, node, key, value): raise NotImplementedError(value)\n"
    )
    adapter = find_and_set_up_adapter(str(file), "", {"cluster": "local", "seed": 1}, print)
    steps = [step for step in list_steps() if step.description in {"reading a new key", "trying all other operations"}]
    result = run_adapter_check(adapter, open_local_cluster, print, steps, node_count=1)
    assert "a new key holds None" in result.notes
    assert [(finding.method, str(SEAL) in finding.problem) for finding in result.findings] == [("write", True)]


def test_mistakes_in_a_final_phase_are_named_when_it_is_defined():
    with pytest.raises(TypeError, match="did you mean after_final_reads"):
        type("End", (FinalPhase,), {"after_final_read": print})
    with pytest.raises(TypeError, match="must be the class"):
        msgspec.structs.replace(WORKLOADS["register"], final_phase=FinalPhase())
