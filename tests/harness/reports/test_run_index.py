"""Tests the list of all runs in a results folder: index.html and runs.parquet."""

from __future__ import annotations

import json
import os
import re
import threading
from pathlib import Path
from typing import Any
from urllib.parse import unquote_to_bytes

import pandas as pd
import pytest

from splitbrain.harness.reports import run_index
from splitbrain.harness.reports.index_row import RunIndexRow
from splitbrain.harness.reports.run_index import write_run_index_page
from tests.support.harness.run_file_edits import update_json_file

EARLIER_RUN = "20261124T101500.000Z-local-current-1"
LATER_RUN = "20261124T101600.000Z-local-current-2"


def add_run(
    results: Path, name: str, outcome: str | None, *, campaign: str = "runs", has_report: bool = True, **fields: Any
) -> Path:
    folder = results / campaign / name
    folder.mkdir(parents=True)
    metadata = {"phase": "reported", "seed": 7, "cluster": "local", "build": {"name": "current"}, "faults": ["kill"]}
    if outcome is not None:
        metadata["outcome"] = outcome
    (folder / "run.json").write_text(json.dumps(metadata | fields))
    if has_report:
        (folder / "report.html").write_text("<!doctype html>")
    return folder


def extract_row_outcomes(page: str) -> list[str]:
    return re.findall(r'<tr data-outcome="([a-z]+)"', page)


def extract_report_links(page: str) -> list[str]:
    return re.findall(r'href="([^"]*report.html)"', page)


def test_runs_are_sorted_by_worst_outcome_and_then_newest_first(tmp_path: Path) -> None:
    for name, outcome in (
        (EARLIER_RUN, "pass"),
        (LATER_RUN, "violation"),
        ("20261124T101700.000Z-local-current-3", "inconclusive"),
        ("20261124T101800.000Z-local-current-4", "infrastructure"),
        ("20261124T101900.000Z-local-current-5", "violation"),
    ):
        add_run(tmp_path, name, outcome)
    page = write_run_index_page(tmp_path).read_text()
    assert extract_row_outcomes(page) == ["violation", "violation", "infrastructure", "inconclusive", "pass"]
    assert page.index("2026-11-24 10:19:00 UTC") < page.index("2026-11-24 10:16:00 UTC")
    assert pd.read_parquet(tmp_path / "runs.parquet")["outcome"].tolist() == extract_row_outcomes(page)


def test_only_runs_with_a_report_get_a_relative_link(tmp_path: Path) -> None:
    add_run(tmp_path, EARLIER_RUN, "pass", campaign="nightly")
    add_run(tmp_path, LATER_RUN, "pass", has_report=False)
    assert extract_report_links(write_run_index_page(tmp_path).read_text()) == [f"nightly/{EARLIER_RUN}/report.html"]


def test_symbolic_links_to_runs_are_not_listed(tmp_path: Path) -> None:
    folder = add_run(tmp_path, EARLIER_RUN, "pass")
    (tmp_path / "latest").symlink_to(folder)
    (tmp_path / "again").symlink_to(folder.parent)
    assert extract_row_outcomes(write_run_index_page(tmp_path).read_text()) == ["pass"]


def test_killed_and_corrupt_runs_are_listed_as_unfinished(tmp_path: Path) -> None:
    add_run(tmp_path, EARLIER_RUN, None, phase="ran", has_report=False)
    add_run(tmp_path, LATER_RUN, "pass")
    (add_run(tmp_path, "20261124T101700.000Z-local-current-3", "pass") / "run.json").write_text('{"outco')
    page = write_run_index_page(tmp_path).read_text()
    assert extract_row_outcomes(page) == ["unfinished", "unfinished", "pass"]
    assert "stopped in the phase" in page
    assert "its run.json is damaged" in page


@pytest.mark.parametrize(
    "invalid_fields",
    [
        {"seed": "seven"},
        {"seed": 2**70},
        {"build": 5},
        {"plan": ["x"], "build": None},
        {"operations": {"ok": "many"}},
        {"operations": 3},
        {"workload": [{}], "faults": 4},
        {"reasons": {}, "explanation": None},
        {"wall_seconds": "long"},
        {"outcome": ["pass"]},
    ],
    ids=str,
)
def test_field_of_a_wrong_type_does_not_hide_any_run(tmp_path: Path, invalid_fields: dict[str, Any]) -> None:
    add_run(tmp_path, EARLIER_RUN, "violation")
    update_json_file(add_run(tmp_path, LATER_RUN, "pass") / "run.json", **invalid_fields)
    expected_outcome = "unfinished" if "outcome" in invalid_fields else "pass"
    assert extract_row_outcomes(write_run_index_page(tmp_path).read_text()) == ["violation", expected_outcome]


def test_too_deeply_nested_metadata_is_listed_as_unfinished(tmp_path: Path) -> None:
    add_run(tmp_path, EARLIER_RUN, "pass")
    folder = add_run(tmp_path, LATER_RUN, "pass")
    (folder / "run.json").write_text('{"plan":' + "[" * 100_000 + "]" * 100_000 + "}")
    assert extract_row_outcomes(write_run_index_page(tmp_path).read_text()) == ["unfinished", "pass"]


def test_metadata_with_invalid_utf8_is_listed_as_unfinished(tmp_path: Path) -> None:
    add_run(tmp_path, EARLIER_RUN, "pass")
    metadata_path = add_run(tmp_path, LATER_RUN, "pass") / "run.json"
    metadata_path.write_bytes(metadata_path.read_bytes().replace(b"current", b"\xff\xfe"))
    page = write_run_index_page(tmp_path).read_text()
    assert extract_row_outcomes(page) == ["unfinished", "pass"]
    assert "its run.json is damaged" in page


def test_link_escapes_special_bytes_in_a_folder_name(tmp_path: Path) -> None:
    add_run(tmp_path, EARLIER_RUN, "pass", campaign=os.fsdecode(b"50%#\xff?"))
    (link,) = extract_report_links(write_run_index_page(tmp_path).read_text())
    assert (tmp_path / os.fsdecode(unquote_to_bytes(link))).is_file()


def test_concurrent_writers_leave_an_index_with_every_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the lock, a violation that ends while another run writes the index would be missing from it."""
    add_run(tmp_path, EARLIER_RUN, "pass")
    real_render_index_page = run_index.render_index_page
    second_writer = threading.Thread(target=write_run_index_page, args=(tmp_path,))

    def render_while_another_run_ends(rows: list[RunIndexRow], results: Path) -> str:
        if threading.current_thread() is not second_writer:
            add_run(tmp_path, LATER_RUN, "violation")
            second_writer.start()
            second_writer.join(timeout=0.5)
        return real_render_index_page(rows, results)

    monkeypatch.setattr(run_index, "render_index_page", render_while_another_run_ends)
    write_run_index_page(tmp_path)
    second_writer.join()
    assert extract_row_outcomes((tmp_path / "index.html").read_text()) == ["violation", "pass"]


def test_page_says_how_many_older_runs_only_the_table_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for campaign in ("pass", "violation"):
        for name in (EARLIER_RUN, LATER_RUN):
            add_run(tmp_path, name, campaign, campaign=campaign)
    assert "leaves out" not in write_run_index_page(tmp_path).read_text()
    monkeypatch.setattr(run_index, "MAX_LISTED_RUNS", 1)
    page = write_run_index_page(tmp_path).read_text()
    assert extract_report_links(page) == [f"{campaign}/{LATER_RUN}/report.html" for campaign in ("violation", "pass")]
    assert "leaves out 2 older runs" in page
    assert len(pd.read_parquet(tmp_path / "runs.parquet")) == 4


def test_newer_runs_without_a_verdict_displace_no_violation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    add_run(tmp_path, EARLIER_RUN, "violation")
    add_run(tmp_path, LATER_RUN, "inconclusive")
    monkeypatch.setattr(run_index, "MAX_LISTED_RUNS", 1)
    assert extract_row_outcomes(write_run_index_page(tmp_path).read_text()) == ["violation", "inconclusive"]


def test_night_that_has_ended_is_read_again_only_if_its_folder_has_changed(tmp_path: Path) -> None:
    folder = add_run(tmp_path, EARLIER_RUN, "pass", campaign="night", has_report=False)
    (folder.parent / "findings.json").touch()
    write_run_index_page(tmp_path)
    (folder / "report.html").touch()
    assert extract_report_links(write_run_index_page(tmp_path).read_text()) == []
    os.utime(folder.parent, ns=(1, 1))
    assert len(extract_report_links(write_run_index_page(tmp_path).read_text())) == 1


def test_html_in_a_reason_is_escaped(tmp_path: Path) -> None:
    explanation = "read <img src=x onerror=alert(1)>"
    reasons = [f"safety: register is not linearizable: {explanation}"]
    add_run(tmp_path, EARLIER_RUN, "violation", reasons=reasons, explanation=explanation)
    page = write_run_index_page(tmp_path).read_text()
    assert "<img" not in page
    assert "&lt;img src=x" in page


def test_empty_results_folder_shows_how_to_start_a_run(tmp_path: Path) -> None:
    assert "./splitbrain run" in write_run_index_page(tmp_path).read_text()
    assert pd.read_parquet(tmp_path / "runs.parquet").empty
