"""Crash points find a bug that needs a crash between two particular calls, and do not accuse the fixed store."""

import json
from pathlib import Path

import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.plan import Plan
from splitbrain.harness.progress import Quiet
from splitbrain.harness.reports.report import render
from splitbrain.harness.run import run_scenario
from splitbrain.harness.simulation.scenario import scenario_of

ADAPTER = '''
"""The small store. At each start it replaces its metadata file; the build `unsafe` removes the old file first."""
import os, sys
sys.path[:0] = [{systems!r}, {systems!r} + "/wrong"]

if __name__ == "__main__":
    import small_store
    build, *arguments = sys.argv[1:]
    if os.path.exists("log") and not os.path.exists("meta"):
        sys.exit("fatal: the metadata is missing")
    with open("meta.new", "w") as file:
        os.fsync(file.fileno())
    if build == "unsafe" and os.path.exists("meta"):
        os.unlink("meta")
    os.rename("meta.new", "meta")
    small_store.main(*arguments)

from right import Right


class WithMetadata(Right):
    def command(self, node, nodes):
        return [sys.executable, "-S", __file__, self.build, node.name, node.host, node.port, node.data]
'''
RESTART = {"order": ("n1",), "phase": "restart"}


@pytest.fixture
def run_crashes(tmp_path):
    adapter = tmp_path / "store.py"
    adapter.write_text(ADAPTER.format(systems=str(Path(__file__).parents[1] / "systems")))

    def run(build, parameters):
        """Runs one crash of a single node."""
        crash = Fault("crash-1", "crash", "kill", ("one",), parameters, 2 * NANOSECONDS, 2 * NANOSECONDS + 1)
        plan = Plan(
            system=str(adapter),
            build=build,
            nodes=1,
            workloads=("append",),
            faults=("crash",),
            planned=(crash,),
            seconds=4.0,
            rate=50.0,
            concurrency=2,
            skip_adapter_check=True,
            out=str(tmp_path / "results"),
        )
        return run_scenario(scenario_of(plan), Quiet(), draw=False)

    return run


@pytest.mark.slow
def test_a_crash_chooses_its_point_and_saves_it_for_replays(run_crashes):
    record = run_crashes("safe", RESTART)
    assert record.outcome in {"pass", "inconclusive"}, record.reasons
    scenario = Path(record.run, "scenario.json")
    faults = json.loads(scenario.read_text())["faults"] if scenario.exists() else None
    faults = faults or json.loads(Path(record.run, "schedule.json").read_text())
    assert faults[0]["parameters"]["point"] == "rename meta"
    assert "rename meta" in render(Path(record.run))


@pytest.mark.thorough("harness/faults/crash.py", "harness/faults/crash_phases.py", "harness/clusters/crash_trap.py")
@pytest.mark.parametrize("build", ["unsafe", "safe"])
def test_a_store_that_removes_a_file_before_replacing_it_does_not_start_again(run_crashes, build):
    record = run_crashes(build, {**RESTART, "method": "kill before", "point": "rename meta"})
    assert (record.outcome == "violation") == (build == "unsafe"), record.reasons
    if build == "unsafe":
        assert "after crash-1 (kill before `rename meta` (restart))" in record.reasons[0]
        assert "its first error: fatal: the metadata is missing" in record.reasons[0]
