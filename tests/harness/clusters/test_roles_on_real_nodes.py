"""Runs a store with roles on real processes: its start order, readiness, aimed faults and hand-written schedules."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters import node_startup
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.testing import Recorder, assert_linearizable, start_cluster_from_mark
from splitbrain.harness.util.errors import UsageError
from splitbrain.systems import NotDone
from splitbrain.testing import Unknown
from tests.support.harness.cli import make_cli_runner
from tests.support.source_tree import ROOT

STORE = ROOT / "tests/support/harness/tiered_store"
ADAPTER = str(STORE / "adapter.py")
LOAD = ("--rate", "60", "--concurrency", "6", "--time", "10", "--seed", "1", "--json")


def write_schedule(folder, *entries):
    file = folder / "faults.json"
    file.write_text(json.dumps(entries))
    return str(file)


@pytest.mark.thorough
@pytest.mark.slow
def test_faults_hit_their_aims(tmp_path):
    recorder = Recorder()
    mark = {"system": ADAPTER, "nodes": "app=3", "workload": "read-write"}
    # The application servers would exit if they started before the database is ready.
    with start_cluster_from_mark(mark, tmp_path, recorder) as cluster:
        assert cluster.nodes == ("db", "worker", "app1", "app2", "app3")
        cluster.invoke("write", "x", 1, node="app1", seconds=30)
        with cluster.fault("partition:app1/db"):
            assert cluster.invoke("read", "x", node="app2", seconds=30) == 1
            with pytest.raises((Unknown, NotDone)):
                cluster.write("y", 2, node="app1")
        with cluster.fault("kill:worker"):
            assert cluster.invoke("read", "x", node="app3", seconds=30) == 1
        with cluster.fault("kill:db"), pytest.raises(Unknown):
            cluster.write("y", 3)
        assert cluster.invoke("read", "x", seconds=30) == 1
        with pytest.raises(UsageError, match="unknown node 'db'"):
            cluster.read("x", node="db")
    assert_linearizable(recorder)


@pytest.mark.slow
def test_a_node_that_never_gets_ready_is_reported_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(node_startup, "ROLE_START_TIMEOUT_SECONDS", 3.0)
    adapter = tmp_path / "never_ready.py"
    adapter.write_text(
        "from splitbrain.systems import Role, System\n"
        "class NeverReady(System):\n"
        "    roles = {'db': Role(port=0), 'app': Role()}\n"
        "    def command(self, node, nodes): return ['sleep', 600]\n"
        "    def ready(self, node): raise OSError('no tables yet')\n"
    )
    expected = r"db was not ready after 3 s \(ready\(\) fails: .*no tables yet"
    with (
        pytest.raises(ClusterError, match=expected),
        start_cluster_from_mark({"system": str(adapter)}, tmp_path, Recorder()),
    ):
        pass
    assert not (tmp_path / "nodes/app/stderr.log").exists()


@pytest.mark.parametrize(
    "entry, message",
    [
        (
            {"fault": "kill:cache", "at_seconds": 4, "duration_seconds": 1},
            "entry 1: unknown role, node or kind of kill",
        ),
        ({"fault": "kill:db", "at_seconds": 4}, "entry 1: .*duration_seconds"),
        ({"fault": "kill:db", "at_seconds": 4, "duration_seconds": 1, "node": "db"}, "unknown field `node`"),
        ({"fault": "kill:db", "at_seconds": 40, "duration_seconds": 1}, "use --time 44"),
    ],
)
def test_mistakes_in_a_hand_written_schedule_are_named(tmp_path, entry, message):
    with pytest.raises(UsageError, match=message):
        load_fault_schedule_into_plan(Plan(system=ADAPTER), write_schedule(tmp_path, entry), {"seconds"})


@pytest.mark.thorough
@pytest.mark.parametrize("cluster", ["local", pytest.param("docker", marks=pytest.mark.docker)])
def test_a_run_follows_a_hand_written_schedule_and_reports_untested_roles(tmp_path, capsys, monkeypatch, cluster):
    run_cli = make_cli_runner(capsys, monkeypatch)
    schedule = write_schedule(
        tmp_path,
        {"fault": "power:db", "at_seconds": 3, "duration_seconds": 0.5},
        {"fault": "partition:app1/db", "at_seconds": 6, "duration_seconds": 1},
    )
    options = ("run", "--system", ADAPTER, "--cluster", cluster, "--out", str(tmp_path), *LOAD)
    result = json.loads(run_cli(*options, "--schedule", schedule).stdout)
    assert result["outcome"] == "pass", result["reasons"]
    assert result["faults_by_role"] == {
        "db": {"power": 1, "partition": 1},
        "worker": {"power": 0, "partition": 0},
        "app": {"power": 0, "partition": 1},
    }
    history = [json.loads(line) for line in Path(result["run"], "history.jsonl").read_text().splitlines()]
    assert {event["node"] for event in history if event["type"] == "ok"} == {"app1", "app2"}
    repeated = json.loads(run_cli(*options, "--schedule", result["run"]).stdout)
    assert repeated["faults_by_role"] == result["faults_by_role"]
