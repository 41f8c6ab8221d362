"""Tests how `replay --budget` repeats the suspect episodes, and what it says about the result."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.driver.scenario import Scenario, unroll_rounds
from splitbrain.harness.failures import incident_load, recurrence
from splitbrain.harness.failures.episodes import build_repeating_scenario
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.same_failure import find_violation_to_reproduce
from splitbrain.harness.failures.scenario_validation import find_scenario_problems
from splitbrain.harness.failures.shrink.real_passes import remove_nodes_and_clients, simplify_scripted_faults
from splitbrain.harness.failures.stand_ins import has_stand_ins
from splitbrain.harness.failures.suspect_faults import has_failed_before_any_fault, rank_suspect_episodes
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.faults.scheduling.rounds import LeaderExchange
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.causes.incident import Incident, Symptom
from splitbrain.harness.reports.records import RecordedEvent
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.stored_run import convert_run_json
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.varied_load import LoadPeriod

PLAN = Plan(system="mine.py", faults=("kill", "pause"), options=("a=1",), varied_options=("b=2", "c=3"))
EXIT = Finding(Outcome.VIOLATION, Check.EXIT, part="bad log", node="n5", evidence="n5 exited", at_ns=22 * SECOND)


def make_fault(fault_id, start_s, end_s, first_node):
    family = fault_id.partition("-")[0]
    order = sorted(PLAN.node_ids, key=lambda node: node != first_node)
    return Fault(fault_id, family, family, ("one",), {"order": order}, start_s * SECOND, end_s * SECOND)


FAULTS = (
    make_fault("kill-1", 3, 4, "n1"),
    make_fault("pause-1", 10, 12, "n2"),
    make_fault("kill-2", 11, 13, "n5"),
    make_fault("pause-2", 20, 21, "n3"),
    make_fault("kill-3", 25, 26, "n5"),
)
SCENARIO = Scenario(PLAN, Conditions(), FAULTS)


def write_run(folder, faults):
    """Writes a run in which n5 leads, and exits at 22 s."""
    folder.mkdir()
    metadata = {"plan": PLAN, "outcome": "violation", "findings": [EXIT], "failure": FailedCheck(Check.EXIT)}
    (folder / "run.json").write_bytes(msgspec.json.encode(metadata))
    (folder / "schedule.json").write_bytes(msgspec.json.encode(faults))
    with (folder / "faults.jsonl").open("w") as file:
        for fault in faults:
            resolved = {"leader": "n5", "nodes": fault.parameters["order"][:1]}
            for phase in (FaultPhase.REQUESTED, FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEALED):
                at_ns = fault.until if phase == FaultPhase.HEALED else fault.at
                line = {"fault": fault.id, "family": fault.family, "phase": phase, "t": at_ns, "resolved": resolved}
                print(json.dumps(line), file=file)
    return folder


@pytest.fixture
def episodes(tmp_path):
    return rank_suspect_episodes(SCENARIO, read_run(write_run(tmp_path / "run", FAULTS)))


@pytest.fixture
def replay(tmp_path, monkeypatch, capsys):
    """Runs the command on a fake store, whose runs have the findings that `find` returns for their scenario."""

    def run_command(find, *arguments):
        tried = []

        def run_scenario(scenario, *_, **__):
            tried.append(scenario)
            findings = find(scenario)
            result = make_run_result(scenario.plan, findings[0].outcome if findings else Outcome.PASS, ["why"])
            folder = write_run(tmp_path / str(len(tried)), unroll_rounds(scenario).faults)
            failure = FailedCheck(Check.EXIT) if result.outcome == Outcome.VIOLATION else None
            return replace(result, run=str(folder), findings=findings, failure=failure)

        monkeypatch.setattr(recurrence, "run_scenario", run_scenario)
        monkeypatch.setattr("splitbrain.harness.failures.replay.run_scenario", run_scenario)
        status = run_command_line(["replay", str(write_run(tmp_path / "run", FAULTS)), *arguments])
        return status, capsys.readouterr().out, tried

    return run_command


def list_ids(faults):
    return [fault.id for fault in faults]


def test_episode_that_hit_the_failed_node_ranks_before_a_later_one(episodes):
    assert list(map(list_ids, episodes)) == [["kill-2", "pause-1"], ["pause-2"], ["kill-1"]]


@pytest.mark.parametrize("start_s, expected", [(21, ["kill-2", "final-restart"]), (23, ["kill-2"])])
def test_final_restart_before_the_violation_is_repeated_with_the_main_suspect(tmp_path, start_s, expected):
    faults = (FAULTS[2], replace(make_fault("kill-9", start_s, start_s + 1, "n1"), id="final-restart"))
    (episode,) = rank_suspect_episodes(replace(SCENARIO, faults=faults), read_run(write_run(tmp_path / "run", faults)))
    assert list_ids(episode) == expected


def test_rounds_keep_order_and_overlap_but_not_long_gaps(episodes):
    scenario = unroll_rounds(build_repeating_scenario(SCENARIO, episodes[:2], 20))
    times = [(fault.at / SECOND, fault.until / SECOND) for fault in scenario.faults]
    assert times == [(1, 3), (2, 4), (6, 7), (8, 10), (9, 11), (13, 14)]
    assert not list(find_scenario_problems(scenario))
    log = create_empty_run_log(scenario.plan, scenario.faults, scenario.periods)
    assert not log.times.baseline_end_ns, "a pass must not require faults that were left out"


def test_run_with_rounds_has_each_episode_only_once(episodes, tmp_path):
    scenario = build_repeating_scenario(SCENARIO, episodes[:1], 30)
    run = read_run(write_run(tmp_path / "again", unroll_rounds(scenario).faults))
    assert list(map(list_ids, rank_suspect_episodes(scenario, run))) == [["kill-2", "pause-1"]]


def test_crash_during_the_first_start_is_replayed_once_even_if_the_load_never_began(tmp_path):
    crash = Fault(
        "crash-0",
        "crash",
        "kill",
        ("one",),
        {"order": ["n1"], "phase": "first-start", "point": "sync wal", "method": "kill before"},
        0,
        1,
    )
    folder = write_run(tmp_path / "run", [crash, *FAULTS])
    (folder / "faults.jsonl").unlink()
    recorded = load_run_or_scenario_to_replay(tmp_path, str(folder)).scenario
    assert rank_suspect_episodes(recorded, read_run(folder)) == [(crash,)]
    scenario = unroll_rounds(build_repeating_scenario(SCENARIO, [(crash,), FAULTS[:1]], 10))
    assert list_ids(scenario.faults) == ["crash-0", "kill-1", "kill-1.round2"]


def test_each_round_hits_the_node_that_led_when_its_episode_began(episodes):
    faults = unroll_rounds(build_repeating_scenario(SCENARIO, episodes[:1], 10)).faults
    exchange = LeaderExchange()
    hit = [
        resolve_targets(exchange.reorder_nodes(fault, leader), leader, PLAN.node_ids)
        for fault, leader in zip(faults, ["n2", "n3", "n1", "n1"], strict=True)
    ]
    assert hit == [("n5",), ("n2",), ("n2",), ("n1",)]


def test_former_leader_stays_among_fewer_nodes(episodes):
    smaller = next(remove_nodes_and_clients(build_repeating_scenario(SCENARIO, episodes[:1], 10)))
    assert not list(find_scenario_problems(smaller))
    assert LeaderExchange().reorder_nodes(smaller.faults[1], "n3").parameters["order"][0] == "n3"


@pytest.mark.parametrize("round_ns, at", [(1, SECOND), (SECOND, Trigger("leader-elected"))])
def test_invalid_rounds_are_rejected(round_ns, at):
    scenario = replace(SCENARIO, faults=(replace(FAULTS[0], at=at),), round_ns=round_ns)
    assert [problem.path for problem in find_scenario_problems(scenario)] == ["round_ns"]


def test_stale_read_of_a_run_that_was_stopped_without_examination_is_undecided():
    content = {
        "findings": msgspec.to_builtins([Finding(Outcome.VIOLATION, Check.HISTORY, "stale-read")]),
        "plan": {"stop_at_violation": True},
    }
    assert find_violation_to_reproduce(convert_run_json(content)).rule == "stale-or-lost"
    assert find_violation_to_reproduce(convert_run_json({**content, "examination": []})).rule == "stale-read"


def test_replay_adds_suspects_until_the_failure_is_back(replay):
    status, text, tried = replay(lambda scenario: [EXIT] * ("kill-1" in list_ids(scenario.faults)), "--budget", "1h")
    assert (status, [len(scenario.faults) for scenario in tried]) == (1, [2, 4])
    assert text.startswith("the same failure came back (exit/bad log): 2 runs with 7 rounds")


def test_another_failure_is_counted_and_does_not_end_the_replay(replay):
    findings = iter([replace(EXIT, part="other"), EXIT])
    _, text, tried = replay(lambda _: [next(findings)], "--budget", "1h", "--json")
    output = json.loads(text)
    assert (output["same"], output["another"]) == (1, 1)
    assert [attempt["same"] for attempt in output["attempts"]] == [False, True]
    assert [scenario.plan.stop_at_violation for scenario in tried] == [True, False]


def test_times_tells_failures_apart_like_a_budget(replay):
    findings = iter([replace(EXIT, part="other"), EXIT])
    output = json.loads(replay(lambda _: [next(findings)], "--times", "2", "--json")[1])
    assert (output["same"], output["another"]) == (1, 1)


def test_fix_is_tested_with_other_settings(replay):
    status, text, (scenario,) = replay(lambda _: [], "--budget", "1e-9", "--set", "a=5", "--set", "b=6")
    assert (scenario.plan.options, scenario.plan.varied_options) == (("a=5", "b=6"), ("c=3",))
    assert (status, text.partition(" (")[0]) == (0, "the failure did not come back")


def test_runs_that_cannot_start_do_not_look_like_a_fix(replay):
    error = Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR)
    status, text, tried = replay(lambda _: [error], "--budget", "1h")
    assert (status, len(tried)) == (4, recurrence.MAX_ERRORS_IN_A_ROW)
    assert "nothing is known" in text


@pytest.mark.parametrize("arguments", [("--times", "2"), ("--cluster", "sim")])
def test_budget_conflicts_with_times_and_the_simulator(replay, arguments):
    assert replay(lambda _: [], "--budget", "1", *arguments) == (2, "", [])


def test_run_without_episodes_has_all_its_time_to_meet_the_requirements_of_the_baseline():
    baseline_end_ns, _, _ = build_repeating_scenario(SCENARIO, [], 10).periods
    assert baseline_end_ns == 9 * SECOND


@pytest.mark.parametrize(
    "seconds, rate_scales, idles", [(2, [4], False), (6, [3, 1], False), (8, [1, 3], False), (12.5, [1, 3], True)]
)
def test_attempts_have_the_load_of_the_incident(tmp_path, monkeypatch, seconds, rate_scales, idles):
    periods = (LoadPeriod(3, 4, is_opening=True), LoadPeriod(2), LoadPeriod(2, 3, idle_seconds=2))
    run = read_run(write_run(tmp_path / "run", FAULTS))
    run.events.extend(RecordedEvent("invoke", 0, t=at * SECOND, workload="register") for at in range(20) if at != 11)
    incident = Incident(Symptom.STALE_READ, seconds * SECOND, seconds * SECOND, "n1")
    monkeypatch.setattr(incident_load, "find_incident", lambda _: incident)
    for attempt in next(recurrence.plan_attempts(replace(SCENARIO, plan=replace(PLAN, load_periods=periods)), run)):
        assert not attempt.plan.opening_seconds
        assert [period.rate_scale for period in attempt.plan.load_periods] == rate_scales
        assert any(period.idle_seconds for period in attempt.plan.load_periods) == idles


@pytest.fixture
def failed_run(tmp_path):
    return read_run(write_run(tmp_path / "run", FAULTS))


def plan_first_series(run, **settings):
    return next(recurrence.plan_attempts(replace(SCENARIO, plan=replace(PLAN, **settings)), run))


@pytest.mark.parametrize(
    "settings, kinds",
    [
        ({"faults": ("chaos",)}, ["kill", "relapse"]),
        ({"faults": ("chaos", "-partition")}, ["kill"]),
        ({"faults": ("chaos",), "cluster": "external"}, []),
        ({}, []),
    ],
)
def test_kill_gets_only_stand_ins_that_the_run_was_allowed(failed_run, settings, kinds):
    attempts = [attempt for attempt in plan_first_series(failed_run, **settings) if has_stand_ins(attempt.faults)]
    assert [fault.kind for attempt in attempts for fault in attempt.faults] == kinds
    assert not [problem for attempt in attempts for problem in find_scenario_problems(attempt)]


def test_shrinking_pins_a_stand_in_to_a_point_that_it_has_hit(failed_run):
    attempt = plan_first_series(failed_run, faults=("chaos",))[1]
    resolved = {"parameters": {"point": "rename index", "method": "kill after"}}
    failed_run.faults.append(RecordedFault("stand-in-1.round2", "crash", "kill", "", resolved=resolved))
    assert next(simplify_scripted_faults(attempt, failed_run)).faults[0].parameters["point"] == "rename index"


@pytest.mark.parametrize("cluster, rates", [("local", [100, 300, 300]), ("external", [100, 100, 100])])
def test_later_attempts_have_a_heavier_load(failed_run, cluster, rates):
    assert [attempt.plan.rate for attempt in plan_first_series(failed_run, cluster=cluster, rate=100)] == rates


def test_attempts_end_a_second_after_their_last_round(failed_run):
    for attempt in plan_first_series(failed_run):
        assert attempt.plan.end_ns - unroll_rounds(attempt).faults[-1].until == SECOND


@pytest.mark.parametrize("spares_majority", [False, True])
def test_crashed_node_is_made_the_leader_if_data_was_wrong(failed_run, monkeypatch, spares_majority):
    parameters = {"point": "sync log", "promote": False, "spares_majority": spares_majority}
    crash = Fault("crash-1", "crash", "kill", ("one",), parameters, SECOND, 2 * SECOND)
    monkeypatch.setattr(recurrence, "rank_suspect_episodes", lambda *_: [(crash,)])
    monkeypatch.setattr(recurrence, "find_incident", lambda _: Incident(Symptom.WRONG_STATE, 0, 0, "n1"))
    assert plan_first_series(failed_run)[0].faults[0].parameters["promote"] != spares_majority
    assert not plan_first_series(failed_run, faults=("chaos", "-pause"))[0].faults[0].parameters["promote"]


@pytest.mark.parametrize("faults, is_before", [(FAULTS[-1:], True), (FAULTS[-2:], False)])
def test_violation_before_the_first_fault_is_recognized(tmp_path, faults, is_before):
    assert has_failed_before_any_fault(read_run(write_run(tmp_path / "run", faults))) == is_before
