"""Users' faults and workloads keep working when built-in ones get the same names."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.declarations.custom_faults import CustomFaultDeclaration
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.stores.etcd import Etcd, EtcdExtended
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_resolution import resolve_plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.user_workloads import _source_files_by_workload
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.scenario_validation import validate_scenario
from splitbrain.harness.faults.catalog import FAULT_TYPES, expand_short_fault_name
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_MECHANISM
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.plans import fit_plan_to_adapter


class Store(System):
    read = write = cas = reserve = lambda *_: None


@pytest.fixture
def define_workload(monkeypatch):
    def define(name, **fields):
        monkeypatch.setitem(WORKLOADS, name, replace(WORKLOADS["register"], name=name, **fields))
        monkeypatch.setitem(_source_files_by_workload, name, "mine.py")

    return define


@pytest.mark.parametrize("name", ["request", "interrupted-join", "promotion"])
@pytest.mark.parametrize("faults", ["{}", "{}:n2", "{}:followers", "chaos"])
def test_custom_fault_keeps_its_name(name, faults, request):
    request.addfinalizer(lambda: resolve_plan(Plan()))
    capabilities = replace(read_capabilities(Store()), custom_faults={name: CustomFaultDeclaration(has_undo=False)})
    plan = Plan(system=__file__, faults=(expand_short_fault_name(faults.format(name)),), skip_adapter_check=True)
    scenario = generate_scenario(fit_plan_to_adapter(validate_plan(plan), capabilities))
    assert {fault.kind for fault in scenario.faults if fault.family == name} == {name}
    resolve_plan(Plan())
    assert FAULT_TYPES["request"].hits_requests
    validate_scenario(scenario, "a stored run")
    assert FAULT_TYPES[name].description == CUSTOM_FAULT_MECHANISM


@pytest.mark.parametrize("name", ["lease", "ordered"])
def test_workload_runs_only_if_it_is_named(name, define_workload):
    define_workload(name)
    assert fit_plan_to_adapter(Plan(system="store.py"), read_capabilities(Store())).workloads == ("register",)
    capabilities = replace(read_capabilities(EtcdExtended()), skip_requests={"put:if-absent": "unsupported"})
    assert fit_plan_to_adapter(Plan(system="etcd", workloads=(name,)), capabilities).workloads == (name,)


@pytest.mark.parametrize("method, is_spared", [("write", False), ("reserve", True)])
def test_chaos_spares_updates_that_the_adapter_check_cannot_try(method, is_spared, define_workload):
    define_workload("mine", adapter_methods={"write": method})
    plan = Plan(system="store.py", workloads=("mine",), faults=("chaos",), seconds=120.0)
    scenario = generate_scenario(fit_plan_to_adapter(plan, read_capabilities(Store())))
    assert all(fault.family != "request" for fault in scenario.faults) == is_spared


def test_extended_etcd_keeps_its_default_workloads():
    old, new = (fit_plan_to_adapter(Plan(system="etcd"), read_capabilities(cls())) for cls in (Etcd, EtcdExtended))
    assert old.workloads == new.workloads
