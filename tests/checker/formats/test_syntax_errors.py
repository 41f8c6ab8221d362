"""Tests that a syntax error is reported where it is, and changes nothing about the lines before it."""

import pytest

from splitbrain.checker import HistoryError
from splitbrain.checker.formats.history_loader import load_from_bytes

EVENT = b'{"process": 0, "type": "%s", "f": "write", "value": 1, "time": "2026-03-04T10:00:00Z"%s'


@pytest.mark.parametrize("end, problem", [(b", }", "stray comma"), (b"},", "stray comma"), (b" 7}", "column 87")])
def test_syntax_error_is_not_blamed_on_earlier_dates(end, problem):
    with pytest.raises(HistoryError, match=f"line 2: .*{problem}"):
        load_from_bytes(EVENT % (b"invoke", b"}\n") + EVENT % (b"ok", end + b"\n"))


def test_torn_tail_after_dates_can_be_ignored():
    assert len(load_from_bytes(EVENT % (b"invoke", b"}\n") + EVENT % (b"ok", b""), allow_torn_tail=True)) == 1
