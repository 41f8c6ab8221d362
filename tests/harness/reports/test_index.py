"""The list of runs: "results/index.html (all runs, failing first, links)" and runs.parquet."""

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
from splitbrain.harness.reports.run_index import write_index


def add_run(
    results: Path, name: str, outcome: str | None, *, campaign: str = "runs", page: bool = True, **more: Any
) -> Path:
    folder = results / campaign / name
    folder.mkdir(parents=True)
    facts = {
        "phase": "reported",
        "seed": 7,
        "cluster": "local",
        "build": {"name": "current"},
        "faults": ["kill"],
        **more,
    }
    (folder / "run.json").write_text(json.dumps(facts if outcome is None else {**facts, "outcome": outcome}))
    if page:
        (folder / "report.html").write_text("<!doctype html>")
    return folder


def outcomes_on(page: str) -> list[str]:
    return re.findall(r'<tr data-outcome="([a-z]+)"', page)


def test_failing_runs_stand_first_and_the_newest_of_them_on_top(tmp_path: Path) -> None:
    for name, outcome in (
        ("20261124T101500.000Z-local-current-1", "pass"),
        ("20261124T101600.000Z-local-current-2", "violation"),
        ("20261124T101700.000Z-local-current-3", "inconclusive"),
        ("20261124T101800.000Z-local-current-4", "infrastructure"),
        ("20261124T101900.000Z-local-current-5", "violation"),
    ):
        add_run(tmp_path, name, outcome)
    page = write_index(tmp_path).read_text()
    assert outcomes_on(page) == ["violation", "violation", "infrastructure", "inconclusive", "pass"]
    assert page.index("2026-11-24 10:19:00 UTC") < page.index("2026-11-24 10:16:00 UTC")
    table = pd.read_parquet(tmp_path / "runs.parquet")
    assert table["outcome"].tolist() == outcomes_on(page)


def test_each_run_links_to_its_report_by_a_path_that_stays_right_when_the_folder_moves(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-local-current-1", "pass", campaign="nightly")
    add_run(tmp_path, "20261124T101600.000Z-local-current-2", "pass", page=False)
    page = write_index(tmp_path).read_text()
    assert re.findall(r'href="([^"]*report.html)"', page) == [
        "nightly/20261124T101500.000Z-local-current-1/report.html"
    ]


def test_links_to_the_latest_run_are_not_runs_of_their_own(tmp_path: Path) -> None:
    folder = add_run(tmp_path, "20261124T101500.000Z-local-current-1", "pass")
    (tmp_path / "latest").symlink_to(folder)
    (tmp_path / "again").symlink_to(folder.parent)
    assert outcomes_on(write_index(tmp_path).read_text()) == ["pass"]


def test_a_run_that_was_killed_and_a_damaged_one_are_listed_as_unfinished(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-local-current-1", None, phase="ran", page=False)
    add_run(tmp_path, "20261124T101600.000Z-local-current-2", "pass")
    (add_run(tmp_path, "20261124T101700.000Z-local-current-3", "pass") / "run.json").write_text('{"outco')
    page = write_index(tmp_path).read_text()
    assert outcomes_on(page) == ["unfinished", "unfinished", "pass"]
    assert "stopped in the phase" in page
    assert "its run.json is damaged" in page


@pytest.mark.parametrize(
    "odd",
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
def test_a_run_with_an_odd_file_is_listed_and_so_are_the_others(tmp_path: Path, odd: dict[str, Any]) -> None:
    """One file that somebody else wrote or changed must not end the list of all runs."""
    add_run(tmp_path, "20261124T101500.000Z-local-current-1", "violation")
    folder = add_run(tmp_path, "20261124T101600.000Z-local-current-2", "pass")
    facts = json.loads((folder / "run.json").read_text())
    (folder / "run.json").write_text(json.dumps({**facts, **odd}))
    assert outcomes_on(write_index(tmp_path).read_text()) == ["violation", "unfinished" if "outcome" in odd else "pass"]


def test_a_file_that_is_nested_too_deeply_counts_as_damaged(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-local-current-1", "pass")
    folder = add_run(tmp_path, "20261124T101600.000Z-local-current-2", "pass")
    (folder / "run.json").write_text('{"plan":' + "[" * 100_000 + "]" * 100_000 + "}")
    assert outcomes_on(write_index(tmp_path).read_text()) == ["unfinished", "pass"]


def test_a_file_that_is_no_text_counts_as_damaged(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-a", "pass")
    damaged = add_run(tmp_path, "20261124T101600.000Z-b", "pass") / "run.json"
    damaged.write_bytes(damaged.read_bytes().replace(b"current", b"\xff\xfe"))
    page = write_index(tmp_path).read_text()
    assert outcomes_on(page) == ["unfinished", "pass"]
    assert "its run.json is damaged" in page


def test_a_folder_with_any_name_is_linked(tmp_path: Path) -> None:
    odd = os.fsdecode(b"50%#\xff?")
    add_run(tmp_path, "20261124T101500.000Z-local-current-1", "pass", campaign=odd)
    page = write_index(tmp_path).read_text()
    (link,) = re.findall(r'href="([^"]*report.html)"', page)
    assert (tmp_path / os.fsdecode(unquote_to_bytes(link))).is_file()


def test_of_two_lists_written_at_once_the_last_has_every_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a violation that ends while another run writes the list would be missing from it."""
    add_run(tmp_path, "20261124T101500.000Z-local-current-1", "pass")
    real = run_index.render_index
    others: list[threading.Thread] = []

    def render_while_another_ends(entries: list[run_index.RunIndexRow]) -> str:
        if not others:
            add_run(tmp_path, "20261124T101600.000Z-local-current-2", "violation")
            others.append(threading.Thread(target=write_index, args=(tmp_path,)))
            others[0].start()
            others[0].join(timeout=0.5)
        return real(entries)

    monkeypatch.setattr(run_index, "render_index", render_while_another_ends)
    write_index(tmp_path)
    others[0].join()
    assert outcomes_on((tmp_path / "index.html").read_text()) == ["violation", "pass"]


def test_words_of_a_run_are_text_on_the_page(tmp_path: Path) -> None:
    words = "read <img src=x onerror=alert(1)>"
    reasons = [f"safety: register is not linearizable: {words}"]
    add_run(tmp_path, "20261124T101500.000Z-local-x-1", "violation", reasons=reasons, explanation=words)
    page = write_index(tmp_path).read_text()
    assert "<img" not in page
    assert "&lt;img src=x" in page


def test_a_folder_without_runs_says_how_to_begin(tmp_path: Path) -> None:
    assert "./splitbrain run" in write_index(tmp_path).read_text()
    assert pd.read_parquet(tmp_path / "runs.parquet").empty
