"""Tests the report of a large set in which only some nodes have an element that was never acknowledged."""

import json

import pytest

from splitbrain.checker import History, check, make_model
from splitbrain.harness.analysis.history_findings import convert_verdict_to_findings
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.counterexample import build_counterexample_table_rows, is_counterexample_sufficient
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report
from tests.support.harness.black_box_run import write_black_box_run

CLAIM = "These operations are enough to show the violation"
ELEMENTS = list(range(1000, 1030))
OPERATIONS = [
    (0, None, "add", 106, None, "n1"),
    (1, 1.1, "read", None, [106], "n1"),
    *((2 + element / 1000, 4, "add", element, element, "n1") for element in ELEMENTS),
    (5, 5.1, "read", None, [106, *ELEMENTS], "n1"),
    (6, 6.1, "read", None, ELEMENTS, "n2"),
    (7, 7.1, "read", None, ELEMENTS, "n3"),
]


@pytest.fixture
def folder(tmp_path):
    return write_black_box_run(tmp_path, OPERATIONS, model="set-full", workload="set")


def test_only_a_verified_counterexample_is_called_sufficient(folder):
    assert CLAIM in render_report(folder)
    path = folder / "checks" / "set.json"
    path.write_text(json.dumps({**json.loads(path.read_text()), "core_is_sufficient": False}))
    assert CLAIM not in render_report(folder)


def test_further_finding_shows_the_read_that_saw_the_element(folder):
    log = create_empty_run_log(Plan(faults=()), ())
    events = map(json.loads, (folder / "history.jsonl").read_text().splitlines())
    log.history = [{**event, "final": event["t"] >= 5e9} for event in events]
    verdict = check(History.from_events(log.history), make_model("set-full"))
    *_, finding = convert_verdict_to_findings(log, "set", verdict)
    run = read_run(folder)
    run.stored.findings = [finding]
    _, sighting, miss = build_counterexample_table_rows(run)
    assert sighting.result == "[106]"
    assert miss.result.startswith("lacks 106: ")
    overview = build_overview(run)
    assert overview.headline.startswith("Diverged on an unacknowledged update: the add of 106")
    assert overview.picture.rows[1].last_read.text == "lacks 106"
    assert not is_counterexample_sufficient(run)
