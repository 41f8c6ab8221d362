"""Tests that a run stops waiting for a node that cannot start, but not for one that may yet come up."""

import math

import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response

ADAPTER = """
from splitbrain.systems import System
class Store(System):
    recovery_timeout_seconds = 20
    read = write = cas = append = elements = lambda *_: None
"""


def make_cluster(message, *, is_needed=False, until_seconds=math.inf, loses_data=False):
    """Returns a cluster whose n2 fails to start once a second, from 3 s on."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns, cluster.node_exit_interval_ns = 3 * SECOND, SECOND
    cluster.exit_fields = {"starts_again": True, "crashed": False, "at_start": True, "last_lines": message.split("\n")}

    def respond(request, state):
        if cluster.now() >= until_seconds * SECOND:
            cluster.node_exit_at_ns = None
        elif cluster.now() >= 3 * SECOND and (is_needed or request.preferred_node == "n2"):
            return OperationAttempt("n2", error="refused", definite=True)
        return correct_response(request, {} if loses_data and request.preferred_node else state)

    cluster.respond = respond
    return cluster


@pytest.fixture
def run_with_known_exit(monkeypatch, plan):
    def run(cluster, seconds=12.0):
        monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
        own_plan = replace(plan, seconds=seconds, rate=20.0)
        return run_plan(own_plan, SilentProgress(), report=False, expected=["exit/bad checksum"])

    return run


@pytest.mark.thorough
@pytest.mark.parametrize("is_needed, earliest, latest", [(False, 30, 31), (True, 8, 15)])
def test_run_goes_on_only_while_the_other_nodes_serve(run_with_known_exit, is_needed, earliest, latest):
    cluster = make_cluster("bad checksum", is_needed=is_needed)
    result = run_with_known_exit(cluster, seconds=30.0)
    (violation,) = (finding for finding in result.findings if finding.is_violation)
    assert (violation.part, violation.lines[0]) == ("bad checksum", "n2 could not start again")
    assert earliest <= cluster.now() / SECOND <= latest
    assert cluster.node_exit_at_ns is None
    assert any(caveat.startswith("not checked: liveness") for caveat in result.caveats)
    assert "liveness was not checked" in violation.evidence


@pytest.mark.thorough
def test_unknown_reason_gets_only_a_declared_timeout(make_run, tmp_path):
    (tmp_path / "store.py").write_text(ADAPTER)
    cluster = make_cluster("out of paper", is_needed=True)
    options = {"system": str(tmp_path / "store.py"), "skip_adapter_check": True}
    assert make_run(cluster, faults=(), seconds=30.0, rate=20.0, **options).outcome == "violation"
    assert 23 <= cluster.now() / SECOND <= 30


@pytest.mark.thorough
def test_long_run_ends_after_the_whole_wait(make_run):
    cluster = make_cluster("out of paper", is_needed=True)
    assert make_run(cluster, faults=(), seconds=300.0, rate=2.0).outcome == "violation"
    assert 143 <= cluster.now() / SECOND <= 155


@pytest.mark.thorough
def test_surviving_nodes_are_still_read(run_with_known_exit):
    result = run_with_known_exit(make_cluster("bad checksum", loses_data=True))
    assert {finding.check for finding in result.findings if finding.is_violation} == {"exit", "history"}


@pytest.mark.parametrize("message", ["", "out of paper", "panic: no quorum", "cannot load the snapshot"])
def test_node_that_waits_by_exiting_is_not_accused(make_run, message):
    result = make_run(make_cluster(message, until_seconds=50), faults=(), rate=20.0)
    assert result.outcome != "violation"


def test_panic_at_a_start_without_any_fault_is_no_waiting(make_run):
    result = make_run(make_cluster("panic: out of paper", until_seconds=50), faults=(), rate=20.0)
    assert result.outcome == "violation"


def test_node_is_not_abandoned_while_a_peer_is_starting(run_with_known_exit):
    cluster = make_cluster("bad checksum", until_seconds=11)
    cluster.list_down_nodes = lambda _responders: ["n1", "n2"] if cluster.now() < 11 * SECOND else []
    assert run_with_known_exit(cluster).outcome != "violation"


@pytest.fixture
def plan(tmp_path):
    return Plan(faults=(), seconds=12.0, rate=10.0, out=str(tmp_path))


@pytest.fixture
def is_abandoned(monkeypatch):
    def run_with(message, run, subject, **options):
        cluster = make_cluster(message, until_seconds=10)
        cluster.exit_fields["code"] = 1
        monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
        return run(subject, SilentProgress(), report=False, **options).outcome == "violation"

    return run_with


@pytest.mark.parametrize(
    "message, mark, expected",
    [
        ("out of paper", "exit/out of paper", True),
        ("", "exit/status 1", True),
        ("out of paper", "exit", False),
        ("out of paper", "exit/out of ink", False),
        ("no peers", "exit/no peers", False),
    ],
)
def test_known_failed_start_is_abandoned(is_abandoned, plan, message, mark, expected):
    assert is_abandoned(message, run_plan, plan, known=[Failure(mark)]) == expected


@pytest.mark.thorough
def test_failed_start_gets_the_whole_wait_only_once(is_abandoned, make_run, plan):
    first = make_run(make_cluster("out of paper"), faults=(), rate=10.0)
    assert is_abandoned("out of paper", run_plan, plan, earlier_results=[first])
    scenario = generate_scenario(plan)
    assert is_abandoned("out of paper", run_scenario, replace(scenario, signature="exit/out of paper"))
    history = SearchHistory(observations=[Observation("a", ConditionSet(), (Sighting(Failure("exit/out of paper")),))])
    assert is_abandoned("out of paper", run_scenario, scenario, search_history=history)
