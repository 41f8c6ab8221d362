"""Tests that the typed evidence of faults reads and writes the stored format."""

from __future__ import annotations

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.disk.disk_fault_interface import PowerCutLosses
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes.records import CrashEvidence
from splitbrain.harness.faults.storage.records import DamageEvidence, PowerCutEvidence

LOSSES = {"files": 1, "blocks": 2, "synced": 3, "names": 0, "paths": ["wal"]}


def make_step(**evidence: object) -> FaultProgress:
    return FaultProgress("fault-1", FaultPhase.TOOK_EFFECT, 0, evidence=evidence)


def make_fault(fault_type: str) -> Fault:
    return Fault("fault-1", fault_type, "power", ("one",), {}, 0, 1)


def test_evidence_keeps_its_stored_keys() -> None:
    power = make_step(lost={"n1": LOSSES})
    assert msgspec.to_builtins(PowerCutEvidence.from_step(power)) == power.evidence
    rot = make_step(damage="flipped a bit", file="wal", byte=7, resembles_lost_write=False)
    assert msgspec.to_builtins(DamageEvidence.from_step(rot)) == rot.evidence
    for crash in (make_step(point="sync wal"), make_step(point="sync wal", lost=LOSSES)):
        assert msgspec.to_builtins(CrashEvidence.from_step(make_fault("crash"), crash)) == crash.evidence


def test_losses_from_releases_without_names_and_paths_are_read() -> None:
    step = make_step(lost={"n1": {"files": 1, "blocks": 2, "synced": 3}})
    assert PowerCutEvidence.from_step(step).lost == {"n1": PowerCutLosses(1, 2, 3, 0, [])}


def test_point_of_a_failpoint_is_no_crash_point() -> None:
    assert CrashEvidence.from_step(make_fault("point"), make_step(point="before-sync")) is None
