"""Tests how operations and long values are formatted for labels and tables."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.operations import abbreviate_value, format_operation
from tests.support.harness.run_file_edits import make_operation_events, write_minimal_run


def test_scalar_is_formatted_as_json_and_cut_at_its_end() -> None:
    assert abbreviate_value(None) == "null"
    assert abbreviate_value("x" * 100) == '"' + "x" * 70 + "\N{HORIZONTAL ELLIPSIS}"


def test_long_list_keeps_its_length_and_its_last_elements() -> None:
    text = abbreviate_value(list(range(1000)))
    assert len(text) <= 72
    assert text.startswith("[1000 elements")
    assert text.endswith("998 999]")


def test_operation_label_has_a_result_only_if_the_operation_returned_one(tmp_path: Path) -> None:
    read_events = make_operation_events(0, "read", 1, 2)
    failed_cas_events = [event | {"value": [1, 2]} for event in make_operation_events(1, "cas", 3, 4, "fail")]
    run = read_run(write_minimal_run(tmp_path, read_events + failed_cas_events))
    assert [format_operation(operation) for operation in run.operations] == ["read → 1", "cas 1 → 2"]
