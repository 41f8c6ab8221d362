"""Tests that the story, `replay`, experiments and `shrink` name the place of a race. The store is a fake."""

import itertools
import json
import shutil
from contextlib import nullcontext

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario, encode_scenario
from splitbrain.harness.failures import experiment, replay
from splitbrain.harness.failures.recurrence import plan_attempts
from splitbrain.harness.failures.shrink import real
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.process.hold_records import list_held_places
from splitbrain.harness.faults.recording.recorder import StepStart
from splitbrain.harness.faults.step import Effect, RecordedHold
from splitbrain.harness.holds.places import Place, PlaceKind
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.causes.experiment import Trial, conclude_experiment, read_experiment
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.black_box_run import write_black_box_run
from tests.support.harness.fake_campaign import SHALLOW, make_result_with_findings
from tests.support.harness.run_file_edits import write_jsonl

# n1 holds one place every 100 ms from 1 s on, so place 10 is held during the write. The kill at 6 s exposes the loss.
PLACES = [Place(f"a.io/store.F{n}", 8, "/src/store.go", 200 + n, PlaceKind.AFTER_UNLOCK) for n in range(30)]
OPERATIONS = [
    (0.5, 0.51, "write", 1, 1, "n1"),
    (2.01, 2.02, "write", 2, 2, "n1"),
    (5.0, 5.01, "read", None, 2, "n1"),
    (9.0, 9.01, "read", None, 1, "n1"),
]
ORDER = {"order": ["n1", "n2", "n3"]}
HOLD = Fault("hold-0", "hold", "resume", ("all",), ORDER | {"places": msgspec.to_builtins(PLACES)}, SECOND, 4 * SECOND)
KILL = Fault("kill-1", "kill", "kill", ("one",), ORDER, 6 * SECOND, 7 * SECOND)
PLAN = Plan(nodes=3, seconds=12.0, faults=("hold", "kill"), workloads=("register",))
SCENARIO = Scenario(PLAN, Conditions(), (HOLD, KILL), failure=FailedCheck(Check.HISTORY, "register"))
LOSS = Finding(Outcome.VIOLATION, Check.HISTORY, rules.LOST, subject="register", at_ns=9 * SECOND)


def observe(name, faults, *, has_failed):
    conditions = ConditionSet(faults=tuple(sorted({fault.family for fault in faults})))
    sighting = Sighting(replace(identify(LOSS), conditions=conditions), conditions)
    return Observation(name, conditions, (sighting,) if has_failed else ())


@pytest.fixture
def failed_run(tmp_path):
    faults = [("hold", "resume", {"nodes": ["n1", "n2"]}, 1, 4), ("kill", "kill", {"nodes": ["n1"]}, 6, 7)]
    folder = write_black_box_run(tmp_path / "run", OPERATIONS, faults=faults, leaders=[(0, "n1")], workload="register")
    lines = list(read_json_lines(folder / "faults.jsonl"))
    for number, (node, places) in enumerate([("n2", PLACES[::-1]), ("n1", PLACES)]):
        holds = (RecordedHold(each, 0, 40 * MILLISECOND).shift(n * SECOND // 10) for n, each in enumerate(places))
        step = StepStart(number, Effect.HOLD, (node,), "threads were held", holds=tuple(holds))
        lines.insert(1, lines[0] | {"phase": FaultPhase.STEP, "evidence": msgspec.to_builtins(step)})
    write_jsonl(folder / "faults.jsonl", lines)
    (folder / "scenario.json").write_bytes(encode_scenario(SCENARIO))
    metadata = json.loads((folder / "run.json").read_text())
    metadata |= {"findings": [LOSS], "observation": observe("run", SCENARIO.faults, has_failed=True)}
    (folder / "run.json").write_bytes(msgspec.json.encode(metadata))
    return folder


@pytest.fixture
def fail_if(failed_run, monkeypatch):
    numbers = itertools.count()

    def install(predicate):
        def run_scenario(scenario, *_, **__):
            folder = shutil.copytree(failed_run, failed_run.with_name(f"trial-{next(numbers)}"))
            has_failed = predicate(scenario.faults)
            result = make_run_result(scenario.plan, Outcome.VIOLATION if has_failed else Outcome.PASS, ["a reason"])
            observation = observe(folder.name, scenario.faults, has_failed=has_failed)
            return replace(result, run=str(folder), findings=[LOSS] * has_failed, observation=observation)

        monkeypatch.setattr(real, "run_scenario", run_scenario)
        monkeypatch.setattr(experiment, "run_scenario", run_scenario)
        monkeypatch.setattr(experiment, "write_report", lambda _: None)

    return install


def shrink(failed_run, scenario=SCENARIO):
    return real.shrink_real_cluster_run(scenario, failed_run, failed_run.parent, 3600, SilentProgress())[0].scenario


def test_story_names_the_hold_during_the_update_although_the_loss_shows_later(failed_run):
    lines = tell_story(read_run(failed_run)).lines
    assert "2.000 s: a thread of n1 was held for 40 ms in `store.F10` (store.go:210)." in lines
    assert not any("n2 was held" in line for line in lines)


def test_place_where_a_thread_only_stopped_briefly_is_a_suspect_too(failed_run):
    run, place = read_run(failed_run), replace(PLACES[0], function="main.fill")
    record = next(each for each in run.faults[0].phases if each.evidence.get("nodes") == ["n1"])
    record.evidence["traps"] = msgspec.to_builtins([RecordedHold(place, SECOND, SECOND + 30 * MILLISECOND)])
    assert "2.000 s: threads of n1 stopped briefly in `main.fill` (store.go:200)." in tell_story(run).lines
    assert place in list_held_places(next(plan_attempts(SCENARIO, run))[0].faults)


def test_replay_begins_with_the_suspect_places_and_the_restart_that_followed(failed_run):
    attempt, wider, *_ = next(plan_attempts(SCENARIO, read_run(failed_run)))
    assert [fault.family for fault in attempt.faults] == ["hold", "kill"]
    assert list_held_places(attempt.faults) == (PLACES[10],)
    assert set(list_held_places(wider.faults)) == set(PLACES[8:12])


@pytest.mark.parametrize("number", [10, 27])
def test_experiment_names_the_place_that_runs_have_shown_even_if_another_was_suspected(failed_run, fail_if, number):
    fail_if(lambda faults: PLACES[number] in list_held_places(faults))
    experiment.run_experiment(failed_run, failed_run.parent, 600, SilentProgress())
    assert f"holding a thread in {PLACES[number].describe()} is enough" in read_experiment(failed_run).sentence


def test_experiment_blames_no_place_for_a_flaky_failure_that_needs_only_the_kill(failed_run, fail_if):
    luck = itertools.chain([False], itertools.cycle([False, True]))
    fail_if(lambda faults: any(each.family == "kill" for each in faults) and (len(faults) > 1 or next(luck)))
    experiment.run_experiment(failed_run, failed_run.parent, 600, SilentProgress())
    assert "a kill and restart of one node is enough" in read_experiment(failed_run).sentence
    assert not read_experiment(failed_run).sufficient_places


@pytest.mark.parametrize("command", ["experiment", "shrink"])
def test_conclusion_says_if_any_hold_will_do(failed_run, fail_if, command):
    fail_if(lambda faults: bool(list_held_places(faults)))
    if command == "shrink":
        shrink(failed_run)
    else:
        experiment.run_experiment(failed_run, failed_run.parent, 600, SilentProgress())
    assert "but it also fails with holds in other functions" in read_experiment(failed_run).sentence


def test_place_is_not_called_enough_after_too_few_runs():
    wide, narrow = Trial("many", (), 3, 3, tuple(PLACES)), Trial("one", (), 1, 1, (PLACES[0],))
    assert conclude_experiment(Trial(runs=3), [wide, narrow]).sentence.startswith("many is enough")
    trials = [replace(wide, failed=5, runs=5), replace(narrow, failed=3, runs=3)]
    assert conclude_experiment(Trial(runs=3), trials).sentence.startswith("one is enough")


def test_shrink_keeps_one_place_and_adds_it_to_the_report(failed_run, fail_if):
    fail_if(lambda faults: PLACES[27] in list_held_places(faults))
    assert list_held_places(shrink(failed_run).faults) == (PLACES[27],)
    assert read_experiment(failed_run).sentence.startswith("holding a thread in `store.F27` (store.go:227) is enough")


@pytest.mark.parametrize("faults", [(HOLD, KILL), (replace(HOLD, kind="kill"),)])
def test_shrink_names_no_place_if_a_plain_kill_is_enough(failed_run, fail_if, faults):
    fail_if(lambda faults: any(fault.kind == "kill" for fault in faults))
    assert [fault.family for fault in shrink(failed_run, replace(SCENARIO, faults=faults)).faults] == ["kill"]


@pytest.mark.parametrize(
    "stored, held, unsupported, message",
    [
        pytest.param(PLACES[:1], [replace(PLACES[0], offset=99, line=7)], {}, None, id="moved"),
        pytest.param(PLACES, PLACES[:1], {}, None, id="not narrowed"),
        pytest.param(PLACES[:1], [], {}, "store.F0", id="gone"),
        pytest.param(PLACES[:2], PLACES[:1], {}, "store.F1", id="one of two is gone"),
        pytest.param(PLACES, [], {"hold": "tracing is forbidden"}, "tracing is forbidden", id="unsupported"),
    ],
)
def test_kept_scenario_does_not_pass_by_its_kill_alone(failed_run, monkeypatch, stored, held, unsupported, message):
    def run_scenario(scenario, *_, **__):
        log = create_empty_run_log(scenario.plan, scenario.faults)
        log.replace_schedule(scenario.faults, unsupported)
        evidence = {"holds": msgspec.to_builtins([RecordedHold(place, 0, 1) for place in held])}
        log.faults.steps.append(FaultProgress(HOLD.id, FaultPhase.STEP, SECOND, {}, evidence))
        (failed_run / "run.json").write_bytes(msgspec.json.encode({"floors": evaluate_pass_criteria(log)}))
        result = make_result_with_findings(scenario.plan, SHALLOW)
        return replace(result, run=str(failed_run), operations={"ok": 1})

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    hold = replace(HOLD, parameters=ORDER | {"places": msgspec.to_builtins(stored)})
    file = failed_run.with_name("kept.json")
    file.write_bytes(encode_scenario(replace(SCENARIO, faults=(hold, KILL))))
    with pytest.raises(AssertionError, match=message) if message else nullcontext():
        replay.assert_scenario_passes(file, 2, file.parent)
