"""Tests who is blamed if a watcher does not catch up at the end of a run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import STATUS_OK, STATUS_REJECTED, Fault, OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import (
    Faults,
    Times,
)
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.watch import KEY_PREFIX
from tests.support.harness.fake_cluster import FakeCluster

PLAN = Plan(system="my_store.py", workloads=("watch",), nodes=3, faults=(), seconds=10.0, rate=40.0, concurrency=3)
FIRST_LEADER = "n2"  # A fake cluster aims every fault at its leader.
DAMAGE = Fault("rot-1", "rot", "rot", (FIRST_LEADER,), {"order": PLAN.node_ids}, 3 * SECOND, 4 * SECOND)
BROKEN_AFTER_CHANGES = 150


class FakeFeed:
    """Responds as a store and its watchers do. Watches at `broken_nodes` fail or fall silent after some changes."""

    def __init__(self, broken_nodes: set[str], *, fails: bool, after_changes: int = BROKEN_AFTER_CHANGES) -> None:
        self.broken_nodes, self.fails, self.after_changes = broken_nodes, fails, after_changes
        self.changes: list[list[Any]] = []
        self.next_revisions: dict[tuple[str, int], int] = {}

    def respond(self, request: OperationRequest, _state: dict[str, Any]) -> OperationAttempt:
        node = request.preferred_node or PLAN.node_ids[request.worker]
        if request.f in {"write", "delete"}:
            self.changes.append([len(self.changes) + 1, request.key, request.value])
            return OperationAttempt(node, STATUS_OK, body={"value": len(self.changes)})
        is_broken = node in self.broken_nodes and len(self.changes) >= self.after_changes
        if is_broken and self.fails:
            return OperationAttempt(node, STATUS_REJECTED, "401 permission denied", body={})
        watcher = node, request.value["watcher"]
        start = self.next_revisions.setdefault(watcher, 1)
        events = []
        if not is_broken:
            events = [change for change in self.changes[start - 1 :] if change[1].startswith(KEY_PREFIX)]
            self.next_revisions[watcher] = len(self.changes) + 1
        result = {"stream": request.op, "start": start, "events": events, "next": self.next_revisions[watcher]}
        return OperationAttempt(node, STATUS_OK, body={"value": result})


def run_and_analyze(
    respond: Callable[..., OperationAttempt], *faults: Fault, has_diverged: bool = False
) -> list[Finding]:
    cluster, recording = FakeCluster(PLAN.node_ids), MemoryRecording()
    cluster.respond = respond
    log = RunLog(
        plan=PLAN,
        schedule=faults,
        faults=Faults(types=()),
        times=Times(baseline_end_ns=PLAN.baseline_ns, faults_end_ns=PLAN.faults_end_ns),
    )
    loop = create_run_loop_state(PLAN, cluster, recording, log, SilentProgress())
    loop.has_lasting_disagreement = has_diverged
    run_all_test_phases(loop)
    log.history = recording.events
    return analyze_run(log).findings


def test_watchers_that_catch_up_pass() -> None:
    assert run_and_analyze(FakeFeed(set(), fails=False).respond)[0].outcome == Outcome.PASS


@pytest.mark.parametrize("faults", [(), (DAMAGE,)])
@pytest.mark.parametrize("fails, rule", [(False, "watch-stalled"), (True, "reads")])
def test_healthy_node_is_blamed_for_its_watches(rule: str, faults: tuple[Fault, ...], *, fails: bool) -> None:
    broken_nodes = {"n3", FIRST_LEADER} if faults else {"n3"}
    finding = run_and_analyze(FakeFeed(broken_nodes, fails=fails).respond, *faults)[0]
    assert (finding.outcome, finding.rule, "n3" in finding.evidence) == (Outcome.VIOLATION, rule, True)


@pytest.mark.parametrize("fails", [False, True])
def test_damaged_node_may_stop_serving_watches(*, fails: bool) -> None:
    finding = run_and_analyze(FakeFeed({FIRST_LEADER}, fails=fails).respond, DAMAGE)[0]
    assert (finding.outcome, finding.check, finding.node) == (Outcome.INCONCLUSIVE, Check.UNRESPONSIVE_NODE, "n2")


def test_watchers_of_a_diverged_store_are_not_awaited() -> None:
    findings = run_and_analyze(FakeFeed({"n3"}, fails=False).respond, has_diverged=True)
    assert "watch-stalled" not in {finding.rule for finding in findings}


def test_store_is_not_blamed_if_the_adapter_has_never_been_able_to_watch() -> None:
    findings = run_and_analyze(FakeFeed(set(PLAN.node_ids), fails=True, after_changes=0).respond)
    assert {finding.outcome for finding in findings} == {Outcome.INCONCLUSIVE}
