"""Tests the process of a client program."""

import time
from pathlib import Path

from splitbrain.harness.adapters.client_program import process
from tests.support.harness.local_clusters import eventually


def test_program_that_is_slow_to_die_is_reaped(tmp_path, monkeypatch):
    monkeypatch.setattr(process.os, "killpg", lambda *_: None)
    script = "echo $$; until [ -e die ]; do sleep 0.05; done"
    program = process.ProgramProcess(["sh", "-c", script], tmp_path, tmp_path / "log")
    pid = int(program.receive_line(time.monotonic() + 60))
    program.kill()
    del program
    (tmp_path / "die").touch()
    eventually(lambda: not Path(f"/proc/{pid}").exists(), "the end of the process")
