"""Tests how request faults are aimed, planned and reported, and what they find."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.custom_fault_names import validate_custom_fault_names
from splitbrain.harness.config.hidden_retries import describe_risk_of_hidden_retries, may_hide_retries
from splitbrain.harness.config.named_faults import build_fault_from_name
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import can_fault_types_overlap, describe_fault, expand_short_fault_name
from splitbrain.harness.faults.network.request import KINDS
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.systems import Role
from tests.support.harness.recorded_faults import make_fault, make_run
from tests.support.harness.topologies import SHOP, lay_out, make_plan_with_roles
from tests.support.sampling import tiered_params

RETRYING_STORE = Path(__file__).parents[3] / "support/harness/retrying_store/adapter.py"


def test_two_sides_are_senders_and_receivers():
    fault = build_fault_from_name("request:app/db:late", SHOP, 1, 0, 1)
    assert describe_fault(fault) == "request:late from app1, app2 to db"


@pytest.mark.parametrize(
    "name, message",
    [
        ("request:worker", "receives no requests"),
        ("request:app/worker", "receives no requests"),
        ("request:app/app", "both sides"),
        ("request:worker/app:one", "unknown kind of request fault"),
    ],
)
def test_impossible_aim_is_rejected(name, message):
    with pytest.raises(UsageError, match=message):
        build_fault_from_name(name, lay_out({"worker": Role(port=0), "app": Role(clients=True)}), 1, 0, 1)


def test_custom_fault_may_have_the_name_of_a_kind():
    validate_custom_fault_names("store.py", ["disconnect"], ["disconnect"])
    assert expand_short_fault_name("disconnect") == "disconnect"


def test_administrative_calls_never_meet_a_request_fault():
    names = "kill", "members", "point", "reshard", "crash", "partition"
    assert [name for name in names if can_fault_types_overlap(name, "request")] == ["kill", "partition"]
    assert can_fault_types_overlap("members", "reshard")


def test_chaos_tries_every_kind_in_a_small_share_of_its_time():
    faults = plan_chaos_schedule(Plan(nodes=3, faults=("chaos",), seconds=900, seed=1), SearchHistory())
    request_faults = [fault for fault in faults if fault.family == "request"]
    assert {fault.kind for fault in request_faults} == set(KINDS)
    assert len(request_faults) < 0.15 * len(faults)


def test_retries_may_be_hidden_unless_something_rules_them_out():
    plan, adapter = Plan(system="store.py", nodes=1), SimpleNamespace(protocol=None, client_is_tested=False)
    assert may_hide_retries(plan, plan.workloads, adapter)
    assert may_hide_retries(replace(plan, nodes=3, skip_adapter_check=True), plan.workloads, adapter)
    assert not may_hide_retries(replace(plan, nodes=3), plan.workloads, adapter)
    assert not may_hide_retries(replace(plan, system="etcd"), plan.workloads, adapter)
    assert not may_hide_retries(plan, plan.workloads, SimpleNamespace(protocol=None, client_is_tested=True))


@pytest.mark.parametrize(
    "named, aims, warning",
    [((), {"db", "cache"}, "chaos spares"), (("request:app",), {"db", "cache", "app"}, "can be accused")],
)
def test_chaos_spares_clients_that_may_retry_unless_they_are_named(named, aims, warning):
    plan = make_plan_with_roles(SHOP, faults=("chaos", *named), may_hide_retries=True)
    assert {kind.split(":")[1] for kind in allowed_variants_by_fault_type(plan)["request"]} == aims
    assert warning in describe_risk_of_hidden_retries(plan)


def test_step_names_senders_and_receivers():
    records = (FaultPhase.INSTALLED, 1, {}), (FaultPhase.HEALED, 2, {})
    fault = make_fault("request", {"nodes": ["n2"], "senders": ["n1"]}, *records, kind="lost-response")
    (step,) = list_fault_steps(make_run(fault))
    assert step.text == "some responses to requests from n1 to n2 were lost"


@pytest.mark.parametrize("kind", tiered_params(KINDS, gate=["lost-response", "late"]))
def test_simulated_fault_takes_effect_and_the_correct_store_passes(kind, tmp_path):
    plan = Plan(cluster="sim", nodes=3, faults=(f"request:{kind}",), seconds=10, rate=60, seed=1, out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS, result.reasons


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "mode, kind, outcome", [("careless", ":lost-response", Outcome.VIOLATION), ("careful", "", Outcome.PASS)]
)
def test_retry_that_conflicts_with_itself_is_found(mode, kind, outcome, tmp_path):
    faults = (f"request:gateway/objects{kind}",)
    plan = Plan(system=str(RETRYING_STORE), options=(f"mode={mode}",), faults=faults, seconds=20, out=str(tmp_path))
    result = run_plan(plan, SilentProgress())
    assert result.outcome == outcome, result.reasons
