"""Tests the steps from a spec to a plan and its command."""

import shlex

import pytest
from msgspec.structs import fields

from splitbrain.harness.config.plan import Plan, StoreFit
from splitbrain.harness.config.spec import RunSpec
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.runner import run
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.progress import SilentProgress

ADAPTER = """
from splitbrain.systems import Role, System

class Store(System):
    roles = {"db": Role(port=7000, count=3, clients=True)}
    faults = "chaos"
    settings = {"sync": "yes"}
    varied = {"sync": ("yes", "no")}
    survives_power_cuts = property(lambda self: self.settings["sync"] == "yes")
    def command(self, node, nodes): return ["true"]
    def connect(self, node): pass
    def read(self, client, key): pass
    def write(self, client, key, value): pass
"""


def test_plan_stores_all_that_the_store_decides():
    types = {field.name: field.type for field in fields(Plan)}
    assert {field.name: field.type for field in fields(StoreFit)}.items() <= types.items()


def plan_runs(tmp_path, monkeypatch, spoiling, other, **options):
    """Yields the plans and commands of a search in which all earlier runs with the `spoiling` conditions failed."""
    history = SearchHistory()
    for number in range(12):
        conditions = spoiling if number % 3 else other
        sightings = (Sighting(Failure("lost-update", conditions), conditions),) if number % 3 else ()
        history.add_observations([Observation(str(number), conditions, sightings)])
    monkeypatch.setattr(run.history_file, "load_tried_fault_counts", lambda _: history)
    monkeypatch.setattr(run, "run_scenario", lambda scenario, _, __, command, *___, **____: (scenario.plan, command))
    (tmp_path / "store.py").write_text(ADAPTER)
    for seed in range(30):
        yield run.run_plan(RunSpec(system=str(tmp_path / "store.py"), seed=seed, **options), SilentProgress())


def test_chaos_that_the_adapter_has_chosen_is_steered_too(tmp_path, monkeypatch):
    runs = plan_runs(tmp_path, monkeypatch, ConditionSet(faults=("power",)), ConditionSet(faults=("pause",)))
    assert any(("faults", "power") in plan.avoided for plan, _ in runs)


@pytest.mark.parametrize("spoiling, steered", [("sync=no", "sync=yes"), ("sync=yes", "sync=no")])
def test_command_has_the_faults_that_the_steered_settings_allow(tmp_path, monkeypatch, spoiling, steered):
    runs = plan_runs(tmp_path, monkeypatch, ConditionSet((spoiling,)), ConditionSet((steered,)), faults=("chaos",))
    plan, command = next(each for each in runs if f"--set {steered}" in each[1])
    words = shlex.split(command)
    assert plan.varied_options == (steered,)
    assert ("-power" in plan.faults) == (steered == "sync=no")
    assert words[words.index("--faults") + 1] == ",".join(plan.faults)
