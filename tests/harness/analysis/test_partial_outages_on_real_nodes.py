"""Tests on real nodes that a collapse and a node without updates are found, and that their look-alikes pass."""

from pathlib import Path

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.record.subjects import Machine
from splitbrain.harness.reports.causes.incident import find_incident
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND

pytestmark = pytest.mark.slow

ADAPTER = Path(__file__).parents[2] / "support/harness/yardstick/stuck_adapter.py"
ORDER = {"order": ("n1", "n2", "n3")}
LONG_KILL = Fault("kill-1", "kill", "kill", ("leader",), ORDER, 4 * SECOND, 15 * SECOND)
STEPS = {**ORDER, "seed": 1, "steps": ("kill follower n3", "check")}
CHECK = Fault("compound-1", "compound", "steps", ("all",), STEPS, 4 * SECOND, 5 * SECOND)


def run(folder, build, fault):
    """The recovery timeout is 4 s. Returns the failures, and the run's folder."""
    plan = Plan(
        system=f"{ADAPTER}:Stuck", build=build, nodes=3, seconds=fault.until / SECOND + 2, rate=50.0, concurrency=18,
        workloads=("register",), faults=(fault.family,), scheduled_faults=(fault,), skip_adapter_check=True,
        out=str(folder),
    )  # fmt: skip
    run_folder = Path(run_scenario(generate_scenario(plan), SilentProgress(), report=False).run)
    log = read_run_log(run_folder)
    log.machine = Machine()  # A busy machine may rightly lower a finding.
    failures = select_failures(analyze_run(log).findings)
    return {name: each.outcome for name, each in failures.items()}, run_folder


def test_check_waits_for_a_follower_that_forwards_no_updates(tmp_path):
    assert run(tmp_path, "forwards-no-updates", CHECK)[0] == {"liveness/outage/updates": "violation"}


@pytest.mark.thorough
def test_follower_is_asked_again_after_its_clients_have_left(tmp_path):
    failures, folder = run(tmp_path, "forwards-no-updates", LONG_KILL)
    assert failures == {"liveness/outage/updates": "violation"}
    if incident := find_incident(read_run(folder)):
        assert (incident.last_good.node, incident.last_good.is_read) == (incident.witness, False)


@pytest.mark.thorough
def test_store_that_serves_in_bursts_has_collapsed(tmp_path):
    assert run(tmp_path, "serves-in-bursts", LONG_KILL)[0] == {"liveness/outage/collapse": "violation"}


@pytest.mark.thorough
@pytest.mark.parametrize("fault", [LONG_KILL, CHECK], ids=["kill", "check"])
@pytest.mark.parametrize("build", ["correct", "stutters", "followers-refuse", "followers-redirect"])
def test_lookalike_has_no_failure(tmp_path, build, fault):
    failures, folder = run(tmp_path, build, fault)
    assert not failures
    assert not read_run_log(folder).ending.missed_demand
