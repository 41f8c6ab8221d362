"""Tests the Parquet and CSV tables that are written for a run."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pandas as pd
import pytest

from splitbrain.checker import HistoryError
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats.history_loader import load
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.tables import (
    OPERATION_COLUMNS,
    list_write_outages,
    write_csv_and_parquet_tables,
)
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.run_file_edits import make_operation_events, write_minimal_run
from tests.support.harness.sample_run_folder import write_run_folder


def make_fault_lines(name: str, family: str, start: float, end: float, **resolved: Any) -> list[dict[str, Any]]:
    common = {"fault": name, "family": family, "kind": family, "evidence": {}}
    return [
        {**common, "phase": FaultPhase.INSTALLED, "t": round(start * SECOND), "resolved": resolved},
        {**common, "phase": FaultPhase.HEALED, "t": round(end * SECOND), "resolved": {}},
    ]


def make_election_event(node: str, term: int, seconds: float) -> dict[str, Any]:
    return {"t": round(seconds * SECOND), "node": node, "kind": "leader-elected", "term": term, "index": 1}


@pytest.fixture(scope="module")
def run_with_tables(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = write_run_folder(tmp_path_factory.mktemp("tables") / "run", violation=True)
    write_csv_and_parquet_tables(folder)
    return folder


def test_operations_table_has_one_row_per_invocation_with_its_result(run_with_tables: Path) -> None:
    events = [json.loads(line) for line in (run_with_tables / "history.jsonl").read_text().splitlines()]
    table = pd.read_parquet(run_with_tables / "tables" / "operations.parquet")
    assert list(table.columns) == list(OPERATION_COLUMNS)
    assert len(table) == sum(event["type"] == "invoke" for event in events)
    assert table["type"].value_counts().to_dict() == {
        completion_type: sum(event["type"] == completion_type for event in events)
        for completion_type in ("ok", "fail", "info")
    }
    stale = table[(table["key"] == "r77") & (table["node"] == "n3")].iloc[0]
    assert (stale["f"], stale["value"], stale["result"], stale["type"]) == ("read", "null", "9001", "ok")
    assert stale["latency"] == stale["end"] - stale["start"] == 3_400_000


def test_history_parquet_has_one_row_per_event(run_with_tables: Path) -> None:
    table = pd.read_parquet(run_with_tables / "history.parquet")
    lines = (run_with_tables / "history.jsonl").read_text().splitlines()
    assert table["i"].tolist() == [json.loads(line)["i"] for line in lines]
    last = json.loads(lines[-1])
    assert json.loads(table["value"].iloc[-1]) == last["value"]


def test_history_parquet_gets_the_same_verdict_as_history_jsonl(run_with_tables: Path) -> None:
    lines, table = (load(run_with_tables / name) for name in ("history.jsonl", "history.parquet"))
    assert [op.as_dict() for op in table] == [op.as_dict() for op in lines]
    verdicts = [
        check_file(run_with_tables / name, workload="register", model="register")
        for name in ("history.jsonl", "history.parquet")
    ]
    assert verdicts[0].verdict == verdicts[1].verdict == "invalid"
    assert verdicts[0].first_impossible == verdicts[1].first_impossible
    assert verdicts[0].explanation == verdicts[1].explanation


@pytest.mark.parametrize(
    "column, cell, message",
    [
        ("value", "{", "line 1: expected the values of a table of events as JSON"),
        ("type", "done", "line 1: unknown type 'done', expected one of invoke, ok, fail, info"),
        ("process", "", 'line 1: an event needs a "process"'),
    ],
)
def test_invalid_cell_in_history_parquet_is_rejected_with_its_row_number(
    column: str, cell: str, message: str, run_with_tables: Path, tmp_path: Path
) -> None:
    table = pd.read_parquet(run_with_tables / "history.parquet")
    table.loc[0, column] = cell
    table.to_parquet(tmp_path / "history.parquet")
    with pytest.raises(HistoryError, match=message):
        load(tmp_path / "history.parquet")


def test_latency_table_groups_ok_operations_by_the_phase_of_their_invocation(tmp_path: Path) -> None:
    """An operation that was invoked before a fault counts as "before", however late it completed."""
    events = [
        *make_operation_events(0, "read", 100, 110),
        *make_operation_events(1, "read", 200, 230),
        *make_operation_events(2, "read", 1200, 1900, "fail"),
        *make_operation_events(3, "read", 1500, 1540),
        *make_operation_events(4, "write", 2600, 2605),
    ]
    write_csv_and_parquet_tables(
        write_minimal_run(tmp_path, events, faults=make_fault_lines("f1", "partition", 1.0, 2.0))
    )
    table = pd.read_csv(tmp_path / "tables" / "latency.csv").set_index(["phase", "f"])
    assert table.loc[("before", "read"), ["count", "p50_ms", "max_ms"]].tolist() == [2, 20, 30]
    assert table.loc[("during", "read"), ["count", "p50_ms"]].tolist() == [1, 40]
    assert table.loc[("after", "write"), ["count", "max_ms"]].tolist() == [1, 5]
    assert table.loc[("all", "all"), "count"] == 4


def test_availability_table_has_a_row_for_a_second_without_completions(tmp_path: Path) -> None:
    events = [
        *make_operation_events(0, "write", 100, 110),
        *make_operation_events(1, "write", 200, 2300, "info"),
        *make_operation_events(2, "read", 2310, 2320),
    ]
    write_csv_and_parquet_tables(write_minimal_run(tmp_path, events))
    table = pd.read_csv(tmp_path / "tables" / "availability.csv")
    totals = table[table["f"] == "all"].set_index("second")
    assert totals.index.tolist() == [0, 1, 2]
    assert totals.loc[1, ["ok", "fail", "info"]].tolist() == [0, 0, 0]
    assert pd.isna(totals.loc[1, "share_ok"])
    assert totals.loc[2, "share_ok"] == 0.5
    assert table[(table["f"] == "write") & (table["second"] == 2)]["info"].tolist() == [1]


def test_unavailability_lasts_from_a_leader_kill_to_the_next_acknowledged_write(tmp_path: Path) -> None:
    """The response to the second write was already on its way when n1 was killed, so it does not end the gap."""
    events = [
        *make_operation_events(0, "write", 100, 110, node="n1"),
        *make_operation_events(1, "write", 998, 1002, node="n1"),
        *make_operation_events(2, "read", 1100, 1200, node="n2"),
        *make_operation_events(3, "write", 1010, 1700, node="n2"),
        *make_operation_events(4, "write", 5100, 5110, node="n2"),
    ]
    events.sort(key=lambda event: event["t"])
    kills = make_fault_lines("kill-1", "kill", 1.0, 2.0, nodes=["n1"]) + make_fault_lines(
        "kill-2", "kill", 4.0, 4.5, nodes=["n1"]
    )
    run = read_run(
        write_minimal_run(
            tmp_path, events, faults=kills, cluster=[make_election_event("n1", 1, 0), make_election_event("n2", 2, 1.6)]
        )
    )
    table = pd.DataFrame(list_write_outages(run))
    assert table[table["kind"] == "leader-kill"][["fault", "node", "seconds"]].to_numpy().tolist() == [
        ["kill-1", "n1", 0.7]
    ]
    assert table[table["kind"] == "longest"]["seconds"].tolist() == [3.41]


@pytest.mark.parametrize("f", ["write", "take"])
def test_store_that_never_acknowledges_again_has_the_longest_gap(tmp_path: Path, f: str) -> None:
    events = [*make_operation_events(0, f, 100, 110), *make_operation_events(1, f, 9000, 9400, "info")]
    table = pd.DataFrame(list_write_outages(read_run(write_minimal_run(tmp_path, events))))
    assert table["seconds"].tolist() == [8.89]


def test_summary_has_the_figures_for_comparing_builds(run_with_tables: Path) -> None:
    figures = pd.read_csv(run_with_tables / "tables" / "summary.csv").set_index("name")["value"]
    assert figures["ok"] + figures["fail"] + figures["info"] == figures["operations"]
    assert 0.9 < figures["share_ok"] < 1
    assert figures["latency_p50"] < figures["latency_p99"] <= figures["latency_max"]
    assert (figures["faults"], figures["faults_shown_to_bite"], figures["elections"]) == (3, 3, 3)
    assert 0.4 < figures["unavailable_after_leader_kill_median"] < 0.7


@pytest.mark.parametrize("history", [b"", b'{"i":0,"t":5,"type":"inv', b"\xff\xfe\n"])
def test_empty_or_corrupt_history_gives_tables_without_rows(tmp_path: Path, history: bytes) -> None:
    (tmp_path / "run.json").write_text("{}")
    (tmp_path / "history.jsonl").write_bytes(history)
    write_csv_and_parquet_tables(tmp_path)
    assert pd.read_parquet(tmp_path / "tables" / "operations.parquet").empty
    assert list(pd.read_parquet(tmp_path / "tables" / "operations.parquet").columns) == list(OPERATION_COLUMNS)
    assert pd.read_csv(tmp_path / "tables" / "summary.csv").set_index("name").loc["operations", "value"] == 0


def test_operation_with_a_truncated_completion_is_indeterminate(tmp_path: Path) -> None:
    events = [*make_operation_events(0, "write", 100, 110), make_operation_events(1, "write", 200, 210)[0]]
    folder = write_minimal_run(tmp_path, events)
    with (folder / "history.jsonl").open("a") as file:
        file.write('{"i":3,"t":210')
    write_csv_and_parquet_tables(folder)
    table = pd.read_parquet(folder / "tables" / "operations.parquet")
    assert table["type"].tolist() == ["ok", "info"]
    assert pd.isna(table["end"].iloc[1])
    assert read_run(folder).warnings == ["history.jsonl, line 4 is incomplete or damaged, and was skipped"]


def test_latency_excludes_the_backoff_between_attempts(tmp_path: Path) -> None:
    write_csv_and_parquet_tables(
        write_minimal_run(tmp_path, make_operation_events(1, "write", 0, 49, waited=40 * MILLISECOND))
    )
    table = pd.read_parquet(tmp_path / "tables" / "operations.parquet")
    assert table[["end", "latency"]].to_numpy().tolist() == [[49 * MILLISECOND, 9 * MILLISECOND]]
