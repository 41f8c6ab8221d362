"""A node never has two processes at a time, whatever faults overlap."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

from splitbrain.harness.faults.out_of_memory import restart_if_exited
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process import init


class RestartedMeanwhile:
    """A machine whose process has exited. Just as this is noticed, another fault tries to restart the node."""

    pid = 1

    def __init__(self, folder):
        self.starts = 0
        self.node = ClusterNode("n1", "", folder, self)
        self.other_fault = threading.Thread(target=self._restart)

    def _restart(self):
        self.node.claim_unexpected_exit()
        self.node.start()

    def ended(self):
        status = None if self.starts else -9
        if self.other_fault.ident is None:
            self.other_fault.start()
            self.other_fault.join(0.2)  # it cannot finish if the caller holds the node's lock
        return status

    def start(self):
        self.starts += 1


def test_the_end_of_a_memory_fault_does_not_start_a_node_that_was_just_restarted(tmp_path):
    machine = RestartedMeanwhile(tmp_path)
    machine.node.is_down = False
    restart_if_exited(machine.node, "memory-1")
    machine.other_fault.join()
    assert machine.starts == 1


def test_a_program_does_not_start_if_its_launcher_was_killed_right_after_the_fork():
    script = f"from {init.__name__} import become; become(['echo', 'started'], parent=int(input()))"

    def output_with(parent):
        command = [sys.executable, "-c", script]
        return subprocess.run(command, input=str(parent), capture_output=True, text=True, check=False).stdout

    assert output_with(os.getpid()) == "started\n"
    assert output_with(os.getppid()) == ""
