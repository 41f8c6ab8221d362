"""Tests that a violation during a compound fault is explained by the steps of that fault."""

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.reports.causes.compound_faults import explain_compound_fault
from splitbrain.harness.reports.run_loader import read_run
from tests.support.harness.black_box_run import STALE_READ_AT_N1, write_black_box_run
from tests.support.harness.run_file_edits import read_jsonl, write_jsonl

STALE_READ_END_NS = 3_110_000_000
STEPS = ["+0.10 s: isolated n1", "+0.90 s: n2 leads", "+1.50 s: reconnected n1"]


def load_run_with_fault_steps(folder, *faults):
    write_black_box_run(folder, STALE_READ_AT_N1[:3], faults=faults)
    lines = read_jsonl(folder / "faults.jsonl")
    for line in lines:
        if line["phase"] == FaultPhase.HEALED:
            line["evidence"] = {"steps": STEPS}
    write_jsonl(folder / "faults.jsonl", lines)
    return read_run(folder)


def test_only_the_steps_before_the_response_are_listed(tmp_path):
    run = load_run_with_fault_steps(tmp_path, ("compound", "handover", {}, 2.0, 4.0))
    summary, steps = explain_compound_fault(run, STALE_READ_END_NS)
    assert summary.startswith("compound-0 (handover) had begun 1.11 s before: each new leader is cut off")
    assert steps == "Its steps until then: isolated n1; n2 leads."


def test_compound_fault_with_clock_skew_adds_its_caveat(tmp_path):
    run = load_run_with_fault_steps(tmp_path, ("compound", "stopped-clock", {}, 2.0, 4.0))
    assert "bounded clock drift" in explain_compound_fault(run, STALE_READ_END_NS)[-1]


def test_compound_fault_is_not_named_if_another_fault_followed_it(tmp_path):
    run = load_run_with_fault_steps(tmp_path, ("compound", "handover", {}, 0.5, 1.5), ("kill", "kill", {}, 2.0, 2.5))
    assert explain_compound_fault(run, STALE_READ_END_NS) == []
