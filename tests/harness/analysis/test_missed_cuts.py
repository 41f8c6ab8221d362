"""Tests that a run passes only if its cuts could reach the traffic through which the nodes share data."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.missed_cuts import (
    ADVICE_MORE_TRAFFIC,
    ADVICE_USE_ADDRESSES,
    CRITERION_NAME,
    UNSEEN_BY_RELAYS,
    describe_idle_cuts,
    evaluate_cut_criteria,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.clusters.local_cluster import LocalBackend
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.net.cut_meter import PeerTraffic
from splitbrain.harness.net.local_network import ProxyNetwork
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.harness.clusters.test_missing_facilities import call_splitbrain
from tests.support.harness.fake_cluster import FakeCluster, correct_response

STORE = Path(__file__).parents[2] / "support/harness/forwarding_store.py"


def both_ways(*pairs):
    return tuple(link for a, b in map(str.split, pairs) for link in ((a, b), (b, a)))


def ok(node, f, key="x", value=1, workload="register", **fields):
    return {"type": "ok", "node": node, "f": f, "key": key, "value": value, "workload": workload, "op": node, **fields}


STAR = both_ways("n1 n2", "n1 n3")
ISOLATION_OF_N2 = both_ways("n1 n2", "n2 n3")
SHARED_BY_N1_AND_N2 = [ok("n1", "write"), ok("n2", "read")]


def make_log(history, used_links=(), cuts=(ISOLATION_OF_N2,), *, was_met=False):
    log = create_empty_run_log(Plan(), ())
    log.history, log.faults.peer_traffic = history, PeerTraffic(used_links, cuts, was_met)
    return log


@pytest.mark.parametrize(
    "used_links, cuts, advice",
    [
        pytest.param((), [ISOLATION_OF_N2], ADVICE_USE_ADDRESSES, id="unseen traffic"),
        pytest.param((), [(("n1", "n2"),)], ADVICE_USE_ADDRESSES, id="unseen traffic, one-way cut"),
        pytest.param(both_ways("n1 metrics"), [ISOLATION_OF_N2], ADVICE_USE_ADDRESSES, id="unrelated traffic"),
        pytest.param(STAR, [ISOLATION_OF_N2], ADVICE_MORE_TRAFFIC, id="traffic only between the cuts"),
        pytest.param(STAR, [both_ways("n2 n3")], None, id="idle link between followers"),
        pytest.param((*STAR, *both_ways("n2 n3")), [both_ways("n1 n2"), both_ways("n2 n3")], None, id="idle in turn"),
        pytest.param(both_ways("n1 db", "n2 db"), [both_ways("n1 n2")], None, id="database that was not cut"),
        pytest.param((("n1", "n2"),), [(("n2", "n1"),)], None, id="idle direction"),
        pytest.param((), [both_ways("worker cache")], None, id="cut between other nodes"),
    ],
)
def test_cut_that_met_nothing_matters_if_it_should_have_separated_the_nodes(used_links, cuts, advice):
    log = make_log(SHARED_BY_N1_AND_N2, used_links, cuts)
    assert [criterion.advice for criterion in evaluate_cut_criteria(log)] == ([advice] if advice else [])
    assert list(describe_idle_cuts(log))
    assert all(each.is_about_depth == (advice == ADVICE_MORE_TRAFFIC) for each in evaluate_cut_criteria(log))


@pytest.mark.parametrize(
    "history, is_shared",
    [
        ([ok("n1", "write"), ok("n2", "read", key="y")], False),
        ([ok("n2", "read"), ok("n1", "write")], False),
        ([ok("n1", "read"), ok("n2", "read")], False),
        ([ok("n1", "write", type="info"), ok("n2", "read")], False),
        ([ok("n1", "write"), ok("", "read")], False),
        ([ok("n1", "write", contacted=["n1", "n2"]), ok("n2", "read")], False),
        ([ok("n1", "write"), ok("n2", "read", workload="kv")], False),
        ([ok(node, "generate", workload="unique-ids") for node in ("n1", "n2")], False),
        ([ok(node, "acquire", workload="lock") for node in ("n1", "n2")], True),
        ([ok("n1", "enqueue", workload="queue"), ok("n2", "dequeue", workload="queue")], True),
        ([ok("n1", "txn", "", [["w", "a", 1]], "multi"), ok("n2", "txn", "", [["r", "a", 1]], "multi")], True),
        ([ok("n1", "txn", "", [["w", "a", 1]], "multi"), ok("n2", "txn", "", [["r", "b", None]], "multi")], False),
    ],
)
def test_history_shows_whether_nodes_share_data(history, is_shared):
    assert bool(evaluate_cut_criteria(make_log(history))) == is_shared


@pytest.mark.parametrize("was_met, rules", [(True, ["failover"]), (False, [])])
def test_leader_that_no_cut_has_reached_need_not_be_replaced(was_met, rules):
    cluster, recording = FakeCluster(), MemoryRecording()
    cluster.elects_leaders = False
    cluster.respond = lambda request, state: replace(
        correct_response(request, state), node=request.preferred_node or f"n{request.worker % 5 + 1}"
    )
    cut = Fault(
        "partition-1", "partition", "isolate-leader", ("leader",), {"order": cluster.node_ids}, 5 * SECOND, 14 * SECOND
    )
    plan = Plan(seconds=16, rate=50, workloads=("register",), faults=("partition",), scheduled_faults=(cut,))
    log = create_empty_run_log(plan, (cut,))
    run_all_test_phases(create_run_loop_state(plan, cluster, recording, log, SilentProgress()))
    log.history, log.faults.peer_traffic = recording.events, PeerTraffic((), (ISOLATION_OF_N2,), was_met)
    findings = analyze_run(log).findings
    assert [finding.rule for finding in findings if finding.is_unexplained] == rules
    assert was_met or findings[0].subject == CRITERION_NAME


def test_read_that_a_library_has_rerouted_shows_no_sharing():
    log = make_log(SHARED_BY_N1_AND_N2)
    log.operations.responders = {"n2": "n1"}
    assert evaluate_cut_criteria(log) == []


def test_maelstrom_programs_may_share_their_data_through_its_services():
    log = make_log(SHARED_BY_N1_AND_N2)
    log.plan = Plan(system="maelstrom:./node")
    assert evaluate_cut_criteria(log) == []


def test_nothing_is_missing_if_a_cut_has_met_traffic_or_nothing_was_counted():
    met, uncounted = make_log(SHARED_BY_N1_AND_N2, was_met=True), make_log(SHARED_BY_N1_AND_N2)
    uncounted.faults.peer_traffic = None
    for log in (met, uncounted):
        assert [*evaluate_cut_criteria(log), *describe_idle_cuts(log)] == []


def make_entry(fault, at_seconds):
    if not fault.startswith("step:"):
        return {"fault": fault, "at_seconds": at_seconds, "duration_seconds": 3}
    steps = [f"{fault.removeprefix('step:')} n3", "write 20", "wait", "back n3"]
    parameters = {"order": ["n1", "n2", "n3"], "seed": 1, "is_quiet": False, "steps": steps}
    times = {"at": at_seconds * SECOND, "until": (at_seconds + 3) * SECOND}
    return {"id": "steps", "family": "compound", "kind": "steps", "targets": ["all"], "parameters": parameters, **times}


@pytest.fixture
def run_store(splitbrain, tmp_path, monkeypatch):
    """Returns the stored log of a short run with these faults, one after the other."""

    def run(network, peers, *faults):
        schedule = [make_entry(fault, 1 + 4 * index) for index, fault in enumerate(faults)]
        (tmp_path / "faults.json").write_text(json.dumps(schedule))
        options = ["run", "--system", STORE, "--set", f"peers={peers}", "--schedule", tmp_path / "faults.json"]
        options += ["--nodes", "3", "--rate", "40", "--time", "10", "--out", tmp_path]
        options += ["--skip-adapter-check", "--skip-experiments"]
        options += ["--cluster", "docker" if network.startswith("docker") else "local"]
        if network == "relays":
            monkeypatch.setattr(
                LocalBackend, "_open_network", lambda backend, log: ProxyNetwork(log, backend._on_error)
            )
        if network.endswith("inet"):
            call_splitbrain(*options, missing_families="bridge netdev")
        else:
            splitbrain(*map(str, options))
        log = read_run_log((tmp_path / "latest").resolve())
        if log.faults.peer_traffic and log.faults.peer_traffic.is_relayed and network != "relays":
            pytest.skip("this machine allows no namespaces")
        return log

    return run


def thorough(*values):
    return pytest.param(*values, marks=[pytest.mark.thorough, *[pytest.mark.docker] * values[0].startswith("docker")])


@pytest.mark.slow
@pytest.mark.parametrize(
    "network, peers, fault",
    [
        thorough("namespaces", "udp", "partition:n1"),
        ("relays", "kept-tcp", "partition:n1"),
        thorough("namespaces", "tcp", "partition:n1"),
        thorough("namespaces", "kept-tcp", "partition:n1"),
        thorough("namespaces", "tcp", "partition:one-way"),
        thorough("namespaces", "tcp", "partition:flapping"),
        thorough("namespaces", "tcp", "clog:n1"),
        thorough("namespaces", "tcp", "step:cut"),
        thorough("namespaces", "tcp", "step:hold"),
        thorough("relays", "tcp", "partition:n1"),
        thorough("relays", "tcp", "partition:one-way"),
        thorough("relays", "tcp", "clog:n1"),
        thorough("inet", "udp", "partition:n1"),
        thorough("docker", "udp", "partition:n1"),
        thorough("docker-inet", "tcp", "partition:n1"),
    ],
)
def test_run_passes_if_a_cut_meets_the_nodes_traffic(run_store, network, peers, fault):
    log = run_store(network, peers, fault)
    assert log.faults.peer_traffic.was_met
    assert analyze_run(log).outcome == Outcome.PASS


@pytest.mark.slow
@pytest.mark.parametrize(
    "network, peers, faults",
    [
        ("namespaces", "unix", ["partition:n1"]),
        thorough("relays", "udp", ["partition:n1"]),
        thorough("namespaces", "unix", ["clog:n1"]),
        thorough("namespaces", "unix", ["step:cut"]),
        thorough("namespaces", "unix", ["step:hold"]),
        thorough("namespaces", "unix", ["partition:clients-cut", "partition:n2"]),
        thorough("relays", "unix", ["partition:clients-cut", "partition:n2"]),
        thorough("inet", "unix", ["partition:n1"]),
    ],
)
def test_run_is_not_tested_enough_if_the_nodes_talk_past_its_cuts(run_store, network, peers, faults):
    log = run_store(network, peers, *faults)
    assert log.faults.peer_traffic.used_links == ()
    analysis = analyze_run(log)
    assert analysis.outcome == Outcome.INCONCLUSIVE
    [finding] = analysis.findings
    assert finding.subject == CRITERION_NAME
    assert (UNSEEN_BY_RELAYS in finding.evidence) == (network == "relays")

    last_read = next(event for event in reversed(log.history) if (event["type"], event["f"]) == ("ok", "read"))
    last_read["value"] = -1
    analysis = analyze_run(log)
    assert analysis.outcome == Outcome.VIOLATION
    assert CRITERION_NAME not in [finding.subject for finding in analysis.findings]


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("fault", ["clog:n1", "step:hold"])
def test_held_links_do_not_meet_traffic_that_comes_after_their_release(run_store, fault):
    log = run_store("namespaces", "greeting", fault, "kill:n2")
    assert log.faults.peer_traffic.used_links
    assert not log.faults.peer_traffic.was_met


@pytest.mark.slow
@pytest.mark.parametrize(
    "network, peers, fault",
    [
        thorough("namespaces", "tcp", "partition:n2/n3"),
        thorough("relays", "tcp", "partition:n2/n3"),
        thorough("namespaces", "shards", "partition:n1"),
        thorough("docker", "shards", "partition:n1"),
        thorough("namespaces", "mirrors", "partition:n1"),
    ],
)
def test_run_passes_with_a_caveat_if_no_data_needs_the_cut_links(run_store, network, peers, fault):
    log = run_store(network, peers, fault)
    analysis = analyze_run(log)
    assert analysis.outcome == Outcome.PASS
    [caveat] = describe_idle_cuts(log)
    assert caveat in analysis.caveats
