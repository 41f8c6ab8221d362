"""Tests that the checker tolerates a closed stdout, as in `python -m splitbrain.checker FILE | head -1`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sampling import tiered_params


@pytest.mark.parametrize("options", tiered_params([[], ["--json"]], gate=[[]]))
def test_closed_stdout_does_not_change_the_exit_status(options: list[str], tmp_path: Path) -> None:
    path = tmp_path / "h"
    path.write_text('{"type":"invoke","process":1,"f":"read"}\n{"type":"ok","process":1,"f":"read","value":7}\n')
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    process = subprocess.run(
        [sys.executable, "-m", "splitbrain.checker", str(path), "--model", "register", *options],
        stdout=write_fd,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
    os.close(write_fd)
    assert (process.returncode, process.stderr) == (1, "")
