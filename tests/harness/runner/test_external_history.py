"""Tests `check --report`, which writes a report for a history from another tool."""

from __future__ import annotations

import errno
import json
from pathlib import Path

import pytest

from splitbrain.harness.reports.counterexample import build_counterexample_table_rows
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner import external_history
from tests.support.harness.cli import RunCli

STALE_READ_EVENTS = (
    ("invoke", "write", 1),
    ("ok", "write", 1),
    ("invoke", "write", 2),
    ("ok", "write", 2),
    ("invoke", "read", None),
    ("ok", "read", 1),
)
EDN = "\n".join(
    f"{{:process 0 :type :{type_} :f :{f} :value {'nil' if value is None else value}}}"
    for type_, f, value in STALE_READ_EVENTS
)
JSON_LINES = "\n".join(
    json.dumps({"process": 0, "type": type_, "f": f, "value": value}) for type_, f, value in STALE_READ_EVENTS
)
TXN = (
    "[{:process 0 :type :invoke :f :txn :value [[:append :x 1]]}\n{:process 0 :type :ok :f :txn :value [[:append :x"
    " 1]]}\n{:process 1 :type :invoke :f :txn :value [[:r :x nil]]}\n{:process 1 :type :ok :f :txn :value [[:r :x"
    " []]]}]"
)


@pytest.mark.parametrize(
    "name, text, model",
    [("a.edn", EDN, "register"), ("a.jsonl", JSON_LINES, "register"), ("t.edn", TXN, "list-append")],
)
def test_report_shows_the_impossible_operations(
    splitbrain: RunCli, tmp_path: Path, name: str, text: str, model: str
) -> None:
    file, out = tmp_path / name, tmp_path / "results"
    file.write_text(text + "\n")
    result = splitbrain("check", str(file), "--model", model, "--report", "--out", str(out), "--json")
    assert result.returncode == 1, result.stderr
    report = Path(json.loads(result.stdout)["page"])
    run = read_run(report.parent)
    assert (run.stored.outcome, run.stored.imported_from) == ("violation", str(file))
    assert len(build_counterexample_table_rows(run)) >= 2  # The copied history contains the counterexample.
    assert f"<title>Violation: {name} \N{MIDDLE DOT} Splitbrain</title>" in report.read_text()
    assert file.read_text() == text + "\n"
    assert report.parent.name in (out / "index.html").read_text()


def test_edn_sets_are_checked_and_shown_in_the_report(splitbrain: RunCli, tmp_path: Path) -> None:
    """Jepsen's set and bank histories contain values that JSON cannot represent."""
    file = tmp_path / "set.edn"
    file.write_text(EDN.replace(":f :write", ":f :add").replace(":f :read :value 1", ":f :read :value #{2}"))
    result = splitbrain("check", str(file), "--report", "--out", str(tmp_path), "--json")
    assert result.returncode == 1, result.stderr
    folder = Path(json.loads(result.stdout)["page"]).parent
    assert "#{2}" in build_counterexample_table_rows(read_run(folder))[-1].result
    assert splitbrain("check", str(folder)).returncode == 1


def test_history_without_timestamps_is_shown_in_event_order(splitbrain: RunCli, tmp_path: Path) -> None:
    file = tmp_path / "a.jsonl"
    file.write_text(JSON_LINES)
    report = json.loads(
        splitbrain("check", str(file), "--model", "register", "--report", "--out", str(tmp_path), "--json").stdout
    )["page"]
    operations = read_run(Path(report).parent).operations
    assert [(operation.start_ns, operation.end_ns) for operation in operations] == [
        (0, 1_000_000),
        (2_000_000, 3_000_000),
        (4_000_000, 5_000_000),
    ]


def test_unix_timestamps_become_relative_to_the_first_event(splitbrain: RunCli, tmp_path: Path) -> None:
    start_ns = 1_764_000_000_000_000_000
    events = [
        {"process": 1, "type": "invoke", "f": "write", "key": "x", "value": 1, "t": start_ns},
        {"process": 1, "type": "ok", "f": "write", "key": "x", "value": 1, "t": start_ns + 1000},
        {"process": 1, "type": "invoke", "f": "read", "key": "x", "value": None, "t": start_ns + 2000},
        {"process": 1, "type": "ok", "f": "read", "key": "x", "value": 1},
    ]
    file = tmp_path / "calendar.jsonl"
    file.write_text("".join(json.dumps(event) + "\n" for event in events))
    assert splitbrain("check", str(file), "--report", "--out", str(tmp_path / "results")).returncode == 0
    run = read_run(next((tmp_path / "results" / "checked").glob("2*")))
    assert run.warnings == []
    assert [event.t for event in run.events] == [0, 1000, 2000, 2000]


def test_unreadable_history_leaves_no_folder(splitbrain: RunCli, tmp_path: Path) -> None:
    (tmp_path / "torn.jsonl").write_text("{")
    for name in ("nowhere.jsonl", "torn.jsonl"):
        result = splitbrain("check", str(tmp_path / name), "--report", "--out", str(tmp_path / "results"))
        assert result.returncode == 2
        assert name in result.stderr
    assert list((tmp_path / "results").glob("checked/*")) == []


def test_report_of_several_files_is_a_usage_error(splitbrain: RunCli, tmp_path: Path) -> None:
    result = splitbrain("check", "a.jsonl", "b.jsonl", "--report")
    assert result.returncode == 2
    assert "--report takes one file, not 2" in result.stderr


def test_report_with_follow_is_a_usage_error(splitbrain: RunCli, tmp_path: Path) -> None:
    (tmp_path / "a.jsonl").write_text(JSON_LINES)
    result = splitbrain("check", str(tmp_path / "a.jsonl"), "--follow", "--report", "--out", str(tmp_path))
    assert result.returncode == 2
    assert "omit --follow" in result.stderr


def test_verdict_is_kept_if_the_report_cannot_be_written(
    splitbrain: RunCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_disk_full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(external_history, "write_report_for_imported_history", raise_disk_full)
    (tmp_path / "a.jsonl").write_text(JSON_LINES)
    result = splitbrain("check", str(tmp_path / "a.jsonl"), "--model", "register", "--report", "--out", str(tmp_path))
    assert result.returncode == 1
    assert result.stdout.startswith("invalid")
    assert "the report could not be written" in result.stderr


def test_extra_columns_named_like_run_fields_do_not_break_the_report(splitbrain: RunCli, tmp_path: Path) -> None:
    file = tmp_path / "operations.csv"
    file.write_text("Title\nop,value,attempts,start,end\nwrite,1,3,1,2\nread,2,1,3,4\n")
    result = splitbrain("check", str(file), "--report", "--out", str(tmp_path / "results"), "--json")
    verdict = json.loads(result.stdout)
    assert Path(verdict["page"]).is_file()
    assert [ignored["name"] for ignored in verdict["ignored"]] == ["attempts", "text above the column names"]
