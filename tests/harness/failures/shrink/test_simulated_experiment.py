"""Tests what the shrinking of a simulated failure says about its cause."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.shrink import simulated_experiment
from splitbrain.harness.failures.shrink.metrics import FailureRate
from splitbrain.harness.failures.shrink.simulated import ShrinkEnd
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions

KILL = Fault("kill-1", "kill", "kill", ("leader",), {"order": ["n1", "n2", "n3"]}, 1, 2)
PLAN = Plan(cluster="sim", nodes=3, seconds=0.5, faults=("chaos",))
SCENARIO = Scenario(PLAN, Conditions(), (KILL,), (), failure=Failure("invariant", "one-vote-a-term"))


@pytest.mark.parametrize(
    "changes, sentence",
    [
        ({}, 'the fault "kill leader" is enough: 40 of 50 runs, and 0 of 12 without faults'),
        ({"faults": ()}, "needs no fault: 40 of 50 runs without faults"),
        ({"faults": (), "conditions": Conditions(network=NetworkConditions(loss=0.1))}, None),
    ],
)
def test_cause_is_named_unless_the_network_has_faults_of_its_own(tmp_path, monkeypatch, changes, sentence):
    monkeypatch.setattr(simulated_experiment, "write_report", lambda _: None)
    shrunk = SimpleNamespace(
        scenario=replace(SCENARIO, **changes), ended_by=ShrinkEnd.COMPLETED, rate=FailureRate(40, 50)
    )
    simulated_experiment.record_experiment_from_shrinking(tmp_path, shrunk)
    experiment = read_experiment(tmp_path)
    assert (experiment and experiment.sentence) == sentence
