"""The earlier names of the adapter API keep working, in adapters that define them and in code that uses them."""

from __future__ import annotations

from abc import ABC
from functools import cached_property
from pathlib import Path

import pytest

from splitbrain import systems
from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.declarations.aliases import (
    ATTRIBUTE_ALIASES,
    METHOD_ALIASES,
    get_member_by_any_alias,
)
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter, read_capabilities
from splitbrain.harness.adapters.stores.etcd import Etcd

NODE = Node("n1", 1, "127.0.0.1", 2379, Path())


class FakeEtcd(Etcd):
    """Reports that its node is the leader in term 7, without sending a request."""

    def call(self, node, path, body):
        return {"raftTerm": "7", "leader": "a", "header": {"member_id": "a"}}


@pytest.mark.parametrize(
    "current, earlier",
    [("HttpResponse", "Answer"), ("CasMismatch", "Differs"), ("OutcomeUnknown", "Doubt"), ("http_request", "ask")],
)
def test_both_names_of_a_class_or_function_can_be_imported(current, earlier):
    assert getattr(systems, earlier) is getattr(systems, current)
    assert {current, earlier} <= set(systems.__all__)


@pytest.mark.parametrize("names", list(METHOD_ALIASES.items()), ids=list(METHOD_ALIASES))
@pytest.mark.parametrize("defined", [0, 1], ids=["current", "earlier"])
def test_a_method_can_be_called_by_both_names(names, defined):
    adapter = type("Store", (System,), {names[defined]: lambda _self, node: f"called for {node}"})()
    assert [getattr(adapter, name)("n1") for name in names] == ["called for n1"] * 2
    assert get_member_by_any_alias(adapter, names[0])("n1") == "called for n1"


@pytest.mark.parametrize("names", list(ATTRIBUTE_ALIASES.items()), ids=list(ATTRIBUTE_ALIASES))
@pytest.mark.parametrize("defined", [0, 1], ids=["current", "earlier"])
def test_an_attribute_can_be_read_and_assigned_by_both_names(names, defined):
    assert getattr(System, names[0]) == getattr(System, names[1])
    adapter_class = type("Store", (System,), {names[defined]: "declared"})
    adapter = adapter_class()
    assert [getattr(adapter, name) for name in names] == ["declared"] * 2
    for assigned in names:
        setattr(adapter, assigned, f"set as {assigned}")
        assert [getattr(adapter, name) for name in names] == [f"set as {assigned}"] * 2
    assert [getattr(adapter_class, name) for name in names] == ["declared"] * 2


def test_the_capabilities_of_an_old_adapter_use_the_current_names():
    class Old(System):
        promises = "sequential"
        tempo = 3
        patience = 2

        def leads(self, node): ...
        def hand_over(self, node, heir): ...

    capabilities = read_capabilities(Old())
    assert capabilities.consistency_model == "sequential"
    assert (capabilities.time_scale, capabilities.client_timeout_seconds) == (3, 2)
    assert capabilities.has_leader
    assert capabilities.methods == ("is_leader", "transfer_leadership")
    assert capabilities.method_locations["is_leader"] == f"test_aliases.py:{Old.leads.__code__.co_firstlineno}"


def test_old_and_new_subclasses_of_a_shipped_adapter_can_alternate_and_call_super():
    class Old(FakeEtcd):
        def leads(self, node):
            return super().leads(node) + 10

    class New(Old):
        def is_leader(self, node):
            return super().is_leader(node) + 100

    class Mixed(New):
        def leads(self, node):
            return super().is_leader(node) + 1000

    for adapter_class, term in [(FakeEtcd, 7), (Old, 17), (New, 117), (Mixed, 1117)]:
        adapter = adapter_class()
        assert adapter.leads(NODE) == adapter.is_leader(NODE) == adapter_class.leads(adapter, NODE) == term


def test_the_earlier_name_of_a_method_accepts_its_earlier_keyword():
    class New(System):
        def transfer_leadership(self, node, transferee):
            return transferee

    assert New().hand_over(NODE, heir="n2") == New().hand_over(NODE, "n2") == "n2"
    assert New().transfer_leadership(NODE, transferee="n2") == "n2"


def test_a_mixin_that_is_not_an_adapter_can_override_by_the_earlier_name():
    class Mixin(ABC):  # noqa: B024 - Its metaclass must not conflict with that of System.
        tempo = 5

        def leads(self, node):
            return super().leads(node) + 1

    class Combined(Mixin, FakeEtcd):
        pass

    assert (Combined().is_leader(NODE), Combined.time_scale) == (8, 5)
    assert not hasattr(Mixin, "is_leader")


def test_a_property_can_be_read_by_both_names():
    class Computed(System):
        _scale = 2

        @cached_property
        def promises(self):
            return "sessions"

        @property
        def time_scale(self):
            return self._scale

        @time_scale.setter
        def time_scale(self, value):
            self._scale = value

    adapter = Computed()
    assert (adapter.consistency_model, adapter.tempo) == ("sessions", 2)
    adapter.time_scale = 3
    assert adapter.tempo == 3
    adapter._scale = 4
    assert adapter.tempo == 4


def test_a_subclass_can_remove_the_leader_method_by_either_name():
    for name in ("leads", "is_leader"):
        assert not read_capabilities(type("Leaderless", (Etcd,), {"__module__": __name__, name: None})()).has_leader


class HelperInSameClass(System):
    def leads(self, node):
        return 7 if self.is_leader("leader") else 0

    def is_leader(self, role):
        return role == "leader"


class HelperInBase(System):
    def is_leader(self, role):
        return role == "leader"


class CallsHelperOfBase(HelperInBase):
    def leads(self, node):
        return 7 if self.is_leader("leader") else 0


class HelperCallsLeads(FakeEtcd):
    def is_leader(self, node):
        return bool(self.leads(node))


class StateOnInstance(System):
    def __init__(self):
        self.is_leader = False

    def leads(self, node):
        return 7


@pytest.mark.parametrize("adapter_class", [HelperInSameClass, CallsHelperOfBase, HelperCallsLeads, StateOnInstance])
def test_the_harness_calls_the_earlier_name_if_an_old_adapter_uses_the_current_one_for_itself(adapter_class):
    assert get_member_by_any_alias(adapter_class(), "is_leader")(NODE) == 7
    assert read_capabilities(adapter_class()).has_leader


def test_an_old_adapters_own_attributes_are_not_taken_for_the_api():
    class Old(System):
        is_leader = False
        tempo = 2
        time_scale = 1000

    adapter = Old()
    adapter.time_scale = 2000
    capabilities = read_capabilities(adapter)
    assert (capabilities.has_leader, capabilities.time_scale) == (False, 2)


def test_a_method_that_is_added_after_the_class_definition_is_found(tmp_path):
    file = tmp_path / "store.py"
    file.write_text("from splitbrain.systems import System\nclass Store(System): ...\nStore.is_leader = lambda *_: 1\n")
    assert read_capabilities(load_adapter(AdapterChoice(str(file)))).has_leader


@pytest.mark.parametrize("name", ["tempo", "time_scale"])
def test_an_error_message_uses_the_name_that_the_adapter_has(name):
    with pytest.raises(AdapterError, match=f"Store.{name} is 0;"):
        read_capabilities(type("Store", (System,), {name: 0})())
