"""Tests whole runs under read-after-write: no check may object to what that model allows."""

from __future__ import annotations

import math
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.adapters.api import READ_AFTER_WRITE, System
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.harness.plans import fit_plan_to_adapter

PLAN = Plan(nodes=3, seconds=4.0, rate=50.0, concurrency=3, faults=(), workloads=("read-write",))


def list_violations(consistency: str, loses_from_seconds: float = math.inf) -> set[str]:
    """A write of w0 times out and reaches only n1, which shows it for ever. The store may also lose writes of w4."""
    plan = replace(PLAN, promises=consistency)
    cluster, recording, log = FakeCluster(plan.node_ids), MemoryRecording(), create_empty_run_log(plan, ())
    only_at_n1: dict[str, Any] = {}

    def respond(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        node = request.preferred_node or "n1"
        if (request.f, request.key) == ("write", "w0") and not only_at_n1:
            only_at_n1[request.key] = request.value
            return OperationAttempt(node, error="timeout")
        if request.f == "read" and node == "n1":
            return correct_response(request, state | only_at_n1)
        is_lost = request.key == "w4" and cluster.now() > loses_from_seconds * SECOND
        return correct_response(request, dict(state) if is_lost else state)

    cluster.respond = respond
    loop = create_run_loop_state(plan, cluster, recording, log, SilentProgress())
    loop.read_replica = lambda node: only_at_n1 if node == "n1" else {}
    loop.latest_end_ns = loop.end_ns
    run_all_test_phases(loop)
    log.history = recording.events
    return {finding.rule or finding.check for finding in analyze_run(log).findings if finding.is_violation}


def test_nodes_may_disagree_for_ever_on_an_unacknowledged_write() -> None:
    assert list_violations("linearizable")
    assert not list_violations(READ_AFTER_WRITE)


def test_lost_write_is_the_only_decided_finding() -> None:
    # Overwrites leave the earlier losses undecided, and no evidence links them to the last one.
    assert list_violations(READ_AFTER_WRITE, loses_from_seconds=2) - {rules.STALE_OR_LOST} == {rules.LOST}


def test_plan_leaves_out_what_needs_an_order_of_updates() -> None:
    methods = dict.fromkeys(("read", "write", "delete", "cas", "append", "elements"), lambda *_: None)
    capabilities = read_capabilities(type("Store", (System,), {**methods, "consistency_model": READ_AFTER_WRITE})())
    plan = fit_plan_to_adapter(Plan(system="store.py"), capabilities)
    assert {"register", "kv", "append"}.intersection(plan.workloads) == {"register", "kv"}
    assert "cas" in plan.disabled_requests
    with pytest.raises(UsageError, match="needs more than"):
        fit_plan_to_adapter(Plan(system="store.py", workloads=("cas",)), capabilities)
