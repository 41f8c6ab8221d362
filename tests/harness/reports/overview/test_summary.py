"""Tests the headline and the details of an anomaly of transactions."""

from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.findings import split_explanation_into_short_lines
from tests.support.harness.black_box_run import write_black_box_run


def test_wrong_read_in_a_transaction_is_named_in_plain_words(tmp_path):
    append = [["append", "k", 1]]
    operations = [
        (1, 1.1, "txn", append, append, "n1"),
        (2, 2.1, "txn", [["r", "k", None]], [["r", "k", [1, 1]]], "n2"),
    ]
    run = read_run(write_black_box_run(tmp_path, operations, model="list-append"))
    run.metadata["findings"] = [
        {"outcome": "violation", "check": "history", "rule": "duplicate-elements", "subject": "mine"}
    ]
    overview = build_overview(run)
    assert overview.headline == "a read returned an element twice (duplicate-elements, workload mine)"
    assert overview.events[-1].startswith("2.100 s: wrong response: n2")


def test_name_of_an_anomaly_stays_with_its_example():
    line = f"garbage-read: a transaction read {'a very ' * 30}long value."
    assert split_explanation_into_short_lines(line) == [line]
