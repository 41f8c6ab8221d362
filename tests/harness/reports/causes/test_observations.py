"""Tests that the story says what a response really was."""

from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from tests.support.harness.black_box_run import write_black_box_run


def test_ordered_request_whose_condition_failed_was_not_acknowledged(tmp_path):
    operations = [
        (1.0, 1.1, "put", {"key": "a", "value": 1}, {}, "n1"),
        (2.0, 2.1, "put", {"key": "a", "value": 2, "if": {"value": 1}}, {"applied": False}, "n2"),
    ]
    folder = write_black_box_run(tmp_path, operations, model="ordered", workload="ordered")
    assert "2.100 s: wrong response: n2 refused put a=2 if value 1." in tell_story(read_run(folder)).lines
