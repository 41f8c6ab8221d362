"""Tests the counterexample of a violation: its table, its context, its files and its export for Porcupine."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from splitbrain.checker import History, check
from splitbrain.checker.file_check import resolve_model
from splitbrain.harness.reports.counterexample import (
    build_counterexample_table_rows,
    describe_faults_and_leader_at_violation,
)
from splitbrain.harness.reports.porcupine_export import build_porcupine_visualization
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report, write_counterexample
from tests.support.harness.report_html import decode_embedded_json
from tests.support.harness.run_file_edits import read_jsonl, update_json_file, write_jsonl
from tests.support.harness.sample_run_folder import write_broken_invariant_run, write_run_folder


def write_and_read_explanation(folder: Path) -> str:
    target = write_counterexample(folder)
    assert target is not None
    return (target / "explain.md").read_text()


def map_context_by_name(folder: Path) -> dict[str, str]:
    return {fact.name: fact.description for fact in describe_faults_and_leader_at_violation(read_run(folder))}


def test_rows_list_the_core_operations_and_the_possible_states(violation_run: Path) -> None:
    rows = build_counterexample_table_rows(read_run(violation_run))
    assert [(row.operation, row.result, row.node) for row in rows] == [
        ("write 9001", "ok", "n5"),
        ("write 9002", "ok", "n5"),
        ("read", "9001", "n3"),
    ]
    assert [row.impossible for row in rows] == [False, False, True]
    assert rows[-1].states == "9002"


def test_rows_belong_to_the_headline_verdict_if_two_histories_are_invalid(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, violation=True)
    other_verdict = shutil.copy(folder / "checks" / "register.json", folder / "checks" / "append.json")
    update_json_file(other_verdict, key="a1", explanation="Read of a1 was wrong", first_impossible=None, core=[])
    assert [row.operation for row in build_counterexample_table_rows(read_run(folder))] == [
        "write 9001",
        "write 9002",
        "read",
    ]


def test_row_of_a_retried_operation_lists_its_attempts(violation_run: Path, tmp_path: Path) -> None:
    folder = shutil.copytree(violation_run, tmp_path / "copy")
    events = read_jsonl(folder / "history.jsonl")
    for event in events:
        if event["type"] == "ok" and event.get("value") == 9002:
            event["attempts"] = [{"node": "n1", "error": "timeout"}, {"node": "n5", "error": ""}]
    write_jsonl(folder / "history.jsonl", events)
    attempts_by_operation = {
        row.operation: row.attempts_summary for row in build_counterexample_table_rows(read_run(folder))
    }
    assert attempts_by_operation["write 9002"] == "asked n1: timeout, n5: ok"
    assert "asked n1: timeout, n5: ok" in render_report(folder)


def test_context_of_a_stale_read_names_the_active_fault_and_the_leader(violation_run: Path) -> None:
    context = map_context_by_name(violation_run)
    assert context["Active fault"] == "partition (isolate-leader): n3 | n1 n2 n4 n5, 4.004 to 6.500 s, took effect"
    assert context["Leader"] == "n5, elected at 4.600 s in term 2"


def test_context_of_a_broken_invariant_names_its_time_and_the_active_fault(tmp_path: Path) -> None:
    context = map_context_by_name(write_broken_invariant_run(tmp_path))
    assert context["Broken at"] == "8.500 s, at n2"
    assert context["Active fault"] == "kill leader: n5, 8.004 to 8.900 s, took effect"


def test_counterexample_folder_has_four_files_about_the_core(violation_run: Path) -> None:
    target = write_counterexample(violation_run)
    assert target is not None
    assert {path.name for path in target.iterdir()} == {"core.jsonl", "explain.md", "window.html", "porcupine.json"}
    assert [op["f"] for op in read_jsonl(target / "core.jsonl")] == ["write", "write", "read"]
    assert "| **impossible**: the state is 9002 |" in (target / "explain.md").read_text()
    timeline_data = decode_embedded_json((target / "window.html").read_text(), "timeline-data")
    assert len(timeline_data["operations"]["start"]) == 3


def test_verdict_without_a_key_uses_the_key_of_the_impossible_operation(violation_run: Path, tmp_path: Path) -> None:
    """The bank workload gives such a verdict if the balances of all accounts add up to a wrong total."""
    folder = shutil.copytree(violation_run, tmp_path / "bank")
    verdict_path = folder / "checks" / "register.json"
    key = json.loads(verdict_path.read_text())["key"]
    update_json_file(verdict_path, key=None)
    assert f'Key "{key}", model' in write_and_read_explanation(folder)
    assert decode_embedded_json(render_report(folder), "timeline-data")["violationKey"] >= 0


def test_markdown_explanation_escapes_values_from_the_store(violation_run: Path, tmp_path: Path) -> None:
    """Users paste explain.md into bug trackers, which render HTML and Markdown."""
    folder = shutil.copytree(violation_run, tmp_path / "hostile")
    hostile_text = "<img src=x onerror=alert(1)> [x](http://x.test) \x1b[2J|"
    for path in (folder / "checks").glob("*.json"):
        update_json_file(path, explanation=hostile_text, possible_states=[hostile_text])
    markdown = write_and_read_explanation(folder)
    escaped_text = r"\<img src=x onerror=alert(1)> [x\](http://x.test) \\x1b[2J\|"
    assert f"\n\n{escaped_text}\n\n" in markdown
    assert f"the state is {escaped_text} |" in markdown
    assert "<img" not in markdown.replace(r"\<img", "")


def test_porcupine_export_uses_ranks_and_leaves_indeterminate_operations_open(violation_run: Path) -> None:
    """Porcupine expects `Start` and `End` as 100 times a rank, and the original times as decimal strings."""
    visualization = build_porcupine_visualization(read_run(violation_run))
    (partition,) = visualization["Partitions"]
    operations = {operation["Description"]: operation for operation in partition["History"]}
    assert set(operations) == {"write 9001", "write 9002", "cas 9001 → 9003", "read → 9002", "read → 9001"}
    assert operations["cas 9001 → 9003"]["OriginalEnd"] == str(2**63 - 1)
    assert operations["write 9001"]["OriginalStart"] == "4910000000"
    assert operations["write 9001"]["End"] < operations["write 9002"]["Start"] < operations["write 9002"]["End"]
    items = (*partition["History"], *visualization["Annotations"])
    positions = {item[bound] for item in items for bound in ("Start", "End")}
    assert sorted(positions) == [100 * rank for rank in range(len(positions))]
    # Porcupine draws an operation in red if the operation is part of no partial linearization.
    assert str(partition["History"].index(operations["read → 9001"])) not in partition["Largest"]
    assert [step["StateDescription"] for step in partition["PartialLinearizations"][0]] == ["9001", "9002", "9002"]


def test_porcupine_export_annotates_faults_and_elections(violation_run: Path) -> None:
    visualization = build_porcupine_visualization(read_run(violation_run))
    annotations = {(item["Tag"], item["Description"]): item for item in visualization["Annotations"]}
    assert annotations["nemesis", "isolate-leader"]["BackgroundColor"] == "#E9DCA0"
    assert annotations["n5", "leader of term 2"]["Start"] == annotations["n5", "leader of term 2"]["End"]


def test_long_list_of_possible_states_is_shortened(violation_run: Path, tmp_path: Path) -> None:
    folder = shutil.copytree(violation_run, tmp_path / "run")
    update_json_file(folder / "checks" / "register.json", possible_states=list(range(28, 54)))
    assert build_counterexample_table_rows(read_run(folder))[-1].states == "28 or 29 or 30 or 31 or … or 53"


@pytest.mark.parametrize("padding", ["", "x" * 300], ids=["short", "shortened"])
@pytest.mark.parametrize("expected, has_states", [("a", False), ("c", True)])
def test_states_are_not_held_against_a_cas_that_one_of_them_allows(
    violation_run, tmp_path, padding, expected, has_states
):
    """Both cas operations overlap, so the second may have found "a" too."""
    write = {"process": 0, "f": "write", "value": f"a{padding}"}
    first = {"process": 0, "f": "cas", "value": [f"a{padding}", "b"]}
    second = {"process": 1, "f": "cas", "value": [f"{expected}{padding}", "d"]}
    steps = [(write, "invoke"), (write, "ok"), (first, "invoke"), (second, "invoke"), (first, "ok"), (second, "ok")]
    verdict = check(
        History.from_events([{**op, "type": type_} for op, type_ in steps]), resolve_model("cas-register", None, {})
    ).as_dict()
    folder = shutil.copytree(violation_run, tmp_path / "run")
    stored = read_run(folder).invalid_verdict
    verdict["first_impossible"]["invoke_index"] = stored["first_impossible"]["invoke_index"]
    update_json_file(
        folder / "checks" / "register.json", **{name: verdict[name] for name in verdict if "possible" in name}
    )
    assert bool(build_counterexample_table_rows(read_run(folder))[-1].states) == has_states


@pytest.mark.parametrize("expected_value, states", [(51, ""), (50, "51 or 57")])
def test_states_are_not_held_against_such_a_cas_in_an_earlier_verdict(violation_run, expected_value, states):
    run = read_run(violation_run)
    run.invalid_verdict.pop("saw_possible_state", None)
    run.invalid_verdict["first_impossible"] |= {"f": "cas", "value": [expected_value, 58]}
    run.invalid_verdict["possible_states"] = ["51", "57"]
    assert build_counterexample_table_rows(run)[-1].states == states
