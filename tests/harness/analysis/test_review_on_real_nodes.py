"""Tests on real processes that crashes and hangs are found, and that one cause gets one entry."""

import json
import os
from pathlib import Path

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.record.subjects import Machine
from splitbrain.harness.runner.run_log_file import read_run_log
from tests.support.harness import failing_store

pytestmark = pytest.mark.slow


@pytest.fixture
def run_store(tmp_path, splitbrain):
    def run(failure, *options, nodes=1, kill_seconds=None, with_machine=False):
        if kill_seconds:
            schedule = [{"fault": "kill:n1", "at_seconds": kill_seconds, "duration_seconds": 0.5}]
            (tmp_path / "faults.json").write_text(json.dumps(schedule))
        faults = "--schedule=faults.json" if kill_seconds else "--faults=none"
        store = [f"--system={failing_store.__file__}", f"--set=failure={failure}", f"--nodes={nodes}"]
        splitbrain("run", *store, faults, "--rate=60", "--time=10", "--skip-adapter-check", *options, cwd=tmp_path)
        log = read_run_log((tmp_path / "results/latest").resolve())
        if not with_machine:
            log.machine = Machine()  # A busy machine may rightly lower a finding.
        return analyze_run(log)

    return run


def list_failures(findings):
    return [compute_finding_signature(each) for each in findings if each.is_failure]


@pytest.mark.parametrize("kill_seconds", [5, pytest.param(None, marks=pytest.mark.thorough)])
def test_crash_counts_although_its_handler_is_killed(run_store, kill_seconds):
    analysis = run_store("slow handler", kill_seconds=kill_seconds)
    assert list_failures(analysis.findings) == ["exit/signal 6/FATAL the log is shorter than its index"]
    assert analysis.findings[0].lines[0] == "n1 crashed, and was killed inside its crash handler"


@pytest.mark.thorough
def test_signal_that_a_node_has_outlived_does_not_name_its_exit(run_store):
    assert list_failures(run_store("respawn").findings) == ["exit/FATAL committed entry # is lost"]


@pytest.mark.thorough
def test_fatal_line_alone_is_no_crash(run_store):
    analysis = run_store("fatal", kill_seconds=5)
    assert (list_failures(analysis.findings), analysis.excused_crashes) == ([], [])


@pytest.mark.thorough
def test_node_that_has_served_is_not_excused_and_is_named_by_its_last_line(run_store):
    analysis = run_store("exit", nodes=3)
    assert analysis.outcome == "violation"
    assert list_failures(analysis.findings) == ["exit/Error Transport endpoint is not connected (os error #)"]


@pytest.mark.thorough
def test_outages_of_a_node_are_symptoms_of_its_panic(run_store, splitbrain, tmp_path):
    analysis = run_store("panic", "--rate=20", "--concurrency=6", nodes=3)
    assert [each.check for each in analysis.findings if each.is_failure] == ["log"]
    assert {each.node for each in analysis.symptoms} == {"n1"}
    shown = json.loads(splitbrain("show", "--json", cwd=tmp_path).stdout)
    assert {each["node"] for each in shown["symptoms"]} == {"n1"}


@pytest.mark.thorough
def test_hang_is_found_with_many_clients_and_show_lists_its_parts(run_store, splitbrain, tmp_path):
    analysis = run_store("hang", "--concurrency=40", "--time=16", kill_seconds=3)
    assert (analysis.outcome, list_failures(analysis.findings)) == ("violation", ["liveness/slow"])
    assert "part of " in splitbrain("show", cwd=tmp_path).stdout
    assert json.loads(Path(tmp_path, "results/latest/run.json").read_text())["lowered"]


@pytest.mark.thorough
def test_hang_is_found_although_no_request_times_out(run_store):
    analysis = run_store("late answers", "--concurrency=12", "--time=16", kill_seconds=3)
    assert (analysis.outcome, list_failures(analysis.findings)) == ("violation", ["liveness/slow"])
    assert " hung for at least" in analysis.findings[0].lines[0]


@pytest.fixture
def tenth_of_a_core():
    version_1 = Path("/sys/fs/cgroup/cpu")
    group = (version_1 if version_1.is_dir() else version_1.parent) / f"splitbrain-test-{os.getpid()}"
    try:
        group.mkdir()
    except OSError as error:
        pytest.skip(f"no cgroup can be created: {error}")
    try:
        if not (limits := [group / name for name in ("cpu.max", "cpu.cfs_quota_us") if (group / name).exists()]):
            pytest.skip("the cgroup has no controller for the processor")
        limits[0].write_text("10000")
        yield group
    finally:
        group.rmdir()


@pytest.mark.thorough
def test_store_is_not_accused_for_the_time_that_its_quota_has_cost(run_store, tenth_of_a_core):
    analysis = run_store(tenth_of_a_core, "--rate=10", "--time=16", kill_seconds=3, with_machine=True)
    assert analysis.outcome == "inconclusive"
    assert ("liveness/slow", "machine") in [(each.signature, each.rule) for each in analysis.lowered]
