"""Tests on fake nodes which faults the nemesis supports, and how it reports the adapter's errors."""

from __future__ import annotations

import itertools
import queue
from contextlib import closing

import pytest

from splitbrain.harness.adapters import cluster_admin_actions
from splitbrain.harness.adapters.admin_method_calls import OperatorCalls
from splitbrain.harness.adapters.cluster_admin_actions import ClusterOperator
from splitbrain.harness.adapters.loader import AdapterError, AdapterProgrammingError
from splitbrain.harness.cluster import Fault, LeaderHistory
from splitbrain.harness.clusters.nemesis import Nemesis
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin import transfer
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fault_fixture import NODES, FaultFixture

ADAPTER_METHODS = ("is_leader", "transfer_leadership")


@pytest.fixture
def fake_nodes(monkeypatch):
    with closing(FaultFixture(monkeypatch)) as fixture:
        yield fixture


def make_nemesis(fake_nodes, call_adapter=lambda *_: None):
    return Nemesis(fake_nodes.context_with(ClusterOperator(NODES, ADAPTER_METHODS, call_adapter)), print, pytest.fail)


def make_operator(adapter, stop_run=pytest.fail, now=lambda: 0):
    """Returns an operator that calls `adapter(node, method, *arguments)`, and records the adapter's errors."""
    calls = OperatorCalls(adapter, now, stop_run, time_scale=1.0)
    return ClusterOperator(NODES, ADAPTER_METHODS, calls.call, calls.recent_errors)


def run_transfer_fault(fake_nodes, operator):
    """Injects and heals a leadership transfer, and returns the evidence of each phase."""
    steps = queue.SimpleQueue()
    nemesis = Nemesis(
        fake_nodes.context_with(operator), lambda _id, phase, _resolved, evidence: steps.put((phase, evidence)), print
    )
    nemesis.inject(Fault("t", "transfer", "transfer", ("leader",), {"order": NODES}, 0, 0), LeaderHistory(1, "n1"))
    nemesis.heal("t")
    evidence_by_phase = {}
    while FaultPhase.HEAL_CONFIRMED not in evidence_by_phase:
        evidence_by_phase.update([steps.get(timeout=60)])
    return evidence_by_phase


def test_partitions_are_unsupported_if_probes_fail(fake_nodes):
    nemesis = make_nemesis(fake_nodes)
    assert nemesis.unsupported_reason("partition") is None
    fake_nodes.network.probe_error = HostError("no probe today")
    assert nemesis.unsupported_reason("partition") == "no probe today"
    assert fake_nodes.network.blocked_pairs == set()


def test_fault_is_unsupported_if_the_adapter_lacks_its_methods(fake_nodes):
    reason = make_nemesis(fake_nodes).unsupported_reason("snapshot")
    assert reason == "the adapter of this store has no method position or take_snapshot"


def test_only_snapshots_do_without_is_leader(fake_nodes):
    def call_adapter(node, method, *_):
        assert method != "is_leader"
        return node == NODES[-1]

    operator = ClusterOperator(NODES, {"take_snapshot", "position", "transfer_leadership"}, call_adapter)
    nemesis = Nemesis(fake_nodes.context_with(operator), print, pytest.fail)
    assert nemesis.unsupported_reason("snapshot") is None
    assert nemesis.unsupported_reason("transfer") == "the adapter of this store has no method is_leader"


def test_support_check_for_transfers_waits_for_the_first_election(fake_nodes):
    poll_numbers = itertools.count()

    def call_adapter(node, method, arguments, _seconds):
        if method == "is_leader":
            return int(node == "n1" and next(poll_numbers) > 3)
        return arguments[0]

    assert make_nemesis(fake_nodes, call_adapter).unsupported_reason("transfer") is None


def test_transfers_are_unsupported_if_no_leader_is_ever_elected(fake_nodes, monkeypatch):
    monkeypatch.setattr(cluster_admin_actions, "OPERATOR_TIMEOUT_SECONDS", 0.0)
    assert make_nemesis(fake_nodes).unsupported_reason("transfer") == "no leader was found in 0 s"


def test_unsupported_transfer_names_the_contract_and_the_adapters_exception(fake_nodes):
    def adapter(node, method, *_, **__):
        if method == "is_leader":
            return node == "n1"
        raise AdapterError("OSError: no such server (mine.py:9)")

    reason = Nemesis(fake_nodes.context_with(make_operator(adapter)), print, pytest.fail).unsupported_reason("transfer")
    assert "transfer_leadership must change nothing" in reason
    assert "transfer_leadership(n1, 'n1') failed: OSError: no such server (mine.py:9)" in reason


def test_transfer_without_effect_reports_the_adapters_exception(fake_nodes, monkeypatch):
    monkeypatch.setattr(transfer, "OPERATOR_TIMEOUT_SECONDS", 0.0)

    def adapter(node, method, *_, **__):
        if method == "is_leader":
            return node == "n1"
        raise AdapterError("OSError: refused (mine.py:9)")

    evidence = run_transfer_fault(fake_nodes, make_operator(adapter))[FaultPhase.NO_EFFECT]
    assert "refused (mine.py:9)" in evidence["reason"]


def test_transfer_takes_effect_in_a_store_without_terms(fake_nodes):
    leaders = ["n1"]

    def adapter(node, method, *_, **__):
        if method == "is_leader":
            return node == leaders[-1]
        leaders.append("n2" if node == "n1" else "n1")
        return leaders[-1]

    evidence = run_transfer_fault(fake_nodes, make_operator(adapter))[FaultPhase.TOOK_EFFECT]
    assert evidence["after"]["leader"] == "n2"


def test_operator_method_that_keeps_raising_a_programming_error_stops_the_run():
    def adapter(*_, **__):
        raise AdapterProgrammingError("AttributeError: no peers (mine.py:5)")

    stop_errors = []
    clock = itertools.count(step=SECOND)
    operator = make_operator(adapter, stop_errors.append, lambda: next(clock))
    operator.transfer_leadership("n1", "n2")
    assert stop_errors == []
    for _ in range(4):
        operator.transfer_leadership("n1", "n2")
    assert "transfer_leadership(n1, 'n2') keeps raising AttributeError: no peers (mine.py:5)" in str(stop_errors[0])


def test_fault_whose_followers_are_all_down_is_skipped(fake_nodes):
    context, phases = fake_nodes.context_with(make_operator(print)), []
    for name in NODES[1:]:
        context.nodes[name].kill_if_running()
    nemesis = Nemesis(context, lambda _id, phase, *_: phases.append(phase), print)
    nemesis.inject(Fault("k", "kill", "kill", ("followers",), {"order": NODES}, 0, 0), LeaderHistory(1, NODES[0]))
    nemesis.heal("k")
    assert phases == [FaultPhase.REQUESTED, FaultPhase.NOT_REACHED]
