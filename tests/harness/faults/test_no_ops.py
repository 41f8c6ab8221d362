"""A real cluster whose faults do nothing: the run says so, family by family, and does not pass."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.admin import Operator
from splitbrain.harness.adapters.operator_calls import OperatorCalls
from splitbrain.harness.clusters.nemesis import Agent
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.client import KeptDisks
from splitbrain.harness.faults import memory
from splitbrain.harness.faults.bitrot import Flipped
from splitbrain.harness.faults.catalog import SCHEDULED
from splitbrain.harness.net.remote import RemoteNetwork
from splitbrain.harness.nodes.node import ClusterNode
from splitbrain.harness.process.faketime import Clocks
from splitbrain.harness.runner.run import run
from splitbrain.harness.util.progress import Quiet


def nothing(*_: Any) -> None:
    """What the fault does."""


def pretended(node: ClusterNode) -> bool:
    """A pause that sends no signal."""
    return node.serving


@contextmanager
def let_go(_node: ClusterNode) -> Iterator[bool]:
    """A node that goes on while it is thought to be held."""
    yield True


def promised(operator: Operator, leader: str, _heir: str) -> str:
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
    "members": {(Operator, "change"): nothing},
    "transfer": {(Operator, "hand_over"): promised},
    "snapshot": {(Operator, "take_snapshot"): nothing},
    "maintenance": {(Operator, "maintain"): lambda *_, **__: False, (OperatorCalls, "recent_errors"): refused},
    "restart": {(ClusterNode, "kill_running"): lambda _node: 0},
    "rot": {(Flipped, "in_folder"): nothing},
    "power": {(ClusterNode, "kill"): nothing},
    "disk": {(KeptDisks, "begin"): nothing, (KeptDisks, "end"): nothing},
    "stall": {(KeptDisks, "begin"): nothing, (KeptDisks, "end"): nothing},
    "slow": {(ClusterNode, "held"): let_go},
    "clock": {(Clocks, "change"): nothing},
    "point": {(Operator, "arm"): lambda *_: True},
    "memory": {(memory, "kill_largest"): lambda _pids: 0},
    "replace": {(Operator, "change"): nothing},
    "version": {(ClusterNode, "between_lives"): let_go},
    "crash": {(KeptDisks, "arm_trap"): nothing},
    "compound": {(RemoteNetwork, name): nothing for name in ("cut", "heal", "spoil", "mend")},
}


KINDS = {"compound": "compound:lagging-follower"}  # where not every kind uses the mechanism that is switched off
FIRST = "partition"
LATER = pytest.mark.thorough


def test_no_family_is_left_out() -> None:
    assert set(DOES_NOTHING) == set(SCHEDULED)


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
    monkeypatch.setattr(Agent, "refusal", lambda *_: "")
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
    record = run(plan, Quiet())
    assert record.outcome == "inconclusive", record.reasons
    if family == "crash":  # it waits for its point, like a fault with a trigger
        assert any("crashes at crash points" in reason for reason in record.reasons), record.reasons
    else:
        assert any(f"{family}-1 (" in reason and "took effect" in reason for reason in record.reasons), record.reasons
