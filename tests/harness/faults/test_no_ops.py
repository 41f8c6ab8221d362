"""A real cluster whose faults do nothing: the run says so, family by family, and does not pass."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.cluster_operator import ClusterOperator
from splitbrain.harness.adapters.operator_calls import OperatorCalls
from splitbrain.harness.clusters.nemesis import Nemesis
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.daemon_client import DiskDaemonClient
from splitbrain.harness.faults import out_of_memory
from splitbrain.harness.faults.bitrot import Flipped
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.net.remote_network import RemoteNetwork
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.faketime import ProcessClocks
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress


def nothing(*_: Any) -> None:
    """What the fault does."""


def pretended(node: ClusterNode) -> bool:
    """A pause that sends no signal."""
    return node.is_serving


@contextmanager
def let_go(_node: ClusterNode) -> Iterator[bool]:
    """A node that goes on while it is thought to be held."""
    yield True


def promised(operator: ClusterOperator, leader: str, _heir: str) -> str:
    """A leader that says that another node leads now, and goes on."""
    return next(node for node in operator.nodes if node != leader)


def refused(*_: Any) -> list[str]:
    """The errors of an adapter whose requests the store refuses."""
    return ["the store refused the request"]


DOES_NOTHING: dict[str, dict[tuple[Any, str], Callable[..., Any]]] = {
    "partition": {(RemoteNetwork, "cut"): nothing, (RemoteNetwork, "heal"): nothing},
    "kill": {(ClusterNode, "kill"): nothing},
    "pause": {(ClusterNode, "pause"): pretended},
    "delay": {(RemoteNetwork, "spoil"): nothing, (RemoteNetwork, "mend"): nothing},
    "packets": {(RemoteNetwork, "spoil"): nothing, (RemoteNetwork, "mend"): nothing},
    "clog": {(RemoteNetwork, "spoil"): nothing, (RemoteNetwork, "mend"): nothing},
    "reset": {(RemoteNetwork, "break_off"): lambda *_: 0},
    "members": {(ClusterOperator, "change"): nothing},
    "transfer": {(ClusterOperator, "hand_over"): promised},
    "snapshot": {(ClusterOperator, "take_snapshot"): nothing},
    "maintenance": {(ClusterOperator, "maintain"): lambda *_, **__: False, (OperatorCalls, "recent_errors"): refused},
    "restart": {(ClusterNode, "kill_running"): lambda _node: 0},
    "rot": {(Flipped, "in_folder"): nothing},
    "power": {(ClusterNode, "kill"): nothing},
    "disk": {(DiskDaemonClient, "begin"): nothing, (DiskDaemonClient, "end"): nothing},
    "stall": {(DiskDaemonClient, "begin"): nothing, (DiskDaemonClient, "end"): nothing},
    "slow": {(ClusterNode, "held"): let_go},
    "clock": {(ProcessClocks, "change"): nothing},
    "point": {(ClusterOperator, "arm"): lambda *_: True},
    "memory": {(out_of_memory, "kill_largest"): lambda _pids: 0},
    "replace": {(ClusterOperator, "change"): nothing},
    "version": {(ClusterNode, "between_lives"): let_go},
    "crash": {(DiskDaemonClient, "arm_trap"): nothing},
    "compound": {(RemoteNetwork, name): nothing for name in ("cut", "heal", "spoil", "mend")},
}


KINDS = {"compound": "compound:lagging-follower"}  # where not every kind uses the mechanism that is switched off
FIRST = "partition"
LATER = pytest.mark.thorough


def test_no_family_is_left_out() -> None:
    assert set(DOES_NOTHING) == set(SCHEDULABLE_TYPES)


@pytest.mark.slow
@pytest.mark.parametrize(
    "family", [FIRST, *(pytest.param(family, marks=LATER) for family in DOES_NOTHING if family != FIRST)]
)
def test_a_run_whose_faults_do_nothing_does_not_pass(
    family: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a requested fault did not take effect, the run is `inconclusive` and says what was missing."""
    for (where, name), instead in DOES_NOTHING[family].items():
        monkeypatch.setattr(where, name, instead)
    # Trying a family out before the run would refuse it at once.
    monkeypatch.setattr(Nemesis, "refusal", lambda *_: "")
    plan = Plan(
        nodes=3,
        faults=(KINDS.get(family, family),),
        other_build="current",
        seconds=10.0,
        rate=100.0,
        concurrency=9,
        seed=1,
        out=str(tmp_path),
    )
    record = run_plan(plan, SilentProgress())
    assert record.outcome == "inconclusive", record.reasons
    if family == "crash":  # it waits for its point, like a fault with a trigger
        assert any("crashes at crash points" in reason for reason in record.reasons), record.reasons
    else:
        assert any(f"{family}-1 (" in reason and "took effect" in reason for reason in record.reasons), record.reasons
