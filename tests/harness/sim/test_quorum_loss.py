"""Most nodes lose their disks when a run is over: a node that still has its copy keeps it, unless it follows those that have none."""

from __future__ import annotations

import msgspec

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.sim.env.config import Conditions, HostConditions
from splitbrain.harness.sim.run import simulate

PLAN = Plan(cluster="sim", nodes=3, faults=(), workloads=("append",), seconds=2.0, rate=20.0, concurrency=3)


def lost(build: str, disks: int = 2) -> Failure | None:
    conditions = Conditions(host=HostConditions(incarnations=True), lost_disks=disks)
    return simulate(Scenario(msgspec.structs.replace(PLAN, build=build), conditions, ())).failure


def test_the_last_copy_is_kept() -> None:
    assert lost("current") is None


def test_a_node_that_follows_whoever_leads_loses_it() -> None:
    assert lost("bug:follows-wiped-leader") == Failure("invariant", "copy-kept")
    assert lost("bug:follows-wiped-leader", disks=0) is None


def test_what_was_on_its_way_from_a_lost_disk_accuses_nobody() -> None:
    """A heartbeat that was sent before the disks were lost arrives afterwards, and names a leader that leads no more."""
    assert simulate(generate_scenario(Plan(cluster="sim", faults=("chaos",), seed=1009350, rate=5.0))).failure is None
