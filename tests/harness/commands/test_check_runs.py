"""What `check` says of the folder of a run: mistakes in its history, each with its line, and what else was wrong with the run."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.harness.cli import RunCli
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder

OTHER = f"the run was a violation for another reason than its history: safety: {BROKEN_INVARIANT} (see "


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The lines of a run's history; beside it lies all else that the run wrote."""
    folder = write_run_folder(tmp_path_factory.mktemp("recorded") / "run", seconds=1.0, rate=100)
    return [(folder / "run.json").read_text(), *(folder / "history.jsonl").read_text().splitlines()]


@pytest.mark.parametrize(
    "pattern, instead, says",
    [
        (".{30}$", "", "expected one JSON object per line"),
        (".*", "[1,2]", "an event must be a map"),
        (r'"i":50\b', '"i":49', "index 49 after 49"),
        (r'"process":\d+,', "", 'an event of a run needs a "process"'),
        (r'"workload":"\w+",', "", 'an event of a run needs a "workload"'),
    ],
)
def test_a_damaged_history_is_refused_with_the_line(
    splitbrain: RunCli, recorded: list[str], tmp_path: Path, pattern: str, instead: str, says: str
) -> None:
    facts, *lines = recorded
    (tmp_path / "run.json").write_text(facts)
    damaged = re.sub(pattern, instead, lines[50], count=1)
    assert damaged != lines[50]
    history = tmp_path / "history.jsonl"
    history.write_text("\n".join([*lines[:50], damaged, *lines[51:], ""]))
    answered = splitbrain("check", str(tmp_path), "--workload", "register")
    assert answered.returncode == 2
    assert answered.stderr.startswith(f"splitbrain: {history}: line 51: {says}")


def test_a_valid_history_does_not_hide_why_the_run_was_a_violation(splitbrain: RunCli, tmp_path: Path) -> None:
    folder = write_broken_invariant_run(tmp_path / "run")
    (folder / "report.html").touch()
    answered = splitbrain("check", str(folder))
    assert answered.returncode == 0
    assert answered.stdout.endswith(f"\n{OTHER}{folder / 'report.html'})\n")
    assert answered.stdout.count(OTHER) == 1  # and not for each workload
    rows = json.loads(splitbrain("check", str(folder), "--json").stdout)["runs"]
    assert [row["warnings"][-1] for row in rows] == [f"{OTHER}{folder / 'report.html'})"] * 2

    (folder / "history.jsonl").write_text("")
    answered = splitbrain("check", str(folder))
    assert answered.returncode == 2
    assert "it has no operations" in answered.stderr
    assert OTHER in answered.stderr


def test_a_run_that_its_history_convicts_has_no_other_reason(splitbrain: RunCli, tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True, rate=60)
    (folder / "history.edn").touch()  # converted, for another tool
    answered = splitbrain("check", str(folder))
    assert answered.returncode == 1
    assert "another reason" not in answered.stdout + answered.stderr


@pytest.mark.parametrize("promises, status", [("linearizable", 1), ("stale reads", 0)])
def test_a_page_changes_no_verdict(splitbrain: RunCli, tmp_path: Path, promises: str, status: int) -> None:
    """A read of an old value, and later one of the new: with the page and without, as the store has promised."""
    (tmp_path / "run.json").write_text(json.dumps({"plan": {"promises": promises}}))
    with (tmp_path / "history.jsonl").open("w") as file:
        for process, (f, value, final) in enumerate([("write", 1, 0), ("write", 2, 0), ("read", 1, 0), ("read", 2, 1)]):
            for place, type_ in enumerate(("invoke", "ok")):
                event = {"i": 2 * process + place, "t": 20 * process + place, "type": type_, "process": process, "f": f}
                told = None if f == "read" and type_ == "invoke" else value
                event |= {"workload": "register", "key": "r1", "value": told, "final": bool(final)}
                file.write(json.dumps(event) + "\n")
    for more in ([], ["--report", "--out", str(tmp_path / "pages")]):
        answered = splitbrain("check", str(tmp_path), "--workload", "register", *more)
        assert answered.returncode == status, answered.stderr
