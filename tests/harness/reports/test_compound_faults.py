"""A wrong answer during a move is explained by the steps of that move."""

import json

from splitbrain.harness.reports.compound_faults import explain_compound_fault
from splitbrain.harness.reports.run_loader import read_run
from tests.support.harness.black_box_run import write_black_box_run

STALE_READ = [(1.0, 1.01, "write", 1, 1, "n1"), (3.0, 3.01, "write", 2, 2, "n2"), (3.1, 3.11, "read", None, 1, "n1")]
READ_NS = 3_110_000_000
STEPS = ["+0.10 s: isolated n1", "+0.90 s: n2 leads", "+1.50 s: reconnected n1"]


def run_with(folder, *faults):
    write_black_box_run(folder, STALE_READ, faults=faults)
    lines = [json.loads(line) for line in (folder / "faults.jsonl").read_text().splitlines()]
    lines = [line | {"evidence": {"steps": STEPS}} if line["phase"] == "healed" else line for line in lines]
    (folder / "faults.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    return read_run(folder)


def test_only_the_steps_before_the_answer_are_named(tmp_path):
    start, steps = explain_compound_fault(run_with(tmp_path, ("compound", "handover", {}, 2.0, 4.0)), READ_NS)
    assert start.startswith("compound-0 (handover) had begun 1.11 s before: each new leader is cut off")
    assert steps == "Its steps until then: isolated n1; n2 leads."


def test_a_move_with_a_wrong_clock_says_which_stores_need_not_survive_it(tmp_path):
    sentences = explain_compound_fault(run_with(tmp_path, ("compound", "stopped-clock", {}, 2.0, 4.0)), READ_NS)
    assert "bounded clock drift" in sentences[-1]


def test_a_move_is_not_named_if_another_fault_came_after_it(tmp_path):
    run = run_with(tmp_path, ("compound", "handover", {}, 0.5, 1.5), ("kill", "kill", {}, 2.0, 2.5))
    assert explain_compound_fault(run, READ_NS) == []
