"""Tests that crash points find bugs that need a crash between two particular calls, and that the fixed store passes."""

import json
import signal
from pathlib import Path

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes import phases as phases_module
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND

ADAPTER = '''
"""The small store, with a metadata file that it replaces at each start, and a backup that maintenance replaces."""
import os, sys
sys.path[:0] = [{systems!r}, {systems!r} + "/wrong"]


def replace(name, unsafe):
    """Replaces a file. With `unsafe`, the file is missing for a moment."""
    with open(name + ".new", "w") as file:
        os.write(file.fileno(), b"content")
        os.fsync(file.fileno())
    if unsafe and os.path.exists(name):
        os.unlink(name)
    os.rename(name + ".new", name)


def back_up(build):
    """Writes a backup. The unsafe build mistakes the file of an interrupted backup for a complete one."""
    if build == "unsafe-backup" and os.path.exists("backup.new"):
        os.rename("backup.new", "backup")
    else:
        replace("backup", unsafe=False)


if __name__ == "__main__":
    import small_store
    build, *arguments = sys.argv[1:]
    if os.path.exists("log") and not os.path.exists("meta"):
        sys.exit("fatal: the metadata is missing")
    for name in ("id", "backup"):
        if os.path.exists(name) and not os.path.getsize(name):
            sys.exit(f"fatal: the file {{name}} is empty")
    if build == "unsafe-id" and not os.path.exists("id"):
        with open("id", "w") as file:
            file.write("content")
    replace("meta", unsafe=build == "unsafe")

    class Store(small_store.Store):
        def do(self, what, key, body):
            if what != "back-up":
                return super().do(what, key, body)
            back_up(build)
            return 200, {{}}

    small_store.Store = Store
    small_store.main(*arguments)

from right import Right


class WithMetadata(Right):
    maintenance = ("back_up",)

    def command(self, node, nodes):
        return [sys.executable, "-S", __file__, self.build, node.name, node.host, node.port, node.data]

    def back_up(self, node):
        self.call(node, "back-up", "")
'''
RESTART = {"order": ("n1",), "phase": "restart"}
FIRST_START = {"order": ("n1",), "phase": "first-start", "method": "kill after", "point": "create id"}
RENAME_META = {"phase": "restart", "method": "kill before", "point": "rename meta"}


def single_node_options(adapter, build, folder):
    """Returns the options of a short run."""
    return {
        "system": str(adapter),
        "build": build,
        "nodes": 1,
        "workloads": ("append",),
        "faults": ("crash",),
        "seconds": 4.0,
        "rate": 50.0,
        "concurrency": 2,
        "skip_adapter_check": True,
        "out": str(folder / "results"),
    }


@pytest.fixture
def adapter(tmp_path):
    path = tmp_path / "store.py"
    path.write_text(ADAPTER.format(systems=str(Path(__file__).parents[2] / "adapters")))
    return path


@pytest.fixture
def run_crash_fault(adapter, tmp_path):
    def run_fault(build, parameters):
        """Runs one crash fault on a single node."""
        crash = Fault("crash-1", "crash", "kill", ("one",), parameters, 2 * SECOND, 2 * SECOND + 1)
        plan = Plan(**single_node_options(adapter, build, tmp_path), scheduled_faults=(crash,))
        return run_scenario(generate_scenario(plan), SilentProgress(), report=False)

    return run_fault


def read_saved_crash_parameters(result):
    return json.loads(Path(result.run, "schedule.json").read_text())[0]["parameters"]


@pytest.mark.slow
def test_crash_chooses_its_point_and_saves_it_for_replays(run_crash_fault):
    result = run_crash_fault("safe", RESTART)
    assert result.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE}, result.reasons
    tries = {point.point: point.methods for point in result.crash_points if point.phase == "restart"}
    parameters = read_saved_crash_parameters(result)
    method, point = parameters["method"], parameters["point"]
    assert (method, point) in {("kill before", "create meta.new"), ("kill after", "rename meta")}  # as the seed decides
    assert tries.pop(point) == {method: 1}
    assert tries
    assert not any(tries.values())
    assert point in render_report(Path(result.run))


@pytest.mark.slow
def test_node_that_cannot_restart_after_crash_in_first_start_is_a_violation(run_crash_fault):
    result = run_crash_fault("unsafe-id", FIRST_START)
    assert result.outcome == Outcome.VIOLATION, result.reasons
    assert "n1 was killed after creating `id` while it was starting for the first time" in result.reasons[0]
    assert "fatal: the file id is empty" in result.reasons[0]
    assert "start the node through `sh -c`" in result.reasons[0]
    assert "no data was at stake" in result.reasons[0]
    assert result.findings[0].first_start_crash in result.findings[0].lines
    assert result.findings[0].lines[0] == "n1 could not start again after a kill during the first start"
    assert_first_start_kill_is_a_fault(result, "create id")


def assert_first_start_kill_is_a_fault(result, point):
    run = read_run(Path(result.run))
    assert [step.crash_point for step in tell_story(run).told_steps] == [point]
    assert [each.crash_point for each in result.observation.sightings] == [point]
    assert [fault.took_effect for fault in run.faults] == [True]
    assert "no fault had taken effect" not in render_report(run.folder).lower()


@pytest.mark.slow
@pytest.mark.parametrize(
    "is_leader, outcome, signatures",
    [
        ("(node.data / 'vote').read_text() != ''", "violation", ("liveness/first-start",)),
        ("False", "infrastructure", ()),
    ],
    ids=["store", "adapter"],
)
def test_control_start_decides_who_is_to_blame_for_no_first_leader(
    adapter, run_crash_fault, is_leader, outcome, signatures, monkeypatch
):
    if is_leader == "False":  # No leader will be reported, however long the run waits.
        monkeypatch.setattr("splitbrain.harness.driver.first_leader.FIRST_LEADER_TIMEOUT_SECONDS", 1.0)
    source = adapter.read_text().replace('exists("id")', 'exists("vote")').replace('open("id"', 'open("vote"')
    adapter.write_text(
        f"{source}\n    recovery_timeout_seconds = 1\n    def is_leader(self, node): return {is_leader}\n"
    )
    result = run_crash_fault("unsafe-id", {**FIRST_START, "point": "create vote"})
    assert (result.outcome, compute_violation_signatures(result.findings)) == (outcome, signatures), result.reasons
    assert ("no data was at stake" in result.reasons[0]) == (outcome == "violation")
    if outcome == "violation":
        assert_first_start_kill_is_a_fault(result, "create vote")


@pytest.mark.thorough
@pytest.mark.parametrize("survives", [True, False])
def test_search_spares_the_first_start_of_a_store_that_would_need_an_operator(adapter, tmp_path, survives):
    adapter.write_text(f"{adapter.read_text()}\n    survives_first_start_crash = {survives}\n")
    plan = Plan(**{**single_node_options(adapter, "safe", tmp_path), "faults": ("crash:kill",), "seconds": 10.0})
    phases = {point.phase for point in run_plan(plan, SilentProgress(), report=False).crash_points}
    assert ("first-start" in phases) == survives


@pytest.mark.thorough
def test_search_does_not_trap_first_start_of_a_shell_command(adapter, tmp_path):
    adapter.write_text(
        adapter.read_text().replace("[sys.executable,", """["sh", "-c", 'exec "$@"', "sh", sys.executable,""")
    )
    plan = Plan(**{**single_node_options(adapter, "safe", tmp_path), "faults": ("crash:kill",), "seconds": 10.0})
    phases = {point.phase for point in run_plan(plan, SilentProgress(), report="unless-pass").crash_points}
    assert phases
    assert "first-start" not in phases


@pytest.mark.thorough
def test_search_observes_one_first_start_and_crashes_the_next(adapter, tmp_path):
    plan = Plan(**{**single_node_options(adapter, "safe", tmp_path), "faults": ("crash:kill",), "seconds": 10.0})
    results = [run_plan(plan, SilentProgress(), report="unless-pass") for _ in range(2)]
    assert "violation" not in {result.outcome for result in results}
    assert [read_saved_crash_parameters(result).get("phase") == "first-start" for result in results] == [False, True]
    assert any(point.tries for point in results[1].crash_points if point.phase == "first-start")


MULTI_STEP_BUGS = {
    "unsafe": (
        {**RESTART, "method": "kill after", "point": "create meta.new", "again": [RENAME_META]},
        "n1 was killed before renaming a file to `meta` while it was restarting",
        "fatal: the metadata is missing",
    ),
    "unsafe-backup": (
        {"order": ("n1",), "phase": "maintenance", "method": "kill after", "point": "create backup.new"},
        "n1 was killed after creating `backup.new` during maintenance (`back_up`)",
        "fatal: the file backup is empty",
    ),
}


@pytest.mark.thorough
@pytest.mark.parametrize("bug", MULTI_STEP_BUGS)
@pytest.mark.parametrize("is_fixed", [False, True])
def test_bug_that_needs_several_steps_is_found_and_its_fix_passes(run_crash_fault, bug, is_fixed):
    parameters, cause, error = MULTI_STEP_BUGS[bug]
    result = run_crash_fault("safe" if is_fixed else bug, parameters)
    assert (result.outcome == Outcome.VIOLATION) != is_fixed, result.reasons
    if not is_fixed:
        assert cause in tell_story(read_run(Path(result.run))).lines[0]
        assert error in result.reasons[0]


@pytest.mark.thorough
def test_crash_with_writes_parameter_uses_plain_write_as_point(run_crash_fault):
    result = run_crash_fault("safe", {**RESTART, "writes": True})
    assert result.outcome != Outcome.VIOLATION, result.reasons
    assert read_saved_crash_parameters(result)["point"] == "write meta.new"


@pytest.mark.thorough
@pytest.mark.slow
def test_first_catch_up_learns_the_calls_of_a_start_from_a_peer(tmp_path):
    parameters = {"order": ("n1", "n2", "n3"), "phase": "catch-up"}
    crash = Fault("crash-1", "crash", "power", ("one",), parameters, SECOND, SECOND + 1)
    plan = Plan(nodes=3, faults=("crash",), seconds=4.0, rate=200.0, scheduled_faults=(crash,), out=str(tmp_path))
    result = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    assert result.outcome != Outcome.VIOLATION, result.reasons
    points = json.loads(Path(result.run, "run.json").read_text())["crash_points"]
    assert ("restart", "rename starts") in {(point["phase"], point["point"]) for point in points}
    assert "starts" not in read_saved_crash_parameters(result).get("point", "")


def test_crash_does_not_start_while_a_node_is_down(fake_nodes, monkeypatch):
    monkeypatch.setattr(phases_module, "MIN_STABLE_SECONDS", 0)
    monkeypatch.setattr(phases_module, "HEALTH_TIMEOUT_SECONDS", 0.01)
    fake_nodes.nodes["n2"].kill()
    fake_nodes.run_fault("crash:kill", ["n1"], order=("n1", "n2"))
    assert fake_nodes.phases == [FaultPhase.NOT_REACHED]


def test_crash_waits_until_recently_exited_node_is_stable(fake_nodes, monkeypatch):
    monkeypatch.setattr(phases_module, "HEALTH_TIMEOUT_SECONDS", 60)
    monkeypatch.setattr(phases_module, "MIN_STABLE_SECONDS", 0.3)
    fault = Fault("crash-1", "crash", "kill", ("one",), {"order": ("n1", "n2")}, 0, 1)
    lifecycle = FaultLifecycle(fault, lambda *_: None, leader="n1")
    fake_nodes.nodes["n2"].unexpected_exit_at = lifecycle.now_seconds()
    assert phases_module.CrashScript(
        lifecycle, fake_nodes.context, NodePhase.RESTART, preferred="n2"
    ).await_healthy_cluster()


def test_crash_does_not_start_while_crash_looping_node_briefly_listens(fake_nodes, monkeypatch):
    monkeypatch.setattr(phases_module, "HEALTH_TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr(phases_module, "MIN_STABLE_SECONDS", 3600)
    monkeypatch.setattr(phases_module.CrashScript, "wait_until", lambda _self, condition, _seconds: condition())
    node = fake_nodes.nodes["n2"]
    node.runtime.send_signal(signal.SIGKILL)
    assert node.claim_unexpected_exit()
    node.start()
    node.mark_listening(node.pid)
    fake_nodes.run_fault("crash:kill", ["n1"], order=("n1", "n2"))
    assert fake_nodes.phases == [FaultPhase.NOT_REACHED]
