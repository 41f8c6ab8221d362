"""Tests that no worker process outlives the command that started it, even after SIGKILL."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from splitbrain.harness.process.ledger import read_process_start_time
from tests.support.source_tree import ROOT

TIMEOUT_SECONDS = 60

# Each program makes a worker print its process id and sleep.
PREAMBLE = """
import os, sys, time
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.progress import SilentProgress

def print_pid_and_sleep(*_, **__):
    print(os.getpid(), flush=True)
    time.sleep(600)
"""
PROGRAMS = {
    "shrink": """
from splitbrain.harness.failures.shrink.simulated import _SimulationPool
_SimulationPool(0.0, SilentProgress(), 1).submit(print_pid_and_sleep).result()
""",
    "seed search": """
from splitbrain.harness.campaigns import seed_search
assert seed_search.simulate_seeds
seed_search.simulate_seeds = print_pid_and_sleep
seed_search.search_for_failing_seed(Plan(cluster="sim"), [1], None, SilentProgress(), 1)
""",
    "campaign and compare": """
from splitbrain.harness.campaigns.jobs import Job
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool
LocalProcessPool(job_runner=print_pid_and_sleep).submit_job(Job(0, 0, Plan(), (1,)))
time.sleep(600)
""",
    "simulator of another revision": """
import subprocess, types
from pathlib import Path
from splitbrain.harness.runner import revision_simulator
revision_simulator.resolve_build = lambda *_: types.SimpleNamespace(source=Path(sys.argv[1]))
with revision_simulator._python_with_revision("git:HEAD") as (python, environment):
    child = "import os, time; print(os.getpid(), flush=True); time.sleep(600)"
    subprocess.run([*python, "-c", child], env=environment)
""",
}


def wait_until(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.02)
    return condition()


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="needs prctl(2)")
@pytest.mark.parametrize("name", PROGRAMS)
def test_workers_end_when_their_parent_is_killed(name: str, tmp_path: Path) -> None:
    command = [sys.executable, "-P", "-c", PREAMBLE + PROGRAMS[name], str(ROOT)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "TMPDIR": str(tmp_path)}) as parent:
        assert parent.stdout is not None
        try:
            worker_pid = int(parent.stdout.readline())
        finally:
            parent.kill()
    has_ended = wait_until(lambda: not read_process_start_time(worker_pid))
    if not has_ended:
        os.kill(worker_pid, signal.SIGKILL)
    assert has_ended
