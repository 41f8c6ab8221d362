"""Tests the measurement of waits for a processor, on real processes."""

import os
import subprocess
import sys
import time

import pytest

from splitbrain.harness.clusters import cpu_waits
from splitbrain.harness.clusters.cpu_waits import CpuWaitMeter
from splitbrain.harness.clusters.resource_monitor import read_run_cpu_seconds
from splitbrain.harness.util.units import MILLISECOND, SECOND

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


SPIN = "print(flush=True)\nwhile True: pass"
MEASURE = """
import os, subprocess, sys, time
from splitbrain.harness.clusters.cpu_waits import CpuWaitMeter
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
{own}
programs = ["import os\\n" + each + "\\n" + {spin!r} for each in ({node!r}, "", "")]
processes = [subprocess.Popen([sys.executable, "-c", each], stdout=subprocess.PIPE) for each in programs]
try:
    for process in processes:
        process.stdout.readline()
    meter, pids = CpuWaitMeter(), {{"n1": [processes[0].pid]}}
    read_wait = lambda: open(f"/proc/{{processes[0].pid}}/schedstat").read().split()[1]
    meter.sample(0, pids, 0)
    before = read_wait()
    while read_wait() == before:
        time.sleep(0.05)
    print(bool(meter.sample(1, pids, 0)))
finally:
    for process in processes:
        process.kill()
"""
NICE, IDLE = "os.nice(1)", "os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))"


@pytest.mark.skipif(os.nice(0) > 17, reason="no priority is lower than that of the tests")
@pytest.mark.parametrize(
    "own, node, counts",
    [
        ("", NICE, False),
        (NICE, "", True),
        (NICE, NICE, False),
        pytest.param("", IDLE, False, marks=pytest.mark.thorough),
        pytest.param(IDLE, "", True, marks=pytest.mark.thorough),
    ],
)
def test_wait_counts_unless_its_thread_has_a_lower_priority_than_splitbrain(own, node, counts):
    program = MEASURE.format(own=own, node=node, spin=SPIN)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment, text=True) == f"{counts}\n"


@pytest.mark.parametrize(
    "waits_ms, is_narrow",
    [
        ([500], False),
        ([500, 0], True),
        ([300, 300], False),
        ([200, 200, 200, *[1] * 20], True),
        ([*[100] * 6, *[0] * 40], False),
    ],
)
def test_wait_of_only_a_few_threads_is_narrow(monkeypatch, waits_ms, is_narrow):
    samples = iter([[], [], *[[(thread, ms * MILLISECOND) for thread, ms in enumerate(waits_ms)]] * 2])
    monkeypatch.setattr(cpu_waits, "_read_waits_ns", lambda _: next(samples))
    monkeypatch.setattr(cpu_waits, "_is_background", lambda _: False)
    meter, pids = CpuWaitMeter(), {"n1": [1], cpu_waits.CLIENTS: [2]}
    meter.sample(0, pids, 0)
    assert meter.sample(SECOND, pids, 0).narrow == ("n1",) * is_narrow


@pytest.mark.parametrize("cores, busy_seconds, own_share", [(4, 0.5, 1), (4, 4, 0.12), (2, 4, 0.25), (0.5, 0.5, 0.5)])
def test_only_the_work_of_others_lowers_the_own_share(monkeypatch, cores, busy_seconds, own_share):
    times, waits_ns = iter([(0, 0), (4 - busy_seconds, 4)]), iter([0, SECOND // 2])
    monkeypatch.setattr(cpu_waits, "measure_cpu_quota", lambda: cores)
    monkeypatch.setattr(cpu_waits, "_read_idle_and_all_seconds", lambda: next(times))
    monkeypatch.setattr(cpu_waits, "_read_waits_ns", lambda pid: [(pid, next(waits_ns))])
    monkeypatch.setattr(cpu_waits, "_is_background", lambda _: False)
    meter = CpuWaitMeter()
    meter.sample(0, {"n1": [1]}, 0)
    assert meter.sample(SECOND, {"n1": [1]}, cpu_seconds=0.5).own_share == own_share


def test_daemon_works_for_the_run():
    program = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as daemon:
        daemon.stdout.readline()
        seconds = read_run_cpu_seconds(set())
        daemon.communicate(b"\n")
    assert seconds[daemon.pid] > 0.2
    assert os.getpid() in seconds
