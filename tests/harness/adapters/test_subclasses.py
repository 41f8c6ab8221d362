"""Users' subclasses of shipped adapters keep working when those gain features."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.stores.etcd import Etcd, EtcdExtended
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.plans import fit_plan_to_adapter


def test_a_subclass_that_writes_elsewhere_does_not_inherit_delete():
    class Prefixed(Etcd):
        def write(self, node, key, value):
            super().write(node, f"app/{key}", value)

    class Complete(Prefixed):
        def delete(self, node, key):
            super().delete(node, f"app/{key}")

    class Slower(Etcd):
        time_scale = 2

    assert [
        "delete" in read_capabilities(adapter_class()).methods for adapter_class in (Prefixed, Complete, Slower)
    ] == [
        False,
        True,
        True,
    ]


def test_requests_on_leased_keys_are_off_where_they_would_accuse_a_subclass():
    class Prefixed(EtcdExtended):
        def lease_put(self, node, key, value, lease):
            super().lease_put(node, f"app/{key}", value, lease)

    class FencedReads(EtcdExtended):
        def lease_get(self, node, key):
            self.write(node, "fence", "1")
            return super().lease_get(node, key)

    class NoListings(EtcdExtended):
        ordered_scan = None

    class StaleListings(EtcdExtended):
        scans_are_fresh = False

    def list_disabled(adapter):
        plan = fit_plan_to_adapter(Plan(system="etcd", workloads=("lease",)), read_capabilities(adapter))
        return plan.disabled_requests.keys() & plan.list_request_kinds()

    assert not list_disabled(EtcdExtended())
    assert list_disabled(Prefixed()) == list_disabled(FencedReads()) == {"write:if-absent", "read:exists", "scan:timed"}
    assert list_disabled(StaleListings()) == list_disabled(NoListings()) == {"scan:timed"}


def test_settings_are_not_varied_if_a_subclass_keeps_them_from_etcd():
    class Debugging(Etcd):
        def environment(self, node):
            return {"NAME": node.name}

    class Slower(Etcd):
        time_scale = 2

    assert not read_capabilities(Debugging()).varied
    assert read_capabilities(Slower()).varied


def test_a_subclass_of_etcd_gets_new_operations_only_if_it_opts_in(monkeypatch):
    class Released(Etcd):
        def command(self, node, nodes):
            return [*super().command(node, nodes), "--snapshot-count", 20]

        def read(self, node, key):
            return super().read(node, key.lower())

    class OptedIn(Released, EtcdExtended):
        pass

    released, opted_in = (
        fit_plan_to_adapter(Plan(system="mine.py", faults=("chaos",)), read_capabilities(adapter))
        for adapter in (Released(), OptedIn())
    )
    exclusions = {"-members", "-replace", "-transfer"}
    assert released.workloads == ("register", "append", "kv")
    assert exclusions.issubset(released.faults)
    assert opted_in.workloads == released.workloads
    ordered = Plan(system="mine.py", workloads=("ordered",))
    assert fit_plan_to_adapter(ordered, read_capabilities(OptedIn())).workloads == ("ordered",)
    with pytest.raises(UsageError, match="needs methods"):
        fit_plan_to_adapter(ordered, read_capabilities(Released()))
    assert exclusions.isdisjoint(opted_in.faults)

    assert Released.connect is System.connect  # Its methods still get a `Node`.
    node = Node("n1", 1, "127.0.0.1", 2379, Path())
    monkeypatch.setattr(Etcd, "call", call := Mock(return_value={"kvs": [{"value": "WyIxIl0="}]}))
    assert Released().elements(node, "A") == ["1"]
    call.assert_called_once_with(node, "kv/range", {"key": "YQ==", "serializable": False})
