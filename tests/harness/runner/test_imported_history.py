"""`check --report`: a page for the history of any tool, with the operations that are impossible together."""

from __future__ import annotations

import errno
import json
from pathlib import Path

import pytest

from splitbrain.harness.reports.counterexample import counterexample_rows
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner import imported_history
from tests.support.harness.cli import RunCli

STALE = (
    ("invoke", "write", 1),
    ("ok", "write", 1),
    ("invoke", "write", 2),
    ("ok", "write", 2),
    ("invoke", "read", None),
    ("ok", "read", 1),
)
EDN = "\n".join(
    f"{{:process 0 :type :{type_} :f :{f} :value {'nil' if value is None else value}}}" for type_, f, value in STALE
)
LINES = "\n".join(json.dumps({"process": 0, "type": type_, "f": f, "value": value}) for type_, f, value in STALE)
TXN = "[{:process 0 :type :invoke :f :txn :value [[:append :x 1]]}\n{:process 0 :type :ok :f :txn :value [[:append :x 1]]}\n{:process 1 :type :invoke :f :txn :value [[:r :x nil]]}\n{:process 1 :type :ok :f :txn :value [[:r :x []]]}]"


@pytest.mark.parametrize(
    "name, text, model", [("a.edn", EDN, "register"), ("a.jsonl", LINES, "register"), ("t.edn", TXN, "list-append")]
)
def test_the_page_shows_what_is_impossible(
    splitbrain: RunCli, tmp_path: Path, name: str, text: str, model: str
) -> None:
    file, out = tmp_path / name, tmp_path / "results"
    file.write_text(text + "\n")
    answered = splitbrain("check", str(file), "--model", model, "--report", "--out", str(out), "--json")
    assert answered.returncode == 1, answered.stderr
    page = Path(json.loads(answered.stdout)["page"])
    found = read_run(page.parent)
    assert (found.metadata["outcome"], found.imported_from) == ("violation", str(file))
    assert len(counterexample_rows(found)) >= 2  # the operations of the counterexample are found in the copy
    assert f"<title>Violation: {name} \N{MIDDLE DOT} Splitbrain</title>" in page.read_text()
    assert file.read_text() == text + "\n"
    assert page.parent.name in (out / "index.html").read_text()


def test_sets_and_maps_of_numbers_are_judged_and_drawn(splitbrain: RunCli, tmp_path: Path) -> None:
    """Jepsen's histories of sets and banks have them, and JSON does not."""
    file = tmp_path / "set.edn"
    file.write_text(EDN.replace(":f :write", ":f :add").replace(":f :read :value 1", ":f :read :value #{2}"))
    answered = splitbrain("check", str(file), "--report", "--out", str(tmp_path), "--json")
    assert answered.returncode == 1, answered.stderr
    folder = Path(json.loads(answered.stdout)["page"]).parent
    assert "#{2}" in counterexample_rows(read_run(folder))[-1].result
    assert splitbrain("check", str(folder)).returncode == 1


def test_a_history_without_times_is_drawn_in_the_order_of_its_events(splitbrain: RunCli, tmp_path: Path) -> None:
    file = tmp_path / "a.jsonl"
    file.write_text(LINES)
    page = json.loads(
        splitbrain("check", str(file), "--model", "register", "--report", "--out", str(tmp_path), "--json").stdout
    )["page"]
    operations = read_run(Path(page).parent).operations
    assert [(each.start_ns, each.end_ns) for each in operations] == [
        (0, 1_000_000),
        (2_000_000, 3_000_000),
        (4_000_000, 5_000_000),
    ]


def test_times_of_a_calendar_count_from_the_first_one(splitbrain: RunCli, tmp_path: Path) -> None:
    begun = 1_764_000_000_000_000_000
    events = [
        {"process": 1, "type": "invoke", "f": "write", "key": "x", "value": 1, "t": begun},
        {"process": 1, "type": "ok", "f": "write", "key": "x", "value": 1, "t": begun + 1000},
        {"process": 1, "type": "invoke", "f": "read", "key": "x", "value": None, "t": begun + 2000},
        {"process": 1, "type": "ok", "f": "read", "key": "x", "value": 1},
    ]
    file = tmp_path / "calendar.jsonl"
    file.write_text("".join(json.dumps(event) + "\n" for event in events))
    assert splitbrain("check", str(file), "--report", "--out", str(tmp_path / "results")).returncode == 0
    run = read_run(next((tmp_path / "results" / "checked").glob("2*")))
    assert run.warnings == []
    assert [event.t for event in run.events] == [0, 1000, 2000, 2000]


def test_what_cannot_be_read_leaves_no_folder_behind(splitbrain: RunCli, tmp_path: Path) -> None:
    (tmp_path / "torn.jsonl").write_text("{")
    for name in ("nowhere.jsonl", "torn.jsonl"):
        answered = splitbrain("check", str(tmp_path / name), "--report", "--out", str(tmp_path / "results"))
        assert answered.returncode == 2
        assert name in answered.stderr
    assert list((tmp_path / "results" / "checked").iterdir()) == []


def test_a_page_is_of_one_history(splitbrain: RunCli, tmp_path: Path) -> None:
    answered = splitbrain("check", "a.jsonl", "b.jsonl", "--report")
    assert answered.returncode == 2
    assert "--report takes one file, not 2" in answered.stderr


def test_a_history_that_still_grows_is_no_whole_one(splitbrain: RunCli, tmp_path: Path) -> None:
    (tmp_path / "a.jsonl").write_text(LINES)
    answered = splitbrain("check", str(tmp_path / "a.jsonl"), "--follow", "--report", "--out", str(tmp_path))
    assert answered.returncode == 2
    assert "leave --follow out" in answered.stderr


def test_a_verdict_stands_where_its_page_cannot_be_drawn(
    splitbrain: RunCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(imported_history, "finish", full)
    (tmp_path / "a.jsonl").write_text(LINES)
    answered = splitbrain("check", str(tmp_path / "a.jsonl"), "--model", "register", "--report", "--out", str(tmp_path))
    assert answered.returncode == 1
    assert answered.stdout.startswith("invalid")
    assert "could not be drawn" in answered.stderr


def test_extra_columns_that_a_run_has_too_do_not_break_the_page(splitbrain: RunCli, tmp_path: Path) -> None:
    file = tmp_path / "operations.csv"
    file.write_text("Title\nop,value,attempts,start,end\nwrite,1,3,1,2\nread,2,1,3,4\n")
    answered = splitbrain("check", str(file), "--report", "--out", str(tmp_path / "results"), "--json")
    verdict = json.loads(answered.stdout)
    assert Path(verdict["page"]).is_file()
    assert [ignored["name"] for ignored in verdict["ignored"]] == ["attempts", "text above the column names"]
