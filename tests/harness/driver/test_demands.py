"""Tests for how long a demand waits, and what a check says about a replica that was behind."""

from unittest.mock import Mock

import pytest

from splitbrain.harness.analysis.obligations import Obligation, Stake
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver import demands as module
from splitbrain.harness.driver.demands import PROBED_LAG, Demands
from splitbrain.harness.faults.compound.records import DEMAND_EVIDENCE
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import Faults, RunLog, Times
from splitbrain.harness.record.subjects import CpuWait
from splitbrain.harness.util.units import SECOND

PLAN = Plan(nodes=3, seconds=30.0, rate=50.0, has_leader=False)


@pytest.mark.parametrize("finding", [None, Finding(Outcome.VIOLATION, Check.REPLICAS, node="n3")])
def test_replica_that_stays_behind_is_not_said_to_have_needed_an_update(monkeypatch, finding):
    before = Mock(is_done=False, has_difference=True)
    after = Mock(is_done=True, is_complete=True, finding=finding)
    monkeypatch.setattr(module, "CatchUp", Mock(side_effect=[before, after]))
    monkeypatch.setattr(module, "find_open_obligation", lambda *_: (Obligation(Stake.PROMISE), 0))
    log = RunLog(plan=PLAN, schedule=(), faults=Faults(types=()), times=Times(baseline_end_ns=0, faults_end_ns=0))
    demands = Demands(log, Mock(missing_updates=0, unread_nodes=set()), Mock())
    demands.compare_replicas = Mock()
    evidence = {DEMAND_EVIDENCE: {"nodes": PLAN.node_ids, "checks_nodes": True}}
    demands.record_fault_progress(Mock(FaultProgress, fault="compound-1", evidence=evidence))
    for seconds in range(15):
        demands.advance(seconds * SECOND)
    demands.finish()
    assert log.findings == ([finding] if finding else [])
    assert any(PROBED_LAG in caveat for caveat in log.caveats) == (finding is None)


@pytest.mark.parametrize("share, seconds", [(0, 10), (0.25, 14), (0.9, 20)])
def test_demand_makes_up_for_the_waits_for_a_processor(monkeypatch, share, seconds):
    monkeypatch.setattr(module, "find_open_obligation", lambda *_: (Obligation(Stake.PROMISE), 0))
    log = RunLog(plan=PLAN, schedule=(Fault("compound-1", "compound", "steps", ("all",), {}, 0, 1),), times=Times(0, 0))
    log.recovery.declared_timeout_seconds = 8
    demands = Demands(log, Mock(missing_updates=1, unread_nodes=set()), Mock())
    demands.record_cpu_waits = lambda: setattr(log.machine, "cpu_waits", [CpuWait(0, 99 * SECOND, {"n1": share})])
    evidence = {DEMAND_EVIDENCE: {"nodes": PLAN.node_ids, "updates": 1}}
    demands.record_fault_progress(Mock(FaultProgress, fault="compound-1", evidence=evidence))
    for now in range(30):
        demands.advance(now * SECOND)
    assert log.ending.missed_demand == f"Splitbrain had waited {seconds} s for an update"
