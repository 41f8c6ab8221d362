"""Tests the picture of a story, and the overview around it, in the terminal and on the page."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.reports.causes.experiment import Trial, conclude_experiment, write_experiment
from splitbrain.harness.reports.overview.picture import Band
from splitbrain.harness.reports.overview.picture_text import format_picture
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report, write_report
from splitbrain.harness.reports.stored_run import read_run_json
from splitbrain.harness.util.units import SECOND
from tests.support.harness import corpus
from tests.support.harness.black_box_run import write_black_box_run
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.report_html import decode_embedded_json, extract_section
from tests.support.harness.report_statements import find_false_statements
from tests.support.harness.run_file_edits import update_json_file, write_jsonl

HOSTILE = '"><img src=x>[/]\x1b[2J' + "W" * 3000


def write_lost_append(folder: Path, element: Any = 2, key: str = "x") -> Path:
    operations = [
        (1.0, 1.01, "append", 1, 1, "n1"),
        (2.0, 2.01, "append", element, element, "n1"),
        (2.1, 2.11, "read", None, [1, element], "n1"),
        (20.0, 20.01, "read", None, [1], "n2"),
        (21.0, 21.01, "append", 3, 3, "n2"),
        (22.0, 22.01, "read", None, [1, 3], "n1"),
        (60.0, 60.01, "read", None, [1, 3], "n2"),
    ]
    faults = [("power", "one", {"nodes": ["n1"]}, 2.2, 4.0)]
    leaders = [(0.0, "n1"), (3.0, "n2")]
    return write_black_box_run(folder, operations, faults=faults, leaders=leaders, model="append", key=key)


def test_picture_follows_the_value_across_the_nodes(tmp_path: Path) -> None:
    picture = build_overview(read_run(write_lost_append(tmp_path))).picture
    assert format_picture(picture, 120) == [
        "    2.010 s       2.110 s    2.200 s    3.000 s  4.000 s  20.010 s     last read",
        "    acknowledged  last good                               first wrong",
        "n1  append 2      has 2      power cut  .        started  .            lacks 2",
        "n2  .             .          .          leads    .        lacks 2      lacks 2",
        "n3  .             .          .          .        .        .            .",
    ]
    assert picture.rows[0].bands == [Band("leader", 0, 41.7), Band("down", 41.7, 33.3)]
    assert format_picture(picture, 65)[2] == "n1  append 2      has 2      power cut  .            lacks 2"


def test_last_read_is_the_last_one_to_return(tmp_path: Path) -> None:
    operations = [
        (1.0, 1.1, "append", 1, 1, "n1"),
        (2.0, 2.1, "append", 2, 2, "n1"),
        (3.0, 5.0, "read", None, [1, 2], "n2"),
        (4.0, 4.1, "read", None, [1], "n2"),
    ]
    picture = build_overview(read_run(write_black_box_run(tmp_path, operations, model="append"))).picture
    assert picture.rows[1].last_read.text == "has 2"


def test_read_between_equal_wrong_ones_is_not_drawn_as_harmless(tmp_path: Path) -> None:
    operations = [(1.0, 1.01, "write", 1, 1, "n1"), (2.0, 2.01, "write", 2, 2, "n1")]
    operations += [(3.0, 5.03, "read", None, 1, "n1"), (5.0, 5.01, "read", None, 1, "n1")]
    operations += [(5.015, 5.02, "read", None, 1, "n1"), (6.0, 6.01, "write", 3, 3, "n1")]
    picture = build_overview(read_run(write_black_box_run(tmp_path, operations))).picture
    assert {each.kind for each in picture.moments if each.text == "1"} == {"wrong"}


def test_overview_has_the_experiment_and_no_noise(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = write_lost_append(tmp_path / "my run")
    reasons = [*read_run_json(folder)["reasons"], "not earned: noisy requirement: 0 of 1"]
    errors = [{"message": "noisy error", "count": 9}, {"message": "KeyError", "count": 1, "in_adapter": True}]
    update_json_file(folder / "run.json", reasons=reasons, client_errors=errors, caveats=["noisy caveat"])
    write_experiment(folder, conclude_experiment(Trial(runs=5), [Trial("a power cut", ("power-0",), 5, 5)]))
    assert run_command_line(["show", str(folder)]) == 0
    printed, page = capsys.readouterr().out, render_report(folder)
    for text in (printed, extract_section(page, "overview")):
        assert "a power cut is enough: 5 of 5 runs" in text
        assert "adapter bug: KeyError" in text
        assert "noisy" not in text
    assert extract_section(page, "run").partition("<details")[2].count("noisy") == 3
    assert shlex.join(["replay", str(folder)]) in printed
    run_command_line(["show", str(folder), "--json"])
    assert json.loads(capsys.readouterr().out)["experiment"]["conclusion"] == "faults-are-enough"


def test_exit_shows_the_steps_of_a_crash_and_not_the_aftermath(tmp_path: Path) -> None:
    folder = write_black_box_run(tmp_path, [(40.0, 40.1, "write", 1, 1, "n3")], leaders=[(0, "n2")])
    crash = {"fault": "crash-1", "family": "crash", "kind": "kill", "resolved": {"nodes": ["n1"]}}
    lines = [{**crash, "phase": "installed", "t": SECOND}]
    for second, (action, node) in enumerate([("paused", "n2"), *[("killed", "n1"), ("started", "n1")] * 2], start=1):
        lines.append({**crash, "phase": "step", "t": second * SECOND, "evidence": {"action": action, "nodes": [node]}})
    write_jsonl(folder / "faults.jsonl", lines)
    finding = {"outcome": "violation", "check": "exit", "node": "n1", "evidence": "n1 exited", "at_ns": 6 * SECOND}
    update_json_file(folder / "run.json", findings=[finding])
    row = format_picture(build_overview(read_run(folder)).picture, 120)[2]
    assert row.split()[-3:] == ["killed", "started", "exited"]
    page = render_report(folder)
    assert "1.000 s: n2 was paused" in extract_section(page, "faults")
    steps = decode_embedded_json(page, "violation-steps")
    assert sum("n1 was killed" in step["text"] for step in steps) == 2
    assert steps[-1]["nodes"][1]["state"] == "paused"
    assert decode_embedded_json(page, "timeline-data")["initialView"][1] < 8_000_000


def test_failed_first_start_shows_the_logs_and_does_not_deny_its_crash(tmp_path: Path) -> None:
    folder = write_black_box_run(tmp_path, [], logs={"n1": [(0.1, "no peers")]})
    finding = {"outcome": "violation", "check": "liveness", "rule": "first-start", "evidence": "n1 was killed"}
    update_json_file(folder / "run.json", findings=[finding])
    page = render_report(folder)
    assert "no peers" in extract_section(page, "nodes")
    assert "had no faults" not in page


def test_single_node_is_not_plural(tmp_path: Path) -> None:
    update_json_file(write_lost_append(tmp_path) / "run.json", plan={"nodes": 1})
    assert "1 local node<" in render_report(tmp_path)


@pytest.mark.parametrize(
    "truth, lie",
    [(">has 2<", ">lacks 2<"), ("</b>2.010 s", "</b>2.020 s"), ("1 of 1 took", "0 of 1 took"), ("0 s: n1", "0 s: n3")],
)
def test_false_statements_are_noticed(tmp_path: Path, truth: str, lie: str) -> None:
    page = render_report(write_lost_append(tmp_path))
    assert find_false_statements(page, tmp_path) == []
    assert find_false_statements(page.replace(truth, lie), tmp_path)


def test_hostile_values_stay_short_text(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_lost_append(tmp_path, HOSTILE, HOSTILE)
    assert "<img" not in render_report(tmp_path)
    assert run_command_line(["show", str(tmp_path)]) == 0
    printed = capsys.readouterr().out
    assert "\x1b" not in printed
    assert max(map(len, printed.splitlines())) < 400


@pytest.mark.browser
@pytest.mark.slow
@pytest.mark.thorough
def test_overview_fits_the_first_screen(browser: Browser, tmp_path: Path) -> None:
    report = BrowserPage(browser, write_report(write_lost_append(tmp_path, HOSTILE, HOSTILE)), width=1280)
    assert report.page.evaluate("document.querySelector('#overview').getBoundingClientRect().bottom") <= 800
    report.page.set_viewport_size({"width": 400, "height": 800})
    assert report.page.evaluate("document.querySelector('#overview').scrollWidth") <= 400
    assert report.console_messages == []


@pytest.mark.parametrize(
    "part, lines",
    [
        ("deposed-leader", []),
        (
            "follower",
            ["a stale read at a follower; one bug can cause both reads, so both count as stale-read/follower"],
        ),
    ],
)
def test_overview_says_why_the_signature_has_another_role_than_the_example(tmp_path, part, lines):
    folder = corpus.unpack("builtin-stale-read", tmp_path)
    update_json_file(
        folder / "run.json", findings=[{**read_run_json(folder)["findings"][0], "part": part}], symptoms=[]
    )
    assert build_overview(read_run(folder)).other_violations == lines
