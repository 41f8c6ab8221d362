"""Tests the measurement of waits for a processor, on real processes."""

import os
import subprocess
import sys
import time

import pytest

from splitbrain.harness.clusters.cpu_waits import CpuWaitMeter

pytestmark = pytest.mark.slow


def test_processes_that_share_a_core_wait_and_one_that_sleeps_does_not():
    core = min(os.sched_getaffinity(0))
    programs = [*["while True: pass"] * 4, "import time; time.sleep(600)"]
    pin = f"import os; os.sched_setaffinity(0, [{core}]); print(flush=True)\n"
    processes = [subprocess.Popen([sys.executable, "-c", pin + each], stdout=subprocess.PIPE) for each in programs]
    try:
        for process in processes:
            process.stdout.readline()
        time.sleep(0.3)
        meter, pids = CpuWaitMeter(), {"n1": [processes[0].pid], "n2": [processes[-1].pid], "n3": [2**22 + 1]}
        assert meter.sample(time.monotonic_ns(), pids, 0) is None
        time.sleep(1)
        wait = meter.sample(time.monotonic_ns(), pids, cpu_seconds=1000)
    finally:
        for process in processes:
            process.kill()
            process.communicate()
    assert wait.shares.keys() == {"n1"}
    assert wait.shares["n1"] > 0.5
    assert wait.own_share == 1
