"""Tests that a node keeps its copy of the data after a majority of the nodes has lost their disks."""

from __future__ import annotations

import msgspec

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.outcome import Check
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions, HostConditions

PLAN = Plan(cluster="sim", nodes=3, faults=(), workloads=("append",), seconds=2.0, rate=20.0, concurrency=3)


def find_failure_after_disk_loss(build: str, lost_disks: int) -> FailedCheck | None:
    conditions = Conditions(host=HostConditions(incarnations=True), lost_disks=lost_disks)
    return simulate(Scenario(msgspec.structs.replace(PLAN, build=build), conditions, ())).failure


def test_correct_node_keeps_the_last_copy() -> None:
    assert find_failure_after_disk_loss("current", lost_disks=2) is None


def test_node_that_follows_a_wiped_leader_violates_copy_kept() -> None:
    build = "bug:follows-wiped-leader"
    assert find_failure_after_disk_loss(build, lost_disks=2) == FailedCheck(Check.INVARIANT, "copy-kept")
    assert find_failure_after_disk_loss(build, lost_disks=0) is None


def test_delayed_heartbeat_from_before_the_disk_loss_is_no_violation() -> None:
    """With this seed, such a heartbeat makes the surviving node follow a leader that has since lost its disk."""
    assert simulate(generate_scenario(Plan(cluster="sim", faults=("chaos",), seed=1009350, rate=5.0))).failure is None
