"""The adapter check and the fault type `maintenance` call the actions that an adapter declares."""

import json
from pathlib import Path

import pytest

from splitbrain.harness.adapter_check.conformance import run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import list_steps
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.util.progress import SilentProgress

STORE = Path(__file__).parents[1] / "adapters" / "small_store.py"
ADAPTER = f"""
import json, sys
from splitbrain.systems import NotDone, System, http_request

class Store(System):
    settings = {{"threshold": 1000}}
    varied = {{"threshold": (1, 2, 3)}}
    maintenance = ["compact"]

    def command(self, node, nodes):
        (node.data.parent / "threshold").write_text(str(self.settings["threshold"]))
        return [sys.executable, {str(STORE)!r}, node.name, node.host, node.port, node.data]

    def call(self, node, action, key, **body):
        response = http_request(node, "POST", f"/{{action}}/{{key}}", body)
        if response.status == 421:
            raise NotDone("not the primary")
        return response.json.get("value")

    def read(self, node, key):
        return self.call(node, "get", key)

    def write(self, node, key, value):
        self.call(node, "put", key, value=value)

    def compact(self, node):
        with (node.data.parent / "compactions").open("a") as file:
            file.write("x")

    def local_state(self, node):
        return dict(map(json.loads, (node.data / "log").read_text().splitlines()))


class Careless(Store):
    maintenance = ["compact", "misspelled", "refused", "declined", "destructive"]

    def misspelled(self, node):
        return node.adress

    def refused(self, node):
        raise OSError("permission denied")

    def declined(self, node):
        return False

    def destructive(self, node):
        for key in Store.local_state(self, node):
            self.write(node, key, "0")

    def local_state(self, node):
        return {{"role": "primary"}}
"""


@pytest.fixture
def adapter_file(tmp_path):
    file = tmp_path / "store.py"
    file.write_text(ADAPTER)
    return file


def run_maintenance_checks(system):
    steps = [step for step in list_steps() if "maintenance" in step.description or "local state" in step.description]
    return run_adapter_check(
        find_and_set_up_adapter(system, "", {"cluster": "local", "seed": 1}, print), open_local_cluster, print, steps, 1
    )


@pytest.mark.slow
def test_correct_actions_pass_the_adapter_check(adapter_file):
    result = run_maintenance_checks(f"{adapter_file}:Store")
    assert len(result.steps_run) == 2
    assert (result.findings, result.warnings) == ([], [])
    assert not [note for note in result.notes if "local_state" in note]


@pytest.mark.slow
@pytest.mark.thorough
def test_the_adapter_check_names_each_wrong_action(adapter_file):
    result = run_maintenance_checks(f"{adapter_file}:Careless")
    assert [finding.method for finding in result.findings] == ["misspelled"]
    warnings = {warning.method: warning.problem for warning in result.warnings}
    assert warnings.keys() == {"refused", "destructive"}
    assert "permission denied" in warnings["refused"]
    assert "changes the data" in warnings["destructive"]
    notes = "\n".join(result.notes)
    assert "declined() returns False on every node" in notes
    assert "local_state(n1) lacks the key" in notes


def make_short_plan(adapter_file, faults):
    system, out = f"{adapter_file}:Store", str(adapter_file.parent)
    return Plan(
        system=system, out=out, nodes=1, faults=faults, seconds=10, rate=100, concurrency=4, skip_adapter_check=True
    )


@pytest.mark.slow
@pytest.mark.thorough
def test_a_single_node_passes_under_maintenance_and_kills(adapter_file):
    result = run_plan(make_short_plan(adapter_file, ("maintenance", "kill")), SilentProgress(), report="unless-pass")
    assert result.outcome == Outcome.PASS, result.reasons
    steps = map(json.loads, Path(result.run, "faults.jsonl").read_text().splitlines())
    completed = [step["evidence"]["completed"] for step in steps if "completed" in step.get("evidence", {})]
    assert completed
    assert completed == [{"compact": ["n1"]}] * len(Path(result.run, "nodes/n1/compactions").read_text())
    assert Path(result.run, "nodes/n1/threshold").read_text() == "1000"  # Only chaos varies settings.


@pytest.mark.slow
@pytest.mark.thorough
def test_a_replay_repeats_the_settings_that_chaos_chose(adapter_file):
    result = run_plan(make_short_plan(adapter_file, ("chaos",)), SilentProgress(), report="unless-pass")
    threshold = Path(result.run, "nodes/n1/threshold").read_text()
    scenario = load_run_or_scenario_to_replay(adapter_file.parent, result.run).scenario
    assert scenario.plan.varied_options == (f"threshold={threshold}",)
    adapter_file.write_text(ADAPTER.replace("(1, 2, 3)", "(4, 5)"))
    replay = run_scenario(scenario, SilentProgress(), report=False)
    assert Path(replay.run, "nodes/n1/threshold").read_text() == threshold
