"""Tests the HTML of a run's report, without a browser."""

from __future__ import annotations

import json
import os
import re
import shutil
from pathlib import Path

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.reports import timeline
from splitbrain.harness.reports.animation.events import estimate_clock_offset_ns
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report, write_counterexample, write_report
from splitbrain.harness.reports.stored_run import read_run_json
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import STALE_READ_AT_N1, isolation_of, write_black_box_run
from tests.support.harness.report_html import (
    decode_embedded_json,
    extract_banner,
    extract_section,
    strip_scripts_and_styles,
)
from tests.support.harness.run_file_edits import (
    make_operation_events,
    read_jsonl,
    update_json_file,
    write_jsonl,
    write_minimal_run,
)
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder

FIVE_MEBIBYTES = 5 * 1024 * 1024


@pytest.fixture(scope="module")
def page(violation_run: Path) -> str:
    return render_report(violation_run)


def test_banner_has_the_anomaly_and_the_settings_come_later(page: str) -> None:
    banner = extract_banner(page)
    assert "Violation" in banner
    assert "stale" in banner.partition("<h1>")[2].lower()
    settings = extract_section(page, "run")
    assert 'data-copy="./splitbrain run --build bug:read-without-quorum --seed 7"' in settings
    assert "5 local nodes" in settings


def test_report_of_a_store_without_raft_events_mentions_no_terms(violation_run: Path, tmp_path: Path) -> None:
    folder = shutil.copytree(violation_run, tmp_path / "other")
    elections = [event for event in read_jsonl(folder / "cluster.jsonl") if event["kind"] == "leader-elected"]
    write_jsonl(folder / "cluster.jsonl", elections)
    shutil.rmtree(folder / "nodes")
    page = render_report(folder)
    assert decode_embedded_json(page, "timeline-data")["hasTerms"] is False
    assert re.findall(r"\bterm\b|Raft", strip_scripts_and_styles(page)) == []


def test_report_references_nothing_on_the_network(page: str) -> None:
    assert re.findall(r'(?:src|href)="(?!#|data:)(?:[a-z]+:)?//', strip_scripts_and_styles(page)) == []
    assert "default-src 'none'" in page
    assert "@import" not in page
    assert "url(" not in page.split("</style>", maxsplit=1)[0]


def test_html_in_a_node_log_is_escaped(violation_run: Path, page: str) -> None:
    assert "<script>alert(" in (violation_run / "nodes" / "n3" / "stderr.log").read_text()
    assert "<script>alert(" not in page
    assert "&lt;script&gt;alert(" in page


def test_written_value_cannot_close_the_script_element_that_embeds_it(tmp_path: Path) -> None:
    events = make_operation_events(0, "write", 1, 2)
    events[0]["value"] = events[1]["value"] = "</script><script>alert(1)</script><!--"
    page = render_report(write_minimal_run(tmp_path, events))
    assert "</script><script>alert(1)" not in page
    assert "alert(1)" in decode_embedded_json(page, "timeline-data")["operations"]["label"][0]


def test_fault_table_shows_evidence_and_marks_the_fault_without_any(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path)
    lines = read_jsonl(folder / "faults.jsonl")
    lines = [line for line in lines if (line["fault"], line["phase"]) != ("kill-1", FaultPhase.TOOK_EFFECT)]
    write_jsonl(folder / "faults.jsonl", lines)
    section = extract_section(render_report(folder), "faults")
    assert section.count("no evidence") == 1
    assert "12 of 12 probes over cut links were dropped" in section
    assert "n5 before null, after 4377" in section


def test_fault_confirmed_only_by_counters_shows_no_time_to_effect(tmp_path: Path) -> None:
    """Counters are read when a fault is healed. They prove an effect, but not that the effect took so long."""
    simulated = extract_section(render_report(write_broken_invariant_run(tmp_path / "sim")), "faults")
    assert simulated.count("by its end") == 3
    local = extract_section(render_report(write_run_folder(tmp_path / "local", seconds=3)), "faults")
    assert local.count("after 27 ms") == 3
    assert "by its end" not in local


def test_unmet_pass_criteria_come_first_and_met_ones_are_collapsed(tmp_path: Path) -> None:
    section = extract_section(render_report(write_run_folder(tmp_path, outcome="inconclusive", seconds=3)), "floors")
    assert section.index("elections after kills") < section.index("<details>")
    assert section.index("<details>") < section.index("register read operations")
    assert "1 of 2 met" in section


def test_unmet_pass_criteria_are_collapsed_after_a_violation(tmp_path: Path) -> None:
    folder = write_broken_invariant_run(tmp_path)
    criteria = read_run_json(folder)["floors"]
    criteria[1]["met"] = False
    update_json_file(folder / "run.json", floors=criteria)
    assert "1 requirement was not met" in extract_section(render_report(folder), "floors").split("<table>")[0]


@pytest.mark.parametrize(
    "outcome, label, heading",
    [
        ("pass", "Pass", "Why this run passed"),
        ("inconclusive", "Inconclusive", "What was missing"),
        ("infrastructure", "Infrastructure error", "What failed"),
    ],
)
def test_each_outcome_has_its_own_banner_and_heading(tmp_path: Path, outcome: str, label: str, heading: str) -> None:
    page = strip_scripts_and_styles(render_report(write_run_folder(tmp_path, outcome=outcome, seconds=3)))
    assert f'<body class="{outcome}">' in page
    assert label in page.split("</h1>")[0]
    assert heading in page


def test_killed_run_gets_a_report_with_warnings_about_truncated_files(tmp_path: Path) -> None:
    (tmp_path / "run.json").write_text(json.dumps({"version": 1, "phase": "started", "seed": 3}))
    (tmp_path / "history.jsonl").write_text('{"i":0,"t":12,"type":"invo')
    (tmp_path / "faults.jsonl").write_text("{")
    page = strip_scripts_and_styles(write_report(tmp_path).read_text())
    assert "The run stopped in the phase &#39;started&#39;, before it was evaluated." in page
    assert "history.jsonl, line 1 is incomplete" in page
    assert "faults.jsonl, line 1 is incomplete" in page


@pytest.mark.parametrize("content", ['{"outcome": "pa', "[]"])
def test_report_command_rejects_corrupt_metadata(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], content: str
) -> None:
    folder = write_run_folder(tmp_path / "damaged", violation=False)
    (folder / "run.json").write_text(content)
    assert run_command_line(["report", str(folder)]) == 2
    assert "run.json is damaged" in capsys.readouterr().err


def test_report_command_keeps_the_old_report_if_the_history_is_gone(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "results" / "runs" / "20261124T101500.000Z-a")
    old_report = write_report(folder).read_bytes()
    (folder / "history.jsonl").unlink()
    assert run_command_line(["report", str(folder), "--out", str(tmp_path / "results")]) == 2
    assert (folder / "report.html").read_bytes() == old_report


def test_error_while_rendering_leaves_the_old_report_intact(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_key_error(*_: object) -> None:
        raise KeyError("histogram")

    folder = write_run_folder(tmp_path, seconds=1)
    old_report = write_report(folder).read_bytes()
    monkeypatch.setattr(timeline, "count_completed_operations_over_time", raise_key_error)
    with pytest.raises(KeyError, match="histogram"):
        write_report(folder)
    assert (folder / "report.html").read_bytes() == old_report


def test_liveness_violation_has_a_report_but_no_counterexample(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, seconds=2)
    reasons = ["liveness: after all faults had healed, 3 of 40 keys could not be read"]
    update_json_file(folder / "run.json", outcome="violation", reasons=reasons, findings=[])
    assert write_counterexample(folder) == folder / "counterexample"
    assert [path.name for path in (folder / "counterexample").iterdir()] == ["explain.md"]
    page = strip_scripts_and_styles(render_report(folder))
    assert "after all faults had healed, 3 of 40 keys could not be read" in extract_banner(page)


def test_broken_invariant_appears_in_the_banner_and_the_diagram_but_is_not_repeated(tmp_path: Path) -> None:
    page = render_report(write_broken_invariant_run(tmp_path))
    (violation_step,) = [step for step in decode_embedded_json(page, "violation-steps") if step["kind"] == "broken"]
    assert violation_step["node"] == "n2"
    assert BROKEN_INVARIANT.partition(": ")[2] in violation_step["text"]
    banner = extract_banner(page)
    assert "Leader-completeness: n2 leads" in banner
    overview = extract_section(page, "overview")
    assert "An elected leader has every entry that was committed in earlier terms." in overview
    assert BROKEN_INVARIANT not in overview


def test_report_rounds_the_duration_and_shows_when_a_simulation_stopped(tmp_path: Path) -> None:
    assert "14.12 s, ended at 8.50 s" in render_report(write_broken_invariant_run(tmp_path))


def test_invariant_check_has_no_operation_count_time_or_budget(tmp_path: Path) -> None:
    section = extract_section(render_report(write_broken_invariant_run(tmp_path)), "checks")
    row = section.split("<b>invariants</b>")[1].split("</tr>")[0]
    assert re.findall(r'<td class="number">(.*?)</td>', row) == ["", "", "", ""]


@pytest.mark.slow
@pytest.mark.thorough
def test_report_of_a_hundred_thousand_operations_stays_below_five_mebibytes(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, violation=True, seconds=34, rate=3000, concurrency=60)
    assert len(read_run(folder).operations) > 100_000
    assert write_report(folder).stat().st_size < FIVE_MEBIBYTES


def test_node_events_are_converted_to_the_run_clock_by_shared_elections(violation_run: Path, page: str) -> None:
    steps = decode_embedded_json(page, "violation-steps")
    (election,) = [step for step in steps if "is elected leader of term 2" in step["text"]]
    assert (election["node"], election["atNs"]) == ("n5", round(4.6 * SECOND))
    assert estimate_clock_offset_ns(read_run(violation_run), {}) is None


def test_logs_without_timestamps_are_shown_by_their_last_lines(page: str) -> None:
    assert "n3 listens" in extract_section(page, "nodes")


def test_timestamped_log_lines_are_interleaved_with_responses_faults_and_leaders(tmp_path: Path) -> None:
    hostile_line = "<img src=x onerror=alert(1)></script> election won"
    logs = {
        "n1": [(1.5, "listens"), (2.6, hostile_line)],
        "n2": [(2.4, '{"level": "warn", "ts": 1, "msg": "lost n1"}')],
    }
    partition = ("partition", "isolate-leader", isolation_of("n1"), 2.0, 4.0)
    leaders = [(0, "n1"), (2.5, "n2")]
    folder = write_black_box_run(tmp_path / "run", STALE_READ_AT_N1, faults=[partition], leaders=leaders, logs=logs)
    page = render_report(folder)
    assert "<img" not in page
    assert "the last lines of its log" not in page
    steps = decode_embedded_json(page, "violation-steps")
    assert [step["text"] for step in steps] == [
        "n1 is the leader now.",
        "A client asks n1 to write 1 at x. The response is: done.",
        "Fault partition-0: n1 was cut off from n2 and n3.",
        "n2 logs: warn lost n1",
        "n2 is the leader now.",
        f"n1 logs: {hostile_line}",
        "A client asks n2 to write 2 at x. The response is: done.",
        "A client asks n1 to read at x. The response is: 1.",
        "This response is impossible: no order of the operations explains it.",
    ]
    assert [node["role"] for node in steps[-1]["nodes"]] == ["deposed", "leader", "follower"]
    cause = "n1 was cut off from n2 and n3"
    assert cause in extract_section(page, "overview")
    write_counterexample(folder)
    assert cause in (folder / "counterexample" / "explain.md").read_text()


def test_pass_claims_only_the_promised_consistency(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", seconds=3)
    assert "The history is linearizable: a single correct machine could have given all responses." in render_report(
        folder
    )
    reasons = ["as promised (sequential); every fault took effect and recovered"]
    update_json_file(folder / "run.json", reasons=reasons, findings=[])
    page = render_report(folder)
    assert "The history is as promised (sequential). It has " in page
    assert "single correct machine" not in page


def test_file_links_escape_special_characters_and_url_schemes(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", seconds=3)
    for name in (b"javascript:alert(1)", b"a#b?c%", b"\xff"):
        (folder / os.fsdecode(name)).write_text("")
    page = render_report(folder)
    assert 'href="javascript%3Aalert%281%29"' in page
    assert 'href="a%23b%3Fc%25"' in page
    assert 'href="%FF"' in page
