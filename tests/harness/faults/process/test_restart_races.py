"""Tests that a node never has two processes at a time, however faults overlap."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

from splitbrain.harness.faults.process.memory import restart_if_exited
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process import node_init_process


class ConcurrentlyRestartedRuntime:
    """A node runtime whose process has exited. When the exit is first noticed, another fault restarts the node."""

    pid = 1

    def __init__(self, folder):
        self.starts = 0
        self.node = ClusterNode("n1", "", folder, self)
        self.other_fault = threading.Thread(target=self._restart_from_other_fault)

    def _restart_from_other_fault(self):
        self.node.claim_unexpected_exit()
        self.node.start()

    def exit_status(self):
        status = None if self.starts else -9
        if self.other_fault.ident is None:
            self.other_fault.start()
            # The join needs a timeout, because the other fault cannot finish while the caller holds the node's lock.
            self.other_fault.join(0.2)
        return status

    def start(self):
        self.starts += 1


def test_healing_memory_fault_does_not_start_node_that_was_just_restarted(tmp_path):
    runtime = ConcurrentlyRestartedRuntime(tmp_path)
    runtime.node.is_down = False
    restart_if_exited(runtime.node, "memory-1")
    runtime.other_fault.join()
    assert runtime.starts == 1


def test_program_does_not_start_if_its_launcher_died_right_after_the_fork():
    script = (
        f"from {node_init_process.__name__} import exec_node_program, exec_with_original_env_vars;"
        " exec_node_program(['echo', 'started'], int(input()), exec_with_original_env_vars)"
    )

    def run_with_expected_parent(parent):
        command = [sys.executable, "-c", script]
        return subprocess.run(command, input=str(parent), capture_output=True, text=True, check=False).stdout

    assert run_with_expected_parent(os.getpid()) == "started\n"
    assert run_with_expected_parent(os.getppid()) == ""
