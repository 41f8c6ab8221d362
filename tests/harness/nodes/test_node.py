"""What faults may do to a node at the same time; its machine is played here."""

from __future__ import annotations

import signal
import threading
from pathlib import Path

import pytest

from splitbrain.harness.nodes.cluster_node import ClusterNode
from tests.support.harness.fault_fixture import FakeMachine


@pytest.fixture
def node() -> ClusterNode:
    made = ClusterNode("n1", "address", Path("/no/folder"), FakeMachine())
    made.start()
    made.mark_listening(made.pid)
    return made


def test_a_node_that_is_paused_can_be_looked_at_and_stays_paused(node: ClusterNode) -> None:
    """A clock was left bent, since its node was paused when the fault ended."""
    with node.suspend_temporarily() as serves:
        assert (serves, node.runtime.is_stopped()) == (True, True)
    assert not node.runtime.is_stopped()
    assert node.pause()
    with node.suspend_temporarily() as serves:
        assert (serves, node.runtime.is_stopped()) == (True, True)
    assert node.runtime.is_stopped()
    node.kill()
    with node.suspend_temporarily() as serves:
        assert not serves


def test_nobody_starts_a_node_whose_data_are_being_replaced(node: ClusterNode) -> None:
    first = node.pid
    other = threading.Thread(target=node.start)
    with node.kill_then_restart():
        assert node.runtime.exit_status() == -signal.SIGKILL
        other.start()
        other.join(0.05)
        assert node.pid == first
    other.join()
    assert (node.pid, node.is_down) == (first + 1, False)
    assert node.call_while_down(lambda: "changed") is None
    node.kill()
    assert node.call_while_down(lambda: "changed") == "changed"


def test_an_exit_is_excused_until_the_last_of_two_overlapping_faults_ends(node):
    node.allow_exit("disk-1")
    node.allow_exit("memory-1")
    node.forbid_exit("disk-1")
    node.machine.send(signal.SIGTERM)
    assert not node.claim_unexpected_exit()
    assert node.down
    node.forbid_exit("memory-1")
    node.start()
    assert not node.claim_unexpected_exit(), "the new process is running"
    node.machine.send(signal.SIGTERM)
    assert node.claim_unexpected_exit()
