"""Tests how long faults wait for a sync that does not come."""

import itertools

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.disk.disk_fault_interface import SyncCounts
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultTargets
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.storage.stall import STALL


@pytest.mark.parametrize("optional, phase", [(True, FaultPhase.NO_EFFECT), (False, FaultPhase.TOOK_EFFECT)])
def test_only_a_required_stall_waits_for_a_sync_beyond_its_end(fake_nodes, mock_disks, optional, phase):
    mock_disks.sync_counts.side_effect = [SyncCounts()] * 4 + [SyncCounts(delayed=1)] * 2
    fault = Fault("stall-1", "stall", "stall", ("n1",), {"slow_ns": 1, "optional": optional}, 0, 1)
    phases = []
    lifecycle = FaultLifecycle(fault, lambda _id, reached, *_: phases.append(reached), leader="n1")
    lifecycle.request_heal()
    STALL.real.run(lifecycle, fake_nodes.context, FaultTargets(("n1",)))
    assert phase in phases


@pytest.mark.parametrize(
    "paused, targets, phase",
    [
        (["n2"], ["n1", "n2"], FaultPhase.TOOK_EFFECT),
        ([], ["n1", "n2"], FaultPhase.NO_EFFECT),
        (["n2"], ["n2"], FaultPhase.NO_EFFECT),
    ],
)
def test_stall_needs_no_sync_from_a_paused_node(fake_nodes, mock_disks, paused, targets, phase):
    syncs = itertools.count()
    mock_disks.sync_counts.side_effect = lambda node: SyncCounts(delayed=next(syncs) if node == "n1" else 0)
    for node in paused:
        fake_nodes.nodes[node].pause()
    fake_nodes.shorten_timeouts()
    fake_nodes.run_fault("stall", targets, slow_ns=1)
    assert phase in fake_nodes.phases
