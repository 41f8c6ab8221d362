"""Tests that a report does not take the open port of a failed start for a recovery."""

import pytest

from splitbrain.harness.reports.run_report import render_report
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import write_black_box_run
from tests.support.harness.run_file_edits import read_jsonl, write_jsonl


@pytest.mark.parametrize("reader, recovered_count", [("n1", 0), ("n3", 1)])
def test_node_that_fails_to_start_has_recovered_only_if_it_serves_later(tmp_path, reader, recovered_count):
    operations = [(1, 1.1, "write", 1, 1, "n3"), (9, 9.1, "read", None, None, reader)]
    folder = write_black_box_run(tmp_path, operations, faults=[("kill", "one", {"nodes": ["n3"]}, 2, 3)])
    records = read_jsonl(folder / "faults.jsonl")
    write_jsonl(
        folder / "faults.jsonl", [*records, *({**records[-1], "phase": each} for each in ("bitten", "heal-shown"))]
    )
    write_jsonl(folder / "cluster.jsonl", [{"t": 4 * SECOND, "node": "n3", "kind": "process-exited", "at_start": True}])
    assert f"{recovered_count} of 1 took effect and recovered" in render_report(folder)
