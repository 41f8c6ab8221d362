"""Tests that a run on real nodes is inconclusive if its faults do nothing, for each fault type."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.admin_method_calls import OperatorCalls
from splitbrain.harness.adapters.cluster_admin_actions import ClusterOperator
from splitbrain.harness.clusters.nemesis import Nemesis
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.file_damage import FileDamage
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.faults.network import request
from splitbrain.harness.faults.process import memory
from splitbrain.harness.net.network_rpc_client import RemoteNetwork
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.faketime import ProcessClocks
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress


def do_nothing(*_: Any) -> None:
    """Replaces the mechanism of a fault."""


def pause_without_signal(node: ClusterNode) -> bool:
    return node.is_serving


@contextmanager
def leave_node_running(_node: ClusterNode) -> Iterator[bool]:
    yield True


def pretend_to_transfer_leadership(operator: ClusterOperator, leader: str, _transferee: str) -> str:
    return next(node for node in operator.nodes if node != leader)


def shut_down_without_signal(node: ClusterNode) -> int:
    node.shutdown_requested_at = time.monotonic()
    return node.pid


def list_adapter_errors(*_: Any) -> list[str]:
    return ["the store refused the request"]


DISABLING_PATCHES: dict[str, dict[tuple[Any, str], Callable[..., Any]]] = {
    "partition": {(RemoteNetwork, "install_partition"): do_nothing, (RemoteNetwork, "heal_partition"): do_nothing},
    "kill": {(ClusterNode, "kill"): do_nothing},
    "stop": {(ClusterNode, "request_shutdown"): shut_down_without_signal, (ClusterNode, "kill"): do_nothing},
    "pause": {(ClusterNode, "pause"): pause_without_signal},
    "delay": {(RemoteNetwork, "add_impairment"): do_nothing, (RemoteNetwork, "remove_impairment"): do_nothing},
    "packets": {(RemoteNetwork, "add_impairment"): do_nothing, (RemoteNetwork, "remove_impairment"): do_nothing},
    "clog": {(RemoteNetwork, "add_impairment"): do_nothing, (RemoteNetwork, "remove_impairment"): do_nothing},
    "reset": {(RemoteNetwork, "reset_connections"): lambda *_: 0},
    "request": {(request, "_list_address_pairs"): lambda *_: []},
    "members": {(ClusterOperator, "request_membership_change"): do_nothing},
    "transfer": {(ClusterOperator, "transfer_leadership"): pretend_to_transfer_leadership},
    "snapshot": {(ClusterOperator, "take_snapshot"): do_nothing},
    "maintenance": {
        (ClusterOperator, "run_maintenance_action"): lambda *_, **__: False,
        (OperatorCalls, "recent_errors"): list_adapter_errors,
    },
    "restart": {(ClusterNode, "kill_if_running"): lambda _node: 0},
    "rot": {(FileDamage, "apply"): do_nothing},
    "power": {(ClusterNode, "kill"): do_nothing},
    "disk": {(DiskDaemonClient, "add_sync_fault"): do_nothing, (DiskDaemonClient, "remove_sync_fault"): do_nothing},
    "stall": {(DiskDaemonClient, "add_sync_fault"): do_nothing, (DiskDaemonClient, "remove_sync_fault"): do_nothing},
    "slow": {(ClusterNode, "suspend_temporarily"): leave_node_running},
    "clock": {(ProcessClocks, "skew_clock"): do_nothing},
    "point": {(ClusterOperator, "arm_failpoint"): lambda *_: True},
    "memory": {(memory, "kill_largest_process"): lambda _pids: 0},
    "replace": {(ClusterOperator, "request_membership_change"): do_nothing},
    "version": {(ClusterNode, "kill_then_restart"): leave_node_running},
    "crash": {(DiskDaemonClient, "arm_trap"): do_nothing},
    "compound": {
        (RemoteNetwork, name): do_nothing
        for name in ("install_partition", "heal_partition", "add_impairment", "remove_impairment")
    },
}


# Not every kind of these fault types uses the disabled mechanism, so the test names one that does.
KIND_BY_FAULT_TYPE = {"compound": "compound:lagging-follower"}


def test_every_schedulable_fault_type_has_a_way_to_be_disabled() -> None:
    assert {*DISABLING_PATCHES, "hold"} == set(SCHEDULABLE_TYPES)  # That needs a Go store: see process/test_hold.py.


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("fault_type", DISABLING_PATCHES)
def test_run_whose_faults_do_nothing_is_inconclusive(
    fault_type: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for (owner, name), replacement in DISABLING_PATCHES[fault_type].items():
        monkeypatch.setattr(owner, name, replacement)
    # The support check is skipped, because it would reject the disabled mechanism before the run starts.
    monkeypatch.setattr(Nemesis, "unsupported_reason", lambda *_: None)
    plan = Plan(
        nodes=3,
        faults=(KIND_BY_FAULT_TYPE.get(fault_type, fault_type),),
        other_build="current",
        seconds=10.0,
        rate=100.0,
        concurrency=9,
        seed=1,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == Outcome.INCONCLUSIVE, result.reasons
    if fault_type == "crash":
        # A crash whose point never comes is reported as not reached, so a different pass criterion fails.
        assert any("crashes at crash points" in reason for reason in result.reasons), result.reasons
    else:
        assert any(f"{fault_type}-1 (" in reason and "took effect" in reason for reason in result.reasons), (
            result.reasons
        )
