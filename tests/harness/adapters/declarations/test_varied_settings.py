"""Chaos chooses the values of varied settings by the seed, and a plan is fitted to what else an adapter declares."""

from collections import Counter

import msgspec
import pytest

from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.adapters.declarations.varied_settings import choose_random_setting_values
from splitbrain.harness.adapters.loader import AdapterChoice, load_adapter_and_call_prepare
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.rerun_command import format_non_default_settings_as_suffix, format_run_command
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.plans import fit_plan_to_adapter

ADAPTER = """
from splitbrain.systems import System

class Plain(System):
    def read(self, node, key): ...
    def write(self, node, key, value): ...

class Deleting(Plain):
    def delete(self, node, key): ...

class Sequential(Deleting):
    consistency_model = "sequential"

class Varied(Plain):
    settings = {"count": 1000, "sync": True}
    varied = {"count": (1, 2, 3), "sync": (False,)}
    maintenance = ["compact"]

    def prepare(self):
        return {"prepared_for": self.settings["count"]}

    def compact(self, node): ...

class OlderSubclass(Varied):
    settings = {"count": 5}
"""
CHAOS = Plan(system="store.py", faults=("chaos",), nodes=3)


@pytest.fixture
def load(tmp_path):
    file = tmp_path / "store.py"
    file.write_text(ADAPTER)
    return lambda name, **choice: load_adapter_and_call_prepare(
        AdapterChoice(str(file), name, settings={"seed": 1}, **choice)
    )


def test_consecutive_seeds_cover_all_values_evenly_and_in_all_combinations():
    varied = {"a": (1, 2, 3), "b": ("x", "y", "z")}
    choices = [choose_random_setting_values(varied, seed) for seed in range(1, 61)]
    for start in range(0, 60, 3):
        assert set(Counter(option for choice in choices[start : start + 3] for option in choice).values()) == {1}
    assert len(set(choices)) == 9


def test_the_adapter_is_prepared_with_the_chosen_values(load):
    loaded = load("Varied", varied_options=None)
    count = loaded.settings["count"]
    assert count in {1, 2, 3}
    assert (loaded.settings["prepared_for"], loaded.settings["sync"]) == (count, False)
    assert loaded.capabilities.varied_options == (f"count={count}", "sync=false")


def test_set_pins_a_value(load):
    loaded = load("Varied", varied_options=None, options=("count=7",))
    assert (loaded.settings["count"], loaded.capabilities.varied_options) == (7, ("sync=false",))


def test_stored_values_replace_the_choice(load):
    assert load("Varied", varied_options=("count=9",)).settings["count"] == 9
    assert load("Varied").settings["count"] == 1000


def test_a_subclass_with_its_own_settings_varies_only_those(load):
    assert list(load("OlderSubclass").capabilities.varied) == ["count"]


def test_chosen_values_are_stored_but_do_not_change_what_is_tested(load):
    plan = fit_plan_to_adapter(CHAOS, load("Varied", varied_options=("count=2",)).capabilities)
    unvaried = msgspec.structs.replace(plan, varied_options=())
    assert plan.varied_options == ("count=2",)
    for describe in (
        Plan.as_requested,
        format_non_default_settings_as_suffix,
        format_run_command,
        lambda plan: plan.target_name,
    ):
        assert describe(plan) == describe(unvaried)
    assert "--set count=2" in format_run_command(msgspec.structs.replace(plan, faults=("kill",)))


def test_maintenance_needs_declared_actions(load):
    assert "maintenance" in allowed_variants_by_fault_type(fit_plan_to_adapter(CHAOS, load("Varied").capabilities))
    assert "maintenance" not in allowed_variants_by_fault_type(fit_plan_to_adapter(CHAOS, load("Plain").capabilities))
    with pytest.raises(UsageError, match="declares no `maintenance` actions"):
        fit_plan_to_adapter(Plan(system="store.py", faults=("maintenance",)), load("Plain").capabilities)


@pytest.mark.parametrize(
    "name, workloads",
    [("Plain", ("read-write",)), ("Deleting", ("read-write", "strings")), ("Sequential", ("read-write",))],
)
def test_default_workloads_delete_keys_where_that_can_be_checked(load, name, workloads):
    assert fit_plan_to_adapter(CHAOS, load(name).capabilities).workloads == workloads


@pytest.mark.parametrize("fault, nodes", [("rot", 2), ("partition", 2), ("delay", 1), ("kill:followers", 1)])
def test_a_fault_that_needs_more_nodes_is_refused_and_left_out_of_chaos(fault, nodes):
    with pytest.raises(UsageError, match=f"{fault} faults need at least {nodes + 1} nodes"):
        validate_plan(Plan(faults=(fault,), nodes=nodes))
    validate_plan(Plan(faults=(fault,), nodes=nodes + 1))
    kinds = allowed_variants_by_fault_type(Plan(faults=("chaos",), nodes=nodes))
    assert fault not in {*kinds, *kinds["kill"]}


def test_every_fault_on_a_single_node_targets_that_node():
    plan = validate_plan(Plan(faults=("kill", "power", "pause", "disk", "stall", "restart", "maintenance"), nodes=1))
    for fault_type in plan.faults:
        faults = generate_schedule(1, (fault_type,), plan.topology, plan.baseline_ns, plan.faults_end_ns)
        assert {resolve_targets(fault, "n1", plan.node_ids) for fault in faults} == {("n1",)}


def test_a_shipped_adapter_starts_the_program_that_set_names(tmp_path, monkeypatch):
    (tmp_path / "etcd").touch(mode=0o755)
    monkeypatch.chdir(tmp_path)

    def load_etcd(program):
        choice = msgspec.structs.replace(
            find_adapter("etcd"), settings={"cluster": "local"}, options=(f"program={program}",)
        )
        return load_adapter_and_call_prepare(choice)

    assert load_etcd("./etcd").version_command == [str(tmp_path / "etcd"), "--version"]
    with pytest.raises(UsageError, match="there is no executable file at"):
        load_etcd("./missing")
