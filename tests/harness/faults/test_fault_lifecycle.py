"""Tests when a fault's lifecycle reports that the fault took effect, and that the cluster has recovered."""

from __future__ import annotations

import queue
import threading

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults import fault_lifecycle as lifecycle_module
from splitbrain.harness.faults.fault_lifecycle import Evidence, EvidenceProbe, FaultAbandonedError, FaultLifecycle

FAULT = Fault("kill-1", "kill", "kill", (), {}, 0, 0)
GENEROUS_TIMEOUT_SECONDS = 60.0

Report = tuple[FaultPhase, Evidence]


@pytest.fixture
def reports() -> list[Report]:
    return []


@pytest.fixture
def lifecycle(reports: list[Report], monkeypatch: pytest.MonkeyPatch) -> FaultLifecycle:
    monkeypatch.setattr(lifecycle_module, "POLL_INTERVAL_SECONDS", 0.001)
    monkeypatch.setattr(lifecycle_module, "RECOVERY_TIMEOUT_SECONDS", GENEROUS_TIMEOUT_SECONDS)
    monkeypatch.setattr(lifecycle_module, "EFFECT_GRACE_SECONDS", 0.02)
    return FaultLifecycle(FAULT, lambda _id, phase, _resolved, evidence: reports.append((phase, evidence)), leader="n1")


def probe_succeeding_after(failed_polls: int, evidence: Evidence) -> EvidenceProbe:
    results = iter([None] * failed_polls)
    return lambda: next(results, evidence)


def test_fault_with_evidence_takes_effect_and_then_waits_for_heal_request() -> None:
    report_queue: queue.Queue[Report] = queue.Queue()
    lifecycle = FaultLifecycle(
        FAULT, lambda _id, phase, _resolved, evidence: report_queue.put((phase, evidence)), leader="n1"
    )
    probe = probe_succeeding_after(3, {"packets": 7})
    thread = threading.Thread(target=lifecycle.await_effect_and_heal_request, args=(probe,), daemon=True)
    thread.start()
    assert report_queue.get(timeout=GENEROUS_TIMEOUT_SECONDS) == (FaultPhase.TOOK_EFFECT, {"packets": 7})
    assert thread.is_alive()
    lifecycle.request_heal()
    thread.join(GENEROUS_TIMEOUT_SECONDS)
    assert not thread.is_alive()
    assert report_queue.empty()


def test_fault_that_ends_without_evidence_reports_no_effect(lifecycle: FaultLifecycle, reports: list[Report]) -> None:
    lifecycle.request_heal()
    lifecycle.await_effect_and_heal_request(lambda: None)
    assert reports == [(FaultPhase.NO_EFFECT, {})]


def test_evidence_within_grace_period_still_counts(lifecycle: FaultLifecycle, reports: list[Report]) -> None:
    lifecycle.request_heal()
    probe = probe_succeeding_after(5, {"late": True})
    lifecycle.await_effect_and_heal_request(probe, grace_seconds=GENEROUS_TIMEOUT_SECONDS)
    assert reports == [(FaultPhase.TOOK_EFFECT, {"late": True})]


def test_recovery_with_evidence_confirms_the_heal(lifecycle: FaultLifecycle, reports: list[Report]) -> None:
    lifecycle.await_recovery(probe_succeeding_after(2, {"answering": ["n1"]}))
    assert reports == [(FaultPhase.HEALED, {}), (FaultPhase.HEAL_CONFIRMED, {"answering": ["n1"]})]


def test_recovery_that_times_out_leaves_the_heal_unconfirmed(
    lifecycle: FaultLifecycle, reports: list[Report], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle_module, "RECOVERY_TIMEOUT_SECONDS", 0.02)
    lifecycle.await_recovery(lambda: None, lambda: {"still_blocked": ["n2"]})
    assert reports == [
        (FaultPhase.HEALED, {}),
        (FaultPhase.HEAL_UNCONFIRMED, {"waited_seconds": 0.02, "still_blocked": ["n2"]}),
    ]


def test_abandoned_fault_stops_waiting_without_a_result(lifecycle: FaultLifecycle, reports: list[Report]) -> None:
    lifecycle.request_heal(abandon=True)
    with pytest.raises(FaultAbandonedError):
        lifecycle.await_effect_and_heal_request(lambda: None)
    with pytest.raises(FaultAbandonedError):
        lifecycle.await_recovery(lambda: None)
    assert reports == [(FaultPhase.HEALED, {})]
