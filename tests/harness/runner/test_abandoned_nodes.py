"""Tests that a run stops waiting for a node that cannot start, but not for one that may yet come up."""

import math

import pytest

from splitbrain.harness.cluster import OperationAttempt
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
    cluster.exit_fields = {"starts_again": True, "crashed": False, "at_start": True, "last_lines": [message]}

    def respond(request, state):
        if cluster.now() >= until_seconds * SECOND:
            cluster.node_exit_at_ns = None
        elif cluster.now() >= 3 * SECOND and (is_needed or request.preferred_node == "n2"):
            return OperationAttempt("n2", error="refused", definite=True)
        return correct_response(request, {} if loses_data and request.preferred_node else state)

    cluster.respond = respond
    return cluster


@pytest.mark.parametrize(
    "message, is_needed, earliest, latest",
    [("bad checksum", False, 30, 31), ("bad checksum", True, 8, 15), ("cannot load the snapshot", True, 8, 15)],
)
def test_run_goes_on_only_while_the_other_nodes_serve(make_run, message, is_needed, earliest, latest):
    cluster = make_cluster(message, is_needed=is_needed)
    result = make_run(cluster, faults=(), seconds=30.0, rate=20.0)
    (violation,) = (finding for finding in result.findings if finding.is_violation)
    assert (violation.part, violation.lines[0]) == (message, "n2 could not start again")
    assert earliest <= cluster.now() / SECOND <= latest
    assert cluster.node_exit_at_ns is None


def test_unknown_reason_gets_only_a_declared_timeout(make_run, tmp_path):
    (tmp_path / "store.py").write_text(ADAPTER)
    cluster = make_cluster("out of paper", is_needed=True)
    options = {"system": str(tmp_path / "store.py"), "skip_adapter_check": True}
    assert make_run(cluster, faults=(), seconds=30.0, rate=20.0, **options).outcome == "violation"
    assert 23 <= cluster.now() / SECOND <= 30


def test_surviving_nodes_are_still_read(make_run):
    result = make_run(make_cluster("bad checksum", loses_data=True), faults=(), rate=20.0)
    assert {finding.check for finding in result.findings if finding.is_violation} == {"exit", "history"}


@pytest.mark.parametrize(
    "message",
    [
        "the snapshot is locked",
        "panic: no peers",
        "",
        "out of paper",
        "no snapshot to copy",
        "epoch mismatch",
        "repaired torn segment 7",
    ],
)
def test_node_that_waits_by_exiting_is_not_accused(make_run, message):
    result = make_run(make_cluster(message, until_seconds=50), faults=(), rate=20.0)
    assert result.outcome != "violation"


def test_node_is_not_abandoned_while_a_peer_is_starting(make_run):
    cluster = make_cluster("cannot load the snapshot", until_seconds=11)
    cluster.list_down_nodes = lambda _responders: ["n1", "n2"] if cluster.now() < 11 * SECOND else []
    assert make_run(cluster, faults=(), rate=20.0).outcome != "violation"
