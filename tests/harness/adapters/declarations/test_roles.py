"""An adapter's roles become named nodes, and mistakes in them get clear errors."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.declarations.roles import RoleError
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter_and_call_prepare
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.node_counts import NodeCounts, parse_node_counts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.config.spec import record_settings_given_by_user
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from splitbrain.systems import Node, Nodes, Role
from tests.support.harness.plans import fit_plan_to_adapter
from tests.support.harness.topologies import SHOP, lay_out
from tests.support.source_tree import ROOT

TIERED = str(ROOT / "tests/support/harness/tiered_store/adapter.py")


@pytest.fixture(autouse=True)
def restore_import_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """The loader adds the adapter's folder to `sys.path`."""
    monkeypatch.setattr(sys, "path", [*sys.path])


def load(tmp_path, body):
    file = tmp_path / "store.py"
    header = "from splitbrain.systems import Role, System\nclass Store(System):\n"
    operations = "    def read(self, node, key): ...\n    def write(self, node, key, value): ...\n"
    file.write_text(header + operations + "".join(f"    {line}\n" for line in body.splitlines()))
    return load_adapter_and_call_prepare(AdapterChoice(str(file), settings={"cluster": "local"})).capabilities


@pytest.fixture(scope="module")
def tiered():
    return find_and_set_up_adapter(TIERED, "", {"cluster": "local"}, print, role_counts={"app": 3})


def test_nodes_are_named_after_their_roles():
    assert SHOP.node_ids == ("db", "cache", "app1", "app2")
    assert SHOP.client_nodes == ("app1", "app2")
    assert [role.starts_after for role in SHOP.roles] == [(), ("db",), ("db", "cache")]
    roles = {"shard1": Role(count=2), "etcd": Role(names=["a", "b"]), "app": Role(count=2)}
    assert lay_out(roles, {"app": 1}).node_ids == ("shard1-1", "shard1-2", "a", "b", "app")


def test_all_roles_with_a_port_serve_clients_unless_one_says_so():
    assert lay_out({"db": Role(), "worker": Role(port=0), "proxy": Role(port=80)}).client_nodes == ("db", "proxy")


@pytest.mark.parametrize(
    "roles, message",
    [
        ({"db": Role(count=0)}, r"roles\['db'\].count is 0"),
        ({"db": Role(port="5432")}, r"roles\['db'\].port is '5432'"),
        ({"db": Role(at_most_down=-1)}, "at_most_down is -1"),
        ({"db": Role(), "app": Role(starts_after="db")}, "a list of roles out of db, app"),
        ({"db": Role(), "app": Role(starts_after=["bd"])}, "a list of roles out of db, app"),
        ({"db": Role(starts_after=["app"]), "app": Role()}, "wait for each other"),
        ({"my/db": Role()}, "letters, digits"),
        ({"leader": Role()}, "a word with which faults select nodes"),
        ({"app": Role(count=2), "app1": Role()}, "'app1' twice"),
        ({"db": Role(names=["a", "a"])}, "'a' twice"),
        ({"db": Role(names=["a", "b"], count=3)}, "leave out `count`"),
        ({"worker": Role(port=0)}, "no role that serves clients"),
    ],
)
def test_mistakes_in_roles_are_named(roles, message):
    with pytest.raises(RoleError, match=message):
        lay_out(roles)


@pytest.mark.parametrize(
    "body, message",
    [
        ("roles = {'db': Role(), 'app': 2}", r"Store.roles\['app'\] is 2; it must be a Role"),
        ("roles = [Role(), Role()]", "it must be a dict"),
        ("roles = {'db': Role(leader=True)}", "needs a method is_leader"),
        ("roles = {'db': Role(), 'app': Role()}\ndef is_leader(self, node): ...", "add leader=True"),
        ("roles = {'db': Role()}\nfaults = ['kill']", "it must be text"),
        ("roles = {'db': Role()}\ndef ready(self): ...", r"ready\(self, node\)"),
    ],
)
def test_the_loader_reports_mistakes_around_roles(tmp_path, body, message):
    with pytest.raises(AdapterError, match=message):
        load(tmp_path, body)


def test_an_adapter_without_roles_has_default_faults_but_must_mark_its_readiness_check(tmp_path):
    capabilities = load(tmp_path, "faults = 'kill'\ndef ready(self, node): ...")
    assert (capabilities.roles, capabilities.default_faults, capabilities.has_readiness_check) == ((), "kill", False)


@pytest.mark.parametrize("body", ["roles = {'n1': 'primary'}", "roles = 'db'", "def roles(self): ..."])
def test_roles_of_another_type_are_refused(tmp_path, body):
    with pytest.raises(AdapterError, match=r"Store\.roles"):
        load(tmp_path, body)


def test_an_adapter_without_roles_can_mark_its_readiness_check(tmp_path):
    body = "from splitbrain.systems import readiness_check\n@readiness_check\ndef ready(self, node): ..."
    assert load(tmp_path, body).has_readiness_check


def test_roles_may_be_a_property(tmp_path):
    assert load(tmp_path, "@property\ndef roles(self): return {'db': Role()}").roles[0].nodes == ("db",)


def test_nodes_can_be_looked_up_by_role():
    db, app = (Node(role, 1, "host", 1, Path(), role=role) for role in ("db", "app"))
    nodes = Nodes([db, app])
    assert (nodes["app"], nodes[0], nodes[1:], len(nodes)) == ([app], db, (app,), 2)
    with pytest.raises(KeyError, match="the roles are db, app"):
        nodes["cache"]


def test_the_plan_gets_the_nodes_and_default_faults_of_the_adapter(tiered):
    requested = Plan(system=TIERED, role_counts=("app=3",))
    plan = fit_plan_to_adapter(requested, tiered.capabilities)
    assert plan.node_ids == ("db", "worker", "app1", "app2", "app3")
    assert plan.faults == ("kill:db", "pause:app", "partition:app/db")
    assert tiered.choice.settings["node_count"] == 5
    assert "--nodes app=3 " in format_run_command(plan)
    assert plan.as_requested() == requested.as_requested()


def test_roles_get_a_lighter_load_unless_the_user_names_one(tiered):
    plan = Plan(system=TIERED, role_counts=("app=3",))
    assert fit_plan_to_adapter(plan, tiered.capabilities).rate < plan.rate
    fitted = fit_plan_to_adapter(record_settings_given_by_user(plan, {"rate"}), tiered.capabilities)
    assert (fitted.rate, fitted.concurrency) == (plan.rate, 12)


@pytest.mark.parametrize("faults", [("partition", "kill"), ("pause",)])
def test_a_bare_number_of_nodes_is_refused_for_roles(tmp_path, faults):
    capabilities = load(tmp_path, "roles = {'db': Role(), 'app': Role(count=2)}")
    for count in (4, Plan().nodes):
        plan = record_settings_given_by_user(Plan(system="store.py", nodes=count, faults=faults), {"nodes"})
        with pytest.raises(UsageError, match="as in db=1,app=2"):
            fit_plan_to_adapter(plan, capabilities)


def test_counts_of_roles_are_refused_without_such_roles(tmp_path):
    with pytest.raises(UsageError, match="has no roles"):
        fit_plan_to_adapter(Plan(system="store.py", role_counts=("app=3",)), load(tmp_path, "port = 1"))
    with pytest.raises(UsageError, match="unknown role 'ap'; did you mean app"):
        find_and_set_up_adapter(TIERED, "", {"cluster": "local"}, print, role_counts={"ap": 3})


def test_a_mistake_in_the_default_faults_names_the_attribute(tmp_path):
    capabilities = load(tmp_path, "roles = {'db': Role()}\nfaults = 'kill:bd'")
    with pytest.raises(UsageError, match=r"Store.faults is 'kill:bd'"):
        fit_plan_to_adapter(Plan(system=str(tmp_path / "store.py")), capabilities)


def test_node_counts_are_parsed():
    assert parse_node_counts("3") == parse_node_counts(3) == NodeCounts(3)
    assert parse_node_counts("app=3, db=1") == NodeCounts(None, ("app=3", "db=1"))
    for text in ("", "three", "app=", "app=0", "app=1,app=2", "3,app=2"):
        with pytest.raises(UsageError, match="--nodes"):
            parse_node_counts(text)


def test_a_power_cut_that_is_aimed_at_one_role_does_not_let_chaos_cut_the_others(tmp_path):
    capabilities = load(tmp_path, 'roles = {"db": Role(port=1), "app": Role(port=2)}')
    capabilities = msgspec.structs.replace(capabilities, survives_power_cuts=False)
    plan = fit_plan_to_adapter(Plan(system="store.py", faults=("chaos", "power:app")), capabilities)
    kinds_by_type = allowed_variants_by_fault_type(plan)
    assert {kind.split(":")[1] for kind in kinds_by_type["power"]} == {"app"}
    assert not any(kind.endswith(":power") for kind in kinds_by_type["crash"])


def write_schedule(tmp_path, **parameters):
    fault = Fault("kill-1", "kill", "kill", ("one",), parameters, 3 * SECOND, 4 * SECOND)
    file = tmp_path / "schedule.json"
    file.write_bytes(msgspec.json.encode([fault]))
    return str(file)


def test_a_schedule_for_other_nodes_is_refused(tmp_path, tiered):
    plan = load_fault_schedule_into_plan(Plan(system=TIERED), write_schedule(tmp_path, order=["n2", "n1"]))
    with pytest.raises(UsageError, match="is for the nodes n1 and n2, but this store has db, worker, app1"):
        fit_plan_to_adapter(plan, tiered.capabilities)


def test_a_schedule_works_for_a_role_whose_nodes_have_the_usual_names(tmp_path):
    load(tmp_path, 'roles = {"etcd": Role(port=1, names=["n1", "n2"])}')
    schedule = write_schedule(tmp_path, order=["n2", "n1"], role="etcd")
    assert load_fault_schedule_into_plan(Plan(system=str(tmp_path / "store.py")), schedule).node_ids == ("n1", "n2")


@pytest.mark.parametrize("parameters", [{"order": 5}, {"order": 5, "role": "db"}])
def test_an_order_that_is_not_a_list_is_refused(tmp_path, parameters):
    with pytest.raises(UsageError, match=r"faults\[0\].parameters.order"):
        load_fault_schedule_into_plan(Plan(system=TIERED), write_schedule(tmp_path, **parameters))
