"""`python -m splitbrain.checker FILE | head -1`: who reads the verdict may go away before it is written."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize("more", [[], ["--json"]])
def test_a_reader_that_goes_away_changes_no_status(more: list[str], tmp_path: Path) -> None:
    path = tmp_path / "h"
    path.write_text('{"type":"invoke","process":1,"f":"read"}\n{"type":"ok","process":1,"f":"read","value":7}\n')
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run(
        [sys.executable, "-m", "splitbrain.checker", str(path), "--model", "register", *more],
        stdout=writing,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
    os.close(writing)
    assert (done.returncode, done.stderr) == (1, "")
