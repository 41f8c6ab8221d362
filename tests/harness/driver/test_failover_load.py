"""Tests read-only failovers: their plan, their load in the simulator, and real stores that need them."""

import sys

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.search.read_only_failovers import READ_ONLY_PARAMETER, is_read_only_failover
from splitbrain.harness.sim.run import drive_simulated_run, simulate
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness import queued_reads_store, redis_server
from tests.support.harness.plans import plan_varied_load

ADAPTER = f"""
from splitbrain.protocols import Redis

class Store(Redis):
    settings = {{"bug": "none"}}
    workloads = ["append"]

    def command(self, node, nodes):
        arguments = [node.host, node.port, nodes[0].data.parent, self.settings["bug"]]
        return [{sys.executable!r}, "-P", {redis_server.__file__!r}, *arguments]

    def is_leader(self, node):
        return bool(self.call_redis(node, "LEADS"))
"""


@pytest.mark.parametrize(
    "fields, expected",
    [
        ({}, {"kill all", "kill leader", "isolate-leader leader"}),
        ({"nodes": 1}, {"kill one"}),
        ({"faults": ("chaos", "-kill", "-partition")}, {"pause leader"}),
        ({"vary_load": ("rate",)}, set()),
        ({"vary_load": ("none",)}, set()),
    ],
)
def test_chaos_plans_the_allowed_failovers(fields, expected):
    faults = []
    for seed in range(3):
        plan = replace(Plan(faults=("chaos",), nodes=3, seed=seed), **fields)
        faults += generate_scenario(plan_varied_load(plan, plan.vary_load or ["all"])).faults
    assert {f"{fault.kind} {fault.targets[0]}" for fault in faults if is_read_only_failover(fault)} == expected


def simulate_failover(workloads, target):
    plan = Plan(cluster="sim", nodes=3, seconds=7, rate=80, seed=1, workloads=workloads, faults=("kill",))
    parameters = {"order": plan.node_ids, READ_ONLY_PARAMETER: True}
    kill = Fault("kill-1", "kill", "kill", (target,), parameters, 2 * SECOND, 2500 * MILLISECOND)
    log = simulate(generate_scenario(replace(plan, scheduled_faults=(kill,)))).log
    return log, log.steps_by_phase(kill.id)[FaultPhase.INSTALLED].at


@pytest.mark.thorough
@pytest.mark.parametrize("target", ["leader", "all"])
def test_a_new_leader_serves_reads_before_any_update(target):
    log, killed_ns = simulate_failover(("append", "register", "ordered", "lock"), target)
    updates = [event for event in log.history if not WORKLOADS[event["workload"]].is_read(event["f"], event["value"])]
    before = [event for event in updates if event["t"] <= killed_ns]
    assert 2 * sum(event["type"] == "invoke" for event in before) == len(before), "an update was still open"
    resumed_ns = updates[len(before)]["t"]
    assert resumed_ns < log.times.faults_end_ns
    reads = [event for event in log.history if killed_ns < event["t"] <= resumed_ns and event["type"] == "ok"]
    assert len(reads) >= 20
    last = next(event for event in reversed(before) if event["type"] == "ok" and event["workload"] == "append")
    assert last["key"] in {event["key"] for event in reads}


def test_a_violation_stops_the_run_only_after_the_next_update(monkeypatch):
    def drive(loop, *arguments):
        loop.has_found_violation = lambda: bool(loop.log.faults.steps)
        drive_simulated_run(loop, *arguments)

    monkeypatch.setattr("splitbrain.harness.sim.run.drive_simulated_run", drive)
    log, killed_ns = simulate_failover(("append",), "leader")
    assert log.ending.stopped_at_violation
    assert any(event["t"] > killed_ns and (event["f"], event["type"]) == ("append", "ok") for event in log.history)


def test_a_workload_without_reads_goes_on():
    log, killed_ns = simulate_failover(("lock",), "leader")
    assert any(killed_ns < event["t"] < killed_ns + SECOND for event in log.history if event["type"] == "invoke")


@pytest.mark.thorough
@pytest.mark.parametrize("bug, status", [("stale-leader", 1), ("none", 0)])
def test_chaos_finds_a_leader_that_is_stale_until_its_first_commit(splitbrain, tmp_path, bug, status):
    (tmp_path / "store.py").write_text(ADAPTER)
    excluded = [f"-{name}" for name, each in FAULT_TYPES.items() if each.schedule_policy and name != "kill"]
    seeds = "--seeds 1..8" if status == 1 else "--seed 1"  # Eight misses in a row are no bad luck.
    options = f"--system store.py --set bug={bug} --nodes 3 --rate 80 --time 15 --skip-experiments {seeds}"
    result = splitbrain("run", *options.split(), "--faults", ",".join(["chaos", *excluded]), cwd=tmp_path)
    assert result.returncode == status, result.stdout + result.stderr


@pytest.mark.thorough
@pytest.mark.parametrize("bug, status", [("no-quorum", 1), ("none", 0)])
def test_a_failover_finds_an_old_leader_that_is_stale_until_its_first_update(splitbrain, tmp_path, bug, status):
    (tmp_path / "store.py").write_text(queued_reads_store.ADAPTER)
    parameters = {"order": ("n1", "n2", "n3"), READ_ONLY_PARAMETER: True, "two_leaders": True}
    faults = [
        Fault(f"cut-{start}", "partition", "isolate-leader", ("leader",), parameters, start * SECOND, end * SECOND)
        for start, end in [(1, 6), (8, 13)]
    ]
    (tmp_path / "faults.json").write_bytes(msgspec.json.encode(faults))
    seeds = "--seeds 1..3" if status == 1 else "--seed 1"  # On a busy machine, an update may be open at the cut.
    options = f"--system store.py --set bug={bug} --nodes 3 --rate 40 --time 18 --schedule faults.json {seeds}"
    result = splitbrain("run", *options.split(), "--skip-adapter-check", "--skip-experiments", cwd=tmp_path)
    assert result.returncode == status, result.stdout + result.stderr
    assert ("stale read" in result.stdout.lower()) == bool(status)
