"""Tests what the shrinking of a simulated failure says about its cause."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.shrink import simulated_experiment
from splitbrain.harness.failures.shrink.simulated import ShrinkEnd
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions

KILL = Fault("kill-1", "kill", "kill", ("leader",), {"order": ["n1", "n2", "n3"]}, 1, 2)
PLAN = Plan(cluster="sim", nodes=3, seconds=0.5, faults=("chaos",))
SCENARIO = Scenario(PLAN, Conditions(), (KILL,), ())
LOSS = Finding(Outcome.VIOLATION, Check.HISTORY, "lost-update", subject="register")
STALE_READ = replace(LOSS, rule="stale-read")


def record_cause(folder, monkeypatch, findings_without_faults, scenario=SCENARIO):
    def simulate(scenario):
        findings = [LOSS] if scenario.faults else findings_without_faults
        outcome = Outcome.VIOLATION if findings else Outcome.PASS
        return SimpleNamespace(outcome=outcome, analysis=SimpleNamespace(findings=findings))

    monkeypatch.setattr(simulated_experiment, "simulate", simulate)
    monkeypatch.setattr(simulated_experiment, "read_run", lambda _: SimpleNamespace(findings=[LOSS]))
    monkeypatch.setattr(simulated_experiment, "write_report", lambda _: None)
    shrunk = SimpleNamespace(scenario=scenario, ended_by=ShrinkEnd.COMPLETED)
    simulated_experiment.record_experiment_from_shrinking(folder, shrunk)
    return read_experiment(folder)


@pytest.mark.parametrize(
    "findings, sentence",
    [
        ([], 'the fault "kill leader" is enough: 12 of 12 runs, and 0 of 12 without faults'),
        ([LOSS], "needs no fault: 12 of 12 runs without faults"),
        ([STALE_READ], "the experiment did not decide"),
    ],
)
def test_only_the_primary_violation_counts(tmp_path, monkeypatch, findings, sentence):
    assert record_cause(tmp_path, monkeypatch, findings).sentence.startswith(sentence)


def test_no_cause_is_named_if_the_network_has_faults_of_its_own(tmp_path, monkeypatch):
    lossy = replace(SCENARIO, conditions=Conditions(network=NetworkConditions(loss=0.1)))
    assert record_cause(tmp_path, monkeypatch, [LOSS], lossy) is None


def test_folder_that_cannot_be_written_is_no_error(tmp_path, monkeypatch):
    assert record_cause(tmp_path / "missing", monkeypatch, []) is None
