"""Tests the fault `rot` on real nodes: which stores it catches, and how it avoids accusing a correct one."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.scenario_validation import find_scenario_problems
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.storage import file_damage
from splitbrain.harness.faults.storage.data_loss_limit import select_node_to_lose_data
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.search.history_file import load_tried_fault_counts
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.cli import make_cli_runner
from tests.support.harness.fault_fixture import FaultFixture
from tests.support.source_tree import ROOT

LOG_STORE = ROOT / "tests/support/harness/log_store/adapter.py"
CONTENT = bytes(range(1, 256)) * 50


def write_as_node(path: Path, content: bytes) -> None:
    """Writes a file with a time that is clearly after the node's start."""
    path.write_bytes(content)
    os.utime(path, (time.time() + 1000,) * 2)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FaultFixture]:
    """Yields fake nodes that each have a log. The cluster acknowledges every update at once."""
    monkeypatch.setattr(file_damage, "WATCH_AFTER_START_NS", 0)
    fixture = FaultFixture(monkeypatch)
    for node in fixture.nodes.values():
        node.folder = tmp_path / node.name
        (node.folder / "data").mkdir(parents=True)
        write_as_node(node.folder / "data/log", CONTENT)
    fixture.context = msgspec.structs.replace(fixture.context, newest_update_sent_at=time.monotonic)
    yield fixture
    fixture.close()


def log_of(cluster: FaultFixture, node: str) -> Path:
    return cluster.nodes[node].folder / "data/log"


def acknowledge_only_older_updates(cluster: FaultFixture) -> None:
    sent_at = time.monotonic()
    cluster.context = msgspec.structs.replace(
        cluster.context, newest_update_sent_at=lambda: sent_at, is_under_load=lambda: False
    )


def exit_at_next_start(cluster: FaultFixture, monkeypatch: pytest.MonkeyPatch, log_content: bytes | None) -> None:
    """Lets n1 exit with an error when it next starts. Before that, it may rewrite its log."""
    machine, has_failed = cluster.machines["n1"], threading.Event()
    start = machine.start

    def start_and_fail_once() -> None:
        start()
        if not has_failed.is_set():
            has_failed.set()
            if log_content is not None:
                log_of(cluster, "n1").write_bytes(log_content)
            machine._exit_status = 1

    monkeypatch.setattr(machine, "start", start_and_fail_once)


def test_damage_stays_until_the_node_exits_by_itself(cluster):
    cluster.run_fault("rot", ["n1"], file="**")
    assert cluster.phases == ["installed", FaultPhase.TOOK_EFFECT, "healed", FaultPhase.HEAL_CONFIRMED]
    assert log_of(cluster, "n1").read_bytes() != CONTENT
    node = cluster.nodes["n1"]
    node.kill()
    node.restart_unless_replaced(node.pid)
    assert log_of(cluster, "n1").read_bytes() == CONTENT
    assert [path.name for path in node.folder.iterdir()] == ["data"]


def test_fault_of_an_earlier_release_flips_the_lowest_bit_of_the_largest_file_until_it_ends(cluster):
    write_as_node(log_of(cluster, "n1").with_name("small"), CONTENT[:5000])
    cluster.run_fault("rot", ["n1"], place=0.2)
    assert dict(cluster.progress)[FaultPhase.TOOK_EFFECT] == {"file": "log", "byte": len(CONTENT) // 5}
    assert log_of(cluster, "n1").read_bytes() == CONTENT


@pytest.mark.parametrize("rewritten_log", [None, b"the store has cut off more"])
def test_node_that_refuses_to_start_gets_its_data_back(cluster, monkeypatch, rewritten_log):
    exit_at_next_start(cluster, monkeypatch, rewritten_log)
    cluster.run_fault("rot:truncate", ["n1"])
    assert cluster.phases[-1] == FaultPhase.HEAL_CONFIRMED
    assert ("all its files" in dict(cluster.progress)["healed"]["repair"]) == (rewritten_log is not None)
    assert log_of(cluster, "n1").read_bytes() == CONTENT
    assert not cluster.died


def test_log_is_not_truncated_unless_the_others_acknowledge_a_newer_update(cluster):
    acknowledge_only_older_updates(cluster)
    cluster.run_fault("rot:truncate", ["n1"])
    assert cluster.progress == [(FaultPhase.NOT_REACHED, {"reason": file_damage.NO_NEWER_UPDATE})]
    assert log_of(cluster, "n1").read_bytes() == CONTENT
    assert not cluster.nodes["n1"].is_down


def test_flip_moves_away_from_the_tail_unless_the_others_acknowledge_a_newer_update(cluster):
    acknowledge_only_older_updates(cluster)
    cluster.run_fault("rot", ["n1"], file="**", place=0.99)
    assert dict(cluster.progress)[FaultPhase.TOOK_EFFECT]["byte"] < len(CONTENT) / 2


def test_file_that_the_adapter_wrote_is_spared(cluster):
    cluster.shorten_timeouts()
    os.utime(log_of(cluster, "n1"), (time.time() - 1000,) * 2)
    cluster.run_fault("rot", ["n1"], file="**")
    assert cluster.phases == [FaultPhase.NOT_REACHED]


def test_no_file_is_damaged_during_a_membership_change(cluster):
    cluster.shorten_timeouts()
    with cluster.context.admin.membership_lock:
        cluster.run_fault("rot", ["n1"], file="**")
    assert cluster.phases == [FaultPhase.NOT_REACHED]


def test_second_fault_damages_the_same_node(cluster):
    cluster.run_fault("rot", ["n1"], file="**")
    cluster.run_fault("rot:truncate", ["n2"])
    assert len(log_of(cluster, "n1").read_bytes()) < len(CONTENT)
    assert log_of(cluster, "n2").read_bytes() == CONTENT


@pytest.mark.parametrize(
    "target, parameters, expected",
    [
        ("leader", {}, "n1"),
        ("n2", {"role": "db", "card": "db:one"}, "n1"),
        ("n2", {"role": "db", "card": "n2:one"}, None),
        ("n2", {}, None),
    ],
)
def test_damaged_node_stands_in_for_any_target_but_a_named_one(cluster, target, parameters, expected):
    cluster.nodes["n1"].was_damaged = True
    lifecycle = FaultLifecycle(Fault("f", "replace", "replace", (target,), parameters, 0, 0), print, leader="n2")
    assert select_node_to_lose_data(lifecycle, cluster.context, "n2") is cluster.nodes.get(expected)


def test_real_nodes_get_each_named_kind_and_the_simulator_one_flip():
    real = generate_scenario(Plan(faults=("rot", "rot:truncate", "rot:old-block"), seconds=30.0))
    assert {fault.kind for fault in real.faults} == {"rot", "truncate", "old-block"}
    assert len(generate_scenario(Plan(cluster="sim", faults=("rot",), seconds=300.0)).faults) == 1
    with pytest.raises(UsageError, match="real nodes"):
        validate_plan(Plan(cluster="sim", faults=("rot:truncate",)))


@pytest.mark.parametrize(
    "kind, parameters, path",
    [
        ("trunacte", {"file": "**"}, "kind"),
        ("truncate", {"place": 1.5}, "parameters.place"),
        ("rot", {"file": ""}, "parameters.file"),
        ("rot", {"file": 3}, "parameters.file"),
    ],
)
def test_invalid_damage_in_a_schedule_is_rejected(kind, parameters, path):
    fault = Fault("f", "rot", kind, ("one",), {"order": ["n1"], **parameters}, 0, SECOND)
    scenario = msgspec.structs.replace(generate_scenario(Plan()), faults=(fault,))
    assert [problem.path for problem in find_scenario_problems(scenario)] == [f"faults[0].{path}"]


def read_fault_steps(run: str | Path, phase: FaultPhase) -> list[dict[str, Any]]:
    steps = map(json.loads, Path(run, "faults.jsonl").read_text().splitlines())
    return [step for step in steps if step["phase"] == phase]


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("mode", ["unchecked", "checked"])
@pytest.mark.parametrize("kind", ["rot", "truncate", "old-block"])
def test_only_a_store_without_checksums_is_caught(kind, mode, tmp_path, capsys, monkeypatch):
    parameters = {"order": ["n2", "n1", "n3"], "file": "*.log", "place": 0.4}
    fault = Fault("rot-1", "rot", kind, ("n2",), parameters, 2 * SECOND, 3 * SECOND)
    (tmp_path / "faults.json").write_bytes(msgspec.json.encode([fault]))
    options = f"--set mode={mode} --nodes 3 --workload append --rate 60 --time 10 --schedule faults.json"
    result = make_cli_runner(capsys, monkeypatch)(
        "run", "--system", str(LOG_STORE), "--skip-adapter-check", *options.split(), cwd=tmp_path
    )
    run = tmp_path / "results/latest"
    [step] = read_fault_steps(run, FaultPhase.TOOK_EFFECT)
    assert step["evidence"]["damage"] in (run / "report.html").read_text()
    assert json.loads((run / "schedule.json").read_text())[0]["parameters"]["file"] == "entries-*.log"
    if mode == "checked":
        assert result.returncode == 0, result.stdout
        assert read_fault_steps(run, FaultPhase.HEALED)[0]["evidence"]["reaction"] == "the node did not start"
    else:
        assert result.returncode == 1, result.stdout
        assert "safety: append" in (run / "run.json").read_text()
        assert step["evidence"]["damage"] in result.stdout


@pytest.mark.slow
@pytest.mark.thorough
def test_builtin_store_survives_all_damage_and_only_one_node_loses_data(tmp_path):
    faults = ("rot", "rot:truncate", "rot:old-block", "replace", "power")
    plan = Plan(nodes=3, faults=faults, seconds=45.0, rate=60.0, seed=1, out=str(tmp_path))
    result = run_plan(plan, SilentProgress())
    assert not any(finding.is_violation for finding in result.findings), result.reasons
    steps = read_fault_steps(result.run, FaultPhase.TOOK_EFFECT)
    first_damage = next(index for index, step in enumerate(steps) if step["family"] == "rot")
    victims = {step["resolved"]["nodes"][0] for step in steps[first_damage:] if step["family"] != "power"}
    assert len(victims) == 1
    assert load_tried_fault_counts(plan).crash_points.damaged_files["truncate"]


@pytest.mark.slow
@pytest.mark.thorough
def test_node_that_reads_damage_as_the_end_of_its_log_is_caught(tmp_path):
    parameters = {"order": ["n2", "n1", "n3"], "file": "*.wal", "place": 0.3}
    fault = Fault("rot-1", "rot", "rot", ("n2",), parameters, 5 * SECOND, 6 * SECOND)
    plan = Plan(
        nodes=3,
        build="bug:damage-read-as-end",
        faults=("rot",),
        scheduled_faults=(fault,),
        seconds=10.0,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress())
    assert result.outcome == Outcome.VIOLATION
    assert (Check.INVARIANT, "promise-kept") in {(finding.check, finding.rule) for finding in result.findings}
