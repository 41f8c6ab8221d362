"""Which faults a cluster says that it can do; nodes and network are played here."""

from __future__ import annotations

import itertools
import queue
from collections.abc import Callable
from typing import Any

import pytest

from splitbrain.harness.adapters import cluster_operator
from splitbrain.harness.adapters.cluster_operator import ClusterOperator
from splitbrain.harness.adapters.loader import AdapterError, AdapterProgrammingError
from splitbrain.harness.adapters.operator_calls import OperatorCalls
from splitbrain.harness.cluster import NANOSECONDS, Fault, LeaderHistory
from splitbrain.harness.clusters.nemesis import Nemesis
from splitbrain.harness.faults import leadership_transfer
from splitbrain.harness.util.errors import HostError
from tests.support.harness.fault_fixture import FaultFixture

METHODS = ("leads", "hand_over")


def agent_of(stage: FaultFixture, ask: Callable[..., Any] = lambda *_: None) -> Nemesis:
    return Nemesis(stage.context_with(ClusterOperator(tuple(stage.nodes), METHODS, ask)), print, pytest.fail)


def test_partitions_are_refused_where_probes_are(stage: FaultFixture) -> None:
    agent = agent_of(stage)
    assert agent.unsupported_reason("partition") == ""
    stage.network.probe_error = HostError("no probe today")
    assert agent.unsupported_reason("partition") == "no probe today"
    assert stage.network.blocked_pairs == set()


def test_what_an_adapter_has_no_method_for_is_refused(stage: FaultFixture) -> None:
    assert (
        agent_of(stage).unsupported_reason("snapshot")
        == "the adapter of this store has no method position or take_snapshot"
    )


def test_a_cluster_that_has_just_started_may_take_its_time_to_elect_a_leader(stage: FaultFixture) -> None:
    """A run with transfers was refused because it began before the first election had ended."""
    looks = itertools.count()

    def ask(node: str, method: str, arguments: Any, _seconds: float) -> Any:
        if method == "leads":
            return int(node == "n1" and next(looks) > 3)
        return arguments[0]

    assert agent_of(stage, ask).unsupported_reason("transfer") == ""


def test_where_nobody_ever_leads_nobody_can_be_asked(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_operator, "PATIENCE_SECONDS", 0.0)
    assert agent_of(stage).unsupported_reason("transfer") == "no leader was found in 0 s"


def operator_with(stage, adapter, stop_run=pytest.fail, now=lambda: 0):
    """An operator whose calls go to `adapter(node, method, *arguments)`."""
    calls = OperatorCalls(adapter, now, stop_run, time_scale=1.0)
    return ClusterOperator(tuple(stage.nodes), METHODS, calls.call, calls.recent_errors)


def test_a_refused_transfer_names_the_contract_and_the_exception(stage):
    def adapter(node, method, *_, seconds):
        if method == "leads":
            return node == "n1"
        raise AdapterError("OSError: no such server (mine.py:9, in hand_over)")

    refusal = Nemesis(stage.context_with(operator_with(stage, adapter)), print, pytest.fail).unsupported_reason(
        "transfer"
    )
    assert "hand_over must change nothing" in refusal
    assert "hand_over(n1, 'n1') failed: OSError: no such server (mine.py:9, in hand_over)" in refusal


def run_transfer(stage, operator):
    """Returns the evidence of each phase of a transfer fault."""
    steps = queue.SimpleQueue()
    agent = Nemesis(stage.context_with(operator), lambda _id, phase, _to, evidence: steps.put((phase, evidence)), print)
    agent.inject(Fault("t", "transfer", "transfer", ("leader",), {"order": ("n1", "n2")}, 0, 0), LeaderHistory(1, "n1"))
    agent.heal("t")
    phases = {}
    while "heal-shown" not in phases:
        phases.update([steps.get(timeout=60)])
    return phases


def test_a_transfer_without_effect_shows_the_exception_of_the_adapter(stage, monkeypatch):
    monkeypatch.setattr(leadership_transfer, "PATIENCE_SECONDS", 0.0)

    def adapter(node, method, *_, seconds):
        if method == "leads":
            return node == "n1"
        raise AdapterError("OSError: refused (mine.py:9, in hand_over)")

    assert (
        "refused (mine.py:9, in hand_over)"
        in run_transfer(stage, operator_with(stage, adapter))["not-bitten"]["reason"]
    )


def test_a_transfer_takes_effect_in_a_store_without_terms(stage, monkeypatch):
    monkeypatch.setattr(leadership_transfer, "PATIENCE_SECONDS", 1.0)
    leaders = ["n1"]

    def adapter(node, method, *_, seconds):
        if method == "leads":
            return node == leaders[-1]
        leaders.append("n2" if node == "n1" else "n1")
        return leaders[-1]

    assert run_transfer(stage, operator_with(stage, adapter))["bitten"]["after"]["leader"] == "n2"


def test_an_operator_method_that_keeps_raising_a_programming_error_stops_the_run(stage):
    def adapter(*_, seconds):
        raise AdapterProgrammingError("AttributeError: no peers (mine.py:5, in hand_over)")

    stops, clock = [], itertools.count(step=NANOSECONDS)
    operator = operator_with(stage, adapter, stops.append, lambda: next(clock))
    operator.hand_over("n1", "n2")
    assert stops == []
    for _ in range(4):
        operator.hand_over("n1", "n2")
    assert "hand_over(n1, 'n2') keeps raising AttributeError: no peers (mine.py:5, in hand_over)" in str(stops[0])
