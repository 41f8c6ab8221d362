"""Tests what the resource monitor reads from /proc."""

import os
import signal
import subprocess
import sys

from splitbrain.harness.clusters.resource_monitor import count_runnable_threads


def test_only_a_thread_that_wants_a_core_counts_as_runnable():
    with subprocess.Popen(
        [sys.executable, "-c", "print(flush=True)\nwhile True: pass"], stdout=subprocess.PIPE
    ) as child:
        try:
            child.stdout.readline()
            assert any(count_runnable_threads(child.pid) == 1 for _ in range(10_000))
            child.send_signal(signal.SIGSTOP)
            os.waitpid(child.pid, os.WUNTRACED)
            assert count_runnable_threads(child.pid) == 0
        finally:
            child.kill()
    assert count_runnable_threads(child.pid) == 0
