"""Tests which custom faults the explanation of a violation names."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_MECHANISM
from splitbrain.harness.reports.causes.explanation import explain_violation_causes
from splitbrain.harness.reports.run_loader import read_run
from tests.support.harness.black_box_run import OperationSpec, write_black_box_run

LOST_WRITE: list[OperationSpec] = [(3.0, 3.01, "write", 1, 1, "n1"), (20.0, 20.01, "read", None, None, "n2")]


@pytest.mark.parametrize(
    "start_seconds, expected_seconds",
    [((1, 4, 6, 8, 10, 21), (4, 6, 8)), ((1, 2, 21), (2,)), ((21,), ())],
    ids=["after the write", "only before the write", "only after the read"],
)
def test_explanation_names_the_faults_between_the_lost_write_and_the_read(
    tmp_path: Path, start_seconds: tuple[int, ...], expected_seconds: tuple[int, ...]
) -> None:
    faults = [("reshard", "reshard", {"nodes": ["n1"]}, start, start + 0.5) for start in start_seconds]
    run = read_run(write_black_box_run(tmp_path, LOST_WRITE, faults=faults))
    for fault in run.faults:
        evidence_by_phase = {record.phase: record.evidence for record in fault.phases}
        evidence_by_phase[FaultPhase.INSTALLED]["mechanism"] = CUSTOM_FAULT_MECHANISM
        evidence_by_phase[FaultPhase.TOOK_EFFECT]["observed"] = "a slot moved"
    assert [sentence for sentence in explain_violation_causes(run) if "reshard" in sentence] == [
        f"The fault reshard had started on n1 at {start}.000 s: a slot moved." for start in expected_seconds
    ]
