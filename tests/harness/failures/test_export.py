"""Tests exporting simulated failures to real clusters: faults follow events, and runs are analyzed as black boxes."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.scenario import Scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures import export
from splitbrain.harness.failures.export import (
    EXTRA_RUN_SECONDS,
    NODE_START_NS,
    convert_scenario_for_real_cluster,
)
from splitbrain.harness.failures.failure_summary import simulate_and_record_events
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.shrink.metrics import FailureRate
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.sim_to_real import convert_sim_faults_to_real_faults
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.raftnode.messages import Limits
from tests.support.harness.recorded_seeds import get_recorded_seed
from tests.support.sampling import scaled_count

PLAN = Plan(
    cluster="sim",
    faults=("chaos",),
    nodes=3,
    seconds=4.0,
    rate=5,
    concurrency=2,
    build="bug:vote-not-persisted",
    seed=3,
)
ORDER = {"order": PLAN.node_ids}


def make_kill(at: int, *targets: str) -> Fault:
    return Fault("kill-1", "kill", "kill", targets, ORDER, at, at + 200 * MILLISECOND)


def make_leader_partition() -> Fault:
    """Returns a fault that isolates the leader for long enough that another node is elected."""
    return Fault("cut-1", "partition", "isolate-leader", ("leader",), {**ORDER, "hold": True}, SECOND, 2 * SECOND)


def make_scenario(*faults: Fault, build: str = PLAN.build) -> Scenario:
    conditions = Conditions(limits=Limits(heartbeat=40 * MILLISECOND), network=NetworkConditions(stream=False))
    return Scenario(msgspec.structs.replace(PLAN, build=build), conditions, faults)


@pytest.fixture(autouse=True)
def _scale_measurement_salts(monkeypatch: pytest.MonkeyPatch) -> None:
    salts = export.MEASUREMENT_SALTS
    monkeypatch.setattr(export, "MEASUREMENT_SALTS", salts[: scaled_count(len(salts))])


@pytest.fixture(scope="module")
def second_election() -> tuple[int, str]:
    """Returns the time and the winner of the second election."""
    events = [
        event
        for event in simulate_and_record_events(make_scenario(make_leader_partition())).events
        if event["kind"] == "leader-elected"
    ]
    return events[1]["t"], events[1]["node"]


@pytest.mark.thorough
def test_fixed_time_becomes_a_trigger_on_the_preceding_event_with_the_same_offset(
    second_election: tuple[int, str],
) -> None:
    at, node = second_election
    result = convert_scenario_for_real_cluster(
        make_scenario(make_leader_partition(), make_kill(at + 30 * MILLISECOND, node)), "local", SilentProgress()
    )
    partition, killed = result.scenario.faults
    assert isinstance(partition.at, int), "no event happened in the 50 ms before the partition"
    assert partition.until == Trigger(on="installed", after=SECOND)
    assert killed.until == Trigger(on="installed", after=200 * MILLISECOND)
    assert killed.at == Trigger(on="leader-elected", after=30 * MILLISECOND)
    assert killed.targets == ("actor",)
    assert any(message.startswith("kill-1: kill ") for message in result.fault_timings)
    assert any("stays at 1000 ms" in message for message in result.fault_timings)


def test_trigger_on_a_count_of_commits_is_replaced(second_election: tuple[int, str]) -> None:
    """Real clusters batch entries differently and open sessions earlier, so such a count may never be reached."""
    third_commit = Trigger(on="committed", nth=3, after=2 * MILLISECOND)
    fault = msgspec.structs.replace(make_kill(0, "actor"), at=third_commit, until=Trigger(on="appended", nth=9))
    result = convert_scenario_for_real_cluster(make_scenario(fault), "local", SilentProgress())
    (killed,) = result.scenario.faults
    assert isinstance(killed.at, int) or killed.at.on not in {"committed", "appended"}
    assert isinstance(killed.until, Trigger)
    assert killed.until.on not in {"committed", "appended"}
    assert "actor" not in killed.targets or isinstance(killed.at, Trigger)
    assert result.rate_with_triggers.failed > 0


@pytest.mark.thorough
def test_exported_scenario_fails_under_the_conditions_of_a_real_cluster(second_election: tuple[int, str]) -> None:
    original = make_scenario(
        make_leader_partition(), make_kill(second_election[0] + 30 * MILLISECOND, second_election[1])
    )
    result = convert_scenario_for_real_cluster(original, "docker", SilentProgress())
    exported = result.scenario
    assert result.is_reproduced
    assert exported.black_box
    assert exported.conditions.limits == original.conditions.limits
    assert (exported.conditions.host.start, exported.conditions.network) == (
        NODE_START_NS["docker"],
        NetworkConditions(),
    )
    assert exported.plan.seconds == original.plan.seconds + EXTRA_RUN_SECONDS["docker"]
    assert exported.failure == FailedCheck(Check.INVARIANT, "promise-kept")
    assert simulate(decode_scenario(encode_scenario(exported))).failure == exported.failure
    assert "promise-kept" in exported.summary[-1]
    assert result.changed == ("cut-1: what the cut held back until its end is dropped",)
    assert result.rate_with_triggers.tried == len(export.MEASUREMENT_SALTS)
    assert result.rate_with_triggers.failed >= max(1, result.rate_with_fixed_times.failed)


@pytest.mark.thorough
def test_triggered_kill_hits_the_new_leader_with_every_salt_but_a_timed_kill_does_not(
    second_election: tuple[int, str],
) -> None:
    """With other salts, other nodes are elected at other times."""
    at, node = second_election
    timed = make_scenario(make_leader_partition(), make_kill(at + MILLISECOND, node), build="bug:commits-older-term")
    after_election = Trigger(on="leader-elected", nth=1, after=MILLISECOND)
    triggered = replace_scenario_fields(
        timed, faults=(make_leader_partition(), msgspec.structs.replace(make_kill(0, "actor"), at=after_election))
    )
    hits = {"timed": 0, "triggered": 0}
    for salt in range(1, 11):
        for name, variant in (("timed", timed), ("triggered", triggered)):
            simulation = simulate_and_record_events(replace_scenario_fields(variant, salt=salt))
            elections = [
                (event["t"], event["node"]) for event in simulation.events if event["kind"] == "leader-elected"
            ]
            killed = [
                step
                for step in simulation.run.log.faults.steps
                if step.fault == "kill-1" and step.phase == FaultPhase.INSTALLED
            ]
            hits[name] += any(
                [node] == step.resolved["nodes"] and 0 < step.at - t <= 2 * MILLISECOND
                for step in killed
                for t, node in elections
            )
    assert hits["triggered"] == 10
    assert hits["timed"] <= 2


def test_scenario_that_does_not_fail_is_refused() -> None:
    with pytest.raises(UsageError, match="the run ended as pass and did not fail"):
        convert_scenario_for_real_cluster(
            make_scenario(make_leader_partition(), build="current"), "local", SilentProgress()
        )


def test_black_box_run_misses_a_violation_that_only_the_simulator_can_see() -> None:
    """No node event reveals a violation of the invariant `match-is-true`."""
    plan = Plan(
        cluster="sim", faults=("chaos",), seed=get_recorded_seed("next-below-match"), build="bug:next-below-match"
    )
    generated = generate_scenario(plan)
    assert simulate(generated).failure == FailedCheck(Check.INVARIANT, "match-is-true")
    assert simulate(replace_scenario_fields(generated, black_box=True)).failure is None


def test_fault_that_waits_for_a_fault_outside_the_schedule_is_kept() -> None:
    """Shrinking may have removed the awaited fault, because the failure did not need it."""
    waiting_fault = msgspec.structs.replace(make_kill(0, "n1"), until=Trigger(on="gone:installed"))
    assert convert_sim_faults_to_real_faults((waiting_fault,), 3).faults == (waiting_fault,)


@pytest.mark.parametrize(
    "arguments, message",
    [
        ([], "choose a cluster: --cluster local or --cluster docker"),
        (["--cluster", "docker"], "the run ended as pass and did not fail"),
    ],
)
def test_invalid_export_command_prints_an_error_and_writes_no_file(
    arguments: list[str], message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "right.json"
    file.write_bytes(encode_scenario(make_scenario(make_leader_partition(), build="current")))
    assert run_command_line(["export", *arguments, str(file)]) == 2
    assert message in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.usefixtures("without_reports")
def test_exported_file_can_be_replayed_and_exported_again(
    second_election: tuple[int, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "found.json"
    file.write_bytes(
        encode_scenario(
            make_scenario(make_leader_partition(), make_kill(second_election[0] + 30 * MILLISECOND, second_election[1]))
        )
    )
    assert run_command_line(["export", "--cluster", "docker", str(file), "--json"]) == 0
    output = json.loads(capsys.readouterr().out)
    assert output["scenario"] == str(tmp_path / "found-docker.json")
    assert FailureRate(**output["chance"]).tried == len(export.MEASUREMENT_SALTS)
    assert run_command_line(["replay", output["scenario"], "--out", str(tmp_path), "--json"]) == 1
    replayed = json.loads(capsys.readouterr().out)
    assert replayed["same_failure"], "the replay analyzes the run as a black box, too"
    assert run_command_line(["export", "--cluster", "local", output["scenario"], str(tmp_path / "local.json")]) == 0
    assert "in simulations like local, with only the checks that work there, it fails in " in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.thorough
def test_exported_failure_is_reproduced_on_local_processes(
    second_election: tuple[int, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Clients do not notice this bug, so the nodes' events must reveal it."""
    result = convert_scenario_for_real_cluster(
        make_scenario(make_leader_partition(), make_kill(second_election[0] + 30 * MILLISECOND, second_election[1])),
        "local",
        SilentProgress(),
    )
    file = tmp_path / "local.json"
    file.write_bytes(encode_scenario(result.scenario))
    arguments = ["replay", str(file), "--cluster", "local", "--times", "3", "--out", str(tmp_path), "--json"]
    assert run_command_line(arguments) == 1
    output = json.loads(capsys.readouterr().out)
    assert output["same"] >= 1
    assert output["failures"].keys() <= {"invariant promise-kept", "invariant one-vote-a-term"}
