"""Failing simulated runs for real clusters: keyed to events, in worlds like theirs, judged by what can be seen there."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.cluster import NANOSECONDS, Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, decode_scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.export_scenario import NODE_START_NS, SALTS, SLACK, export_scenario
from splitbrain.harness.failures.failure_summary import simulate_with_events
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_sim import FailureRate
from splitbrain.harness.failures.sim_to_real import translate_faults
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, NetworkConditions
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.messages import Limits

SECOND = NANOSECONDS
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


def kill(at: int, *targets: str) -> Fault:
    return Fault("kill-1", "kill", "kill", targets, ORDER, at, at + 200 * MILLISECOND)


def cut_off() -> Fault:
    """The leader, for long enough that another one is elected."""
    return Fault("cut-1", "partition", "isolate-leader", ("leader",), {**ORDER, "hold": True}, SECOND, 2 * SECOND)


def scenario(*faults: Fault, build: str = PLAN.build) -> Scenario:
    conditions = Conditions(limits=Limits(heartbeat=40 * MILLISECOND), network=NetworkConditions(stream=False))
    return Scenario(msgspec.structs.replace(PLAN, build=build), conditions, faults)


@pytest.fixture(scope="module")
def elected() -> tuple[int, str]:
    """When the second leader is elected, and who that is."""
    events = [event for event in simulate_with_events(scenario(cut_off())).events if event["kind"] == "leader-elected"]
    return events[1]["t"], events[1]["node"]


def test_a_time_becomes_the_event_before_it_with_the_offset_kept(elected: tuple[int, str]) -> None:
    """The time of a fault is replaced by the nearest preceding event of the same node in its causal past, at most 50 ms
    before, with the offset kept.
    """
    at, node = elected
    found = export_scenario(scenario(cut_off(), kill(at + 30 * MILLISECOND, node)), "local", SilentProgress())
    cut, killed = found.scenario.faults
    assert isinstance(cut.at, int), "nothing happened within 50 ms before it"
    assert cut.until == Trigger(on="installed", after=SECOND)
    assert killed.until == Trigger(on="installed", after=200 * MILLISECOND)
    assert killed.at == Trigger(on="leader-elected", after=30 * MILLISECOND)
    assert killed.targets == ("actor",)
    assert any(sentence.startswith("kill-1: kill ") for sentence in found.fault_timings)
    assert any("stays at 1000 ms" in sentence for sentence in found.fault_timings)


def test_a_fault_that_follows_a_count_of_commits_is_keyed_anew(elected: tuple[int, str]) -> None:
    """Measured: sessions are opened before the start on real clusters, and batches differ; "the 10th commit" never came."""
    counted = Trigger(on="committed", nth=3, after=2 * MILLISECOND)
    asked = msgspec.structs.replace(kill(0, "actor"), at=counted, until=Trigger(on="appended", nth=9))
    found = export_scenario(scenario(asked), "local", SilentProgress())
    (killed,) = found.scenario.faults
    assert isinstance(killed.at, int) or killed.at.on not in {"committed", "appended"}
    assert isinstance(killed.until, Trigger)
    assert killed.until.on not in {"committed", "appended"}
    assert "actor" not in killed.targets or isinstance(killed.at, Trigger)
    assert found.rate_with_triggers.failed > 0


def test_what_is_written_fails_in_a_world_like_a_real_one(elected: tuple[int, str]) -> None:
    original = scenario(cut_off(), kill(elected[0] + 30 * MILLISECOND, elected[1]))
    found = export_scenario(original, "docker", SilentProgress())
    world = found.scenario
    assert found.is_reproduced
    assert world.black_box
    assert world.conditions.limits == original.conditions.limits
    assert (world.conditions.host.start, world.conditions.network) == (NODE_START_NS["docker"], NetworkConditions())
    assert world.plan.seconds == original.plan.seconds + SLACK["docker"]
    assert world.failure == Failure("invariant", "promise-kept")
    assert simulate(decode_scenario(encode_scenario(world))).failure == world.failure
    assert "promise-kept" in world.summary[-1]
    assert found.changed == ("cut-1: what the cut held back until its end is dropped",)
    assert found.rate_with_triggers.tried == len(SALTS)
    assert found.rate_with_triggers.failed >= max(1, found.rate_with_fixed_times.failed)


def test_a_fault_of_whoever_was_just_elected_comes_as_often_as_somebody_is(elected: tuple[int, str]) -> None:
    """Event keys are what makes a schedule portable: in other worlds others are elected, at other times."""
    at, node = elected
    timed = scenario(cut_off(), kill(at + MILLISECOND, node), build="bug:commits-older-term")
    followed = Trigger(on="leader-elected", nth=1, after=MILLISECOND)
    keyed = replace_scenario_fields(timed, faults=(cut_off(), msgspec.structs.replace(kill(0, "actor"), at=followed)))
    hits = {"timed": 0, "keyed": 0}
    for salt in range(1, 11):
        for name, one in (("timed", timed), ("keyed", keyed)):
            told = simulate_with_events(replace_scenario_fields(one, salt=salt))
            elections = [(event["t"], event["node"]) for event in told.events if event["kind"] == "leader-elected"]
            killed = [
                step for step in told.simulated.log.fault_steps if step.fault == "kill-1" and step.phase == "installed"
            ]
            hits[name] += any(
                [node] == step.resolved["nodes"] and 0 < step.at - t <= 2 * MILLISECOND
                for step in killed
                for t, node in elections
            )
    assert hits["keyed"] == 10
    assert hits["timed"] <= 2


def test_a_scenario_that_does_not_fail_is_refused() -> None:
    with pytest.raises(UsageError, match="the run ended as pass and did not fail"):
        export_scenario(scenario(cut_off(), build="current"), "local", SilentProgress())


def test_judged_by_lines_a_wrong_step_alone_convicts_nobody() -> None:
    """What only the simulator sees of a step is not seen on a real cluster: `match-is-true`, for one, has no line."""
    for seed in range(1, 100):
        plan = Plan(cluster="sim", faults=("chaos",), seed=seed, build="bug:next-below-match")
        drawn = generate_scenario(plan)
        if simulate(drawn).failure == Failure("invariant", "match-is-true"):
            assert simulate(replace_scenario_fields(drawn, by_lines=True)).failure is None
            return
    raise AssertionError("no seed shows the bug")


def test_faults_that_wait_for_what_never_was_stay() -> None:
    """Shrinking leaves out what others waited for, if that did not matter."""
    waits = msgspec.structs.replace(kill(0, "n1"), until=Trigger(on="gone:installed"))
    assert translate_faults((waits,), 3).faults == (waits,)


@pytest.mark.parametrize(
    "arguments, sentence",
    [
        ([], "choose a cluster: --cluster local or --cluster docker"),
        (["--docker", "--local"], "choose a cluster: --cluster local or --cluster docker"),
        (["--docker"], "the run ended as pass and did not fail"),
    ],
)
def test_a_users_mistake_is_one_sentence(
    arguments: list[str], sentence: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "right.json"
    file.write_bytes(encode_scenario(scenario(cut_off(), build="current")))
    assert run_command_line(["export", *arguments, str(file)]) == 2
    assert sentence in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [file]


def test_the_command_writes_what_replay_takes(
    elected: tuple[int, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "found.json"
    file.write_bytes(encode_scenario(scenario(cut_off(), kill(elected[0] + 30 * MILLISECOND, elected[1]))))
    assert run_command_line(["export", "--docker", str(file), "--json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert told["scenario"] == str(tmp_path / "found-docker.json")
    assert FailureRate(**told["chance"]).tried == len(SALTS)
    assert run_command_line(["replay", told["scenario"], "--out", str(tmp_path), "--json"]) == 1
    again = json.loads(capsys.readouterr().out)
    assert again["same_failure"], "by the same lines, with a folder"
    assert run_command_line(["export", "--local", told["scenario"], str(tmp_path / "local.json")]) == 0
    assert "in worlds like local, by what can be judged there: in " in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.thorough
def test_an_exported_failure_comes_on_local_processes(
    elected: tuple[int, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The shrunk story, exported, reproduces on local and Docker; here by the nodes' lines, which clients miss."""
    found = export_scenario(
        scenario(cut_off(), kill(elected[0] + 30 * MILLISECOND, elected[1])), "local", SilentProgress()
    )
    file = tmp_path / "local.json"
    file.write_bytes(encode_scenario(found.scenario))
    arguments = ["replay", str(file), "--cluster", "local", "--times", "3", "--out", str(tmp_path), "--json"]
    assert run_command_line(arguments) == 1
    told = json.loads(capsys.readouterr().out)
    assert told["same"] >= 1
    assert told["failures"].keys() <= {"invariant promise-kept", "invariant one-vote-a-term"}
