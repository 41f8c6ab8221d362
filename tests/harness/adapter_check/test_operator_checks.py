"""`try` calls an adapter's methods for an operator's requests, and lists the methods that it could not call."""

import pytest

from splitbrain.harness.adapter_check import operator_checks
from splitbrain.harness.adapter_check.conformance import run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import list_steps, list_steps_before_run
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from tests.support.source_tree import ROOT

OPERATOR_METHODS = {"take_snapshot", "position", "transfer_leadership", "cluster_members", "change_members", "join"}
ADAPTER = f"""
import sys
from splitbrain.systems import Members, Position, System

class Store(System):
    def command(self, node, nodes):
        return [sys.executable, {str(ROOT / "tests/harness/adapters/small_store.py")!r},
                node.name, node.host, node.port, node.data]

    def generate(self, node, key):
        return 1

    def is_leader(self, node):
        return node.name == "n1"

    def take_snapshot(self, node):
        return True

    def position(self, node):
        return Position(1, 1, 1)

    def cluster_members(self, node):
        return Members(1, True, ["n1"])

    def change_members(self, node, voters, learners):
        raise KeyError("change_members")

    def transfer_leadership(self, node, transferee):
        return "n1"

    def start(self, helper):
        pass


class Broken(Store):
    def position(self, node):
        return 7

    def take_snapshot(self, node):
        raise KeyError("take_snapshot")

    def cluster_members(self, node):
        raise KeyError("cluster_members")

    def transfer_leadership(self, node, transferee):
        raise KeyError("transfer_leadership")


class Refusing(Store):
    def take_snapshot(self, node):
        raise OSError("busy")


class Idle(Store):
    def position(self, node):
        return Position(applied=int(node.name == "n1"), snapshot=0, first=1)
"""


def set_up(system):
    return find_and_set_up_adapter(system, "", {"cluster": "local", "seed": 1}, print)


def check_requests(system, nodes):
    steps = [step for step in list_steps() if step.check in vars(operator_checks).values()]
    return run_adapter_check(set_up(system), open_local_cluster, print, steps, nodes)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "store.py").write_text(ADAPTER)
    return tmp_path / "store.py"


@pytest.mark.slow
def test_a_correct_adapter_passes_and_all_its_requests_are_sent():
    result = check_requests("splitbrain", 3)
    assert (result.findings, result.warnings) == ([], [])
    assert OPERATOR_METHODS.isdisjoint(result.uncalled_methods)
    assert "arm_failpoint" in result.uncalled_methods


@pytest.mark.slow
def test_methods_that_were_not_called_are_listed_but_helpers_are_not(file):
    result = check_requests(f"{file}:Store", 1)
    assert result.has_passed
    assert result.uncalled_methods == ["change_members", "generate"]


@pytest.mark.slow
def test_each_broken_method_is_named(file):
    result = check_requests(f"{file}:Broken", 1)
    assert {finding.method for finding in result.findings} == OPERATOR_METHODS - {"change_members", "join"}


@pytest.mark.slow
def test_a_refusal_may_be_the_fault_of_the_store(file, monkeypatch):
    monkeypatch.setattr(operator_checks, "OPERATOR_TIMEOUT_SECONDS", 1.0)
    result = check_requests(f"{file}:Refusing", 1)
    assert not result.findings
    assert "take_snapshot" in {warning.method for warning in result.warnings}


@pytest.mark.slow
def test_a_node_that_has_applied_nothing_does_not_show_that_snapshots_work(file, monkeypatch):
    monkeypatch.setattr(operator_checks, "OPERATOR_TIMEOUT_SECONDS", 1.0)
    assert "take_snapshot" in {warning.method for warning in check_requests(f"{file}:Idle", 2).warnings}


def test_the_check_before_a_run_sends_no_requests(file):
    steps = list_steps_before_run(set_up(f"{file}:Store").capabilities)
    assert steps
    assert not any(step.check in vars(operator_checks).values() for step in steps)
