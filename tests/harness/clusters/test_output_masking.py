"""Tests that a secret leaves the nodes' logs although nothing of the run is left to mask it."""

import os
import subprocess
import sys

import pytest

from tests.support.harness.real_time_polling import wait_until
from tests.support.harness.unruly_runs import list_arguments

PASSWORD = "Xk7-pq92-inherited"


@pytest.mark.slow
def test_inherited_secret_is_masked_after_a_kill(tmp_path):
    def read_logs():
        return "".join(log.read_text() for log in tmp_path.glob("runs/*/nodes/n1/stdout.log"))

    command = [sys.executable, "-P", "-m", "splitbrain", *list_arguments(tmp_path), "--time", "600"]
    with subprocess.Popen(command, env={**os.environ, "UNRULY_PASSWORD": PASSWORD}) as run:
        try:
            wait_until(lambda: PASSWORD in read_logs())
        finally:
            run.kill()
    wait_until(lambda: read_logs() == f"my password is {'*' * len(PASSWORD)}\n")
