"""Tests `splitbrain check` on the folder of a run: errors in its history, and violations outside of its history."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from splitbrain.harness.reports.run_report import write_counterexample
from tests.support.harness import corpus
from tests.support.harness.cli import RunCli
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder

OTHER_VIOLATION_NOTE = f"the run was a violation for another reason than its history: safety: {BROKEN_INVARIANT} (see "


@pytest.fixture(scope="module")
def recorded_lines(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Returns the contents of a run's run.json, followed by the lines of its history."""
    folder = write_run_folder(tmp_path_factory.mktemp("recorded") / "run", seconds=1.0, rate=100)
    return [(folder / "run.json").read_text(), *(folder / "history.jsonl").read_text().splitlines()]


@pytest.mark.parametrize(
    "pattern, replacement, message",
    [
        (".{30}$", "", "expected one JSON object per line"),
        (".*", "[1,2]", "an event must be a map"),
        (r'"i":50\b', '"i":49', "index 49 after 49"),
        (r'"process":\d+,', "", 'an event of a run needs a "process"'),
        (r'"workload":"\w+",', "", 'an event of a run needs a "workload"'),
    ],
)
def test_damaged_history_is_rejected_with_its_line_number(
    splitbrain: RunCli, recorded_lines: list[str], tmp_path: Path, pattern: str, replacement: str, message: str
) -> None:
    run_json, *lines = recorded_lines
    (tmp_path / "run.json").write_text(run_json)
    damaged = re.sub(pattern, replacement, lines[50], count=1)
    assert damaged != lines[50]
    history = tmp_path / "history.jsonl"
    history.write_text("\n".join([*lines[:50], damaged, *lines[51:], ""]))
    result = splitbrain("check", str(tmp_path), "--workload", "register")
    assert result.returncode == 2
    assert result.stderr.startswith(f"splitbrain: {history}: line 51: {message}")


def test_valid_history_does_not_hide_a_violation_that_the_run_found_in_another_way(
    splitbrain: RunCli, tmp_path: Path
) -> None:
    folder = write_broken_invariant_run(tmp_path / "run")
    (folder / "report.html").touch()
    result = splitbrain("check", str(folder))
    assert result.returncode == 0
    assert result.stdout.endswith(f"\n{OTHER_VIOLATION_NOTE}{folder / 'report.html'})\n")
    assert result.stdout.count(OTHER_VIOLATION_NOTE) == 1, "the note is printed once, and not for each workload"
    rows = json.loads(splitbrain("check", str(folder), "--json").stdout)["runs"]
    assert [row["warnings"][-1] for row in rows] == [f"{OTHER_VIOLATION_NOTE}{folder / 'report.html'})"] * 2

    (folder / "history.jsonl").write_text("")
    result = splitbrain("check", str(folder))
    assert result.returncode == 2
    assert "it has no operations" in result.stderr
    assert OTHER_VIOLATION_NOTE in result.stderr


def test_run_with_an_invalid_history_gets_no_note_about_another_violation(splitbrain: RunCli, tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True, rate=60)
    # A copy that the user has converted for another tool must not be checked instead of the run's history.
    (folder / "history.edn").touch()
    result = splitbrain("check", str(folder))
    assert result.returncode == 1
    assert "another reason" not in result.stdout + result.stderr


@pytest.mark.parametrize("consistency_model, status", [("linearizable", 1), ("stale reads", 0)])
def test_report_option_does_not_change_the_verdict(
    splitbrain: RunCli, tmp_path: Path, consistency_model: str, status: int
) -> None:
    """The history has a stale read, so its verdict depends on the consistency model that the store promised."""
    (tmp_path / "run.json").write_text(json.dumps({"plan": {"promises": consistency_model}}))
    with (tmp_path / "history.jsonl").open("w") as file:
        for process, (f, value, final) in enumerate([("write", 1, 0), ("write", 2, 0), ("read", 1, 0), ("read", 2, 1)]):
            for offset, type_ in enumerate(("invoke", "ok")):
                event = {
                    "i": 2 * process + offset,
                    "t": 20 * process + offset,
                    "type": type_,
                    "process": process,
                    "f": f,
                }
                event_value = None if f == "read" and type_ == "invoke" else value
                event |= {"workload": "register", "key": "r1", "value": event_value, "final": bool(final)}
                file.write(json.dumps(event) + "\n")
    for report_options in ([], ["--report", "--out", str(tmp_path / "pages")]):
        result = splitbrain("check", str(tmp_path), "--workload", "register", *report_options)
        assert result.returncode == status, result.stderr


@pytest.fixture
def core(tmp_path: Path) -> Path:
    """Returns the core of a run with a stale read."""
    return write_counterexample(corpus.unpack("builtin-stale-read", tmp_path)) / "core.jsonl"


def test_core_gets_the_violation_of_its_run(splitbrain: RunCli, core: Path) -> None:
    result = splitbrain("check", str(core), "--json")
    assert (result.returncode, json.loads(result.stdout)["rule"]) == (1, "stale-read")
    assert "checking the run's workload register instead, in which the excerpt shows stale-read" in result.stderr


@pytest.mark.parametrize("change", ["edit", "model", "run.json", "history.jsonl"])
def test_core_that_is_checked_alone_gets_a_warning(splitbrain: RunCli, core: Path, change: str) -> None:
    options = []
    if change == "edit":
        core.write_text(core.read_text().partition("\n")[2])
    elif change == "model":
        options = ["--model", "cas-register"]
    else:
        (core.parents[1] / change).unlink()
    result = splitbrain("check", str(core), "--json", *options)
    assert json.loads(result.stdout)["operations"] == len(core.read_text().splitlines())
    assert "is an excerpt" in result.stderr
