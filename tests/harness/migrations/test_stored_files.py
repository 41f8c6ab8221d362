"""Tests that the loaders convert the files of earlier releases, and ask for aliases only then."""

import gzip
import json
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.campaigns.compare.comparison_file import read_comparison
from splitbrain.harness.campaigns.compare.comparison_result import Comparison, ComparisonRow
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.failure_groups import read_campaign_summary
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.diagnosis.presence import SoughtFailure
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.same_failure import find_expected_failure, has_headline
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.causes.experiment import Conclusion, Experiment, Trial, read_experiment
from splitbrain.harness.reports.stored_run import convert_run_json
from splitbrain.harness.runner.run_log_file import RUN_LOG_FILE, read_run_log, write_run_log
from splitbrain.harness.util.stats import Estimate
from tests.support.harness.aliases import list_aliases
from tests.support.harness.fake_campaign import FakeRunner, run_campaign_with_findings, run_fake_campaign
from tests.support.harness.scripted_run import ScriptedRun, capture_stack
from tests.support.source_tree import ROOT

OLD_NAMES = {"former_signatures": ["exit/signal 11"], "signature_in_1_2": "exit/signal 11/in die"}


def judge_crash_under(plan: Plan, folder: Path) -> Finding:
    run = ScriptedRun(folder)
    run.log.plan = replace(run.log.plan, alias_namings=plan.alias_namings)
    run.exit_node("n1", 1, "", crashed=True, code=-11, stack=capture_stack("load", "main"))
    return run.analyze_findings()[0]


def encode_old_scenario(plan: Plan, **fields) -> str:
    content = json.loads(encode_scenario(generate_scenario(plan)))
    del content["version"]
    return json.dumps(content | fields)


def test_new_crash_has_no_aliases(tmp_path):
    assert judge_crash_under(Plan(), tmp_path).aliases == ()


@pytest.mark.parametrize(
    "mark, namings",
    [
        ('"exit/signal 11"\nformat = 5', ()),
        ('"stale-read"', ()),
        ('"exit/signal 11"\nformat = 4', (4,)),
        ('"log/torn"\nformat = 3', (3, 4)),
        ('"exit/signal 11"\nformat = 2', (1, 2, 3, 4)),
        ('"liveness/reads/no key"', (1, 2, 3, 4)),
    ],
)
def test_runs_of_a_night_work_out_only_the_aliases_that_its_marks_need(tmp_path, mark, namings):
    (tmp_path / "known.toml").write_text(f"[[failure]]\nsignature = {mark}\n")
    plans = []
    run_fake_campaign(tmp_path, FakeRunner(plans.append), Campaign("x", (Matrix(seeds="1"),)))
    assert [plan.alias_namings for plan in plans] == [namings]


def test_old_scenario_knows_its_crash_by_its_old_name(tmp_path):
    failure = msgspec.to_builtins(FailedCheck("exit"))
    scenario = decode_scenario(encode_old_scenario(Plan(), failure=failure, signature="exit/signal 11"))
    crash = judge_crash_under(scenario.plan, tmp_path)
    assert list_aliases(crash, "1.1") == [scenario.signature]
    assert has_headline(find_expected_failure(scenario), [crash])
    assert decode_scenario(encode_scenario(scenario)) == scenario


def test_scenario_with_a_name_of_1_2_was_named_by_a_later_release():
    old = encode_old_scenario(Plan(), signature="exit/in load", signature_in_1_2="exit/in die")
    assert decode_scenario(old).plan.alias_namings == (1, 2, 4)


def test_new_scenario_asks_for_no_aliases():
    scenario = replace(generate_scenario(Plan()), signature="exit/signal 11")
    assert decode_scenario(encode_scenario(scenario)).plan.alias_namings == ()


def test_stored_names_of_a_run_become_aliases():
    stored = convert_run_json(
        {"findings": [{"outcome": "violation", "check": "exit", "earlier_error": "x", **OLD_NAMES}]}
    )
    names = [list_aliases(stored.findings[0], release) for release in ("1.0", "1.1", "1.2", "1.3")]
    assert names == [["exit/x"], ["exit/signal 11"], ["exit/signal 11/in die"], []]


def test_old_mark_covers_a_crash_in_a_stored_night_by_its_stored_name(tmp_path):
    crash = Finding(Outcome.VIOLATION, Check.EXIT, part="signal 11/in load", evidence="n1 exited")
    folder = run_campaign_with_findings(tmp_path, [crash]).folder
    content = json.loads((folder / "findings.json").read_text())
    del content["version"]
    content["groups"][0]["sightings"][0]["failure"] |= OLD_NAMES
    (folder / "findings.json").write_text(json.dumps(content))
    (sighting,) = read_campaign_summary(folder).groups[0].sightings
    for mark_format, status in ((3, "known"), (4, "new"), (5, "new")):
        (tmp_path / "known.toml").write_text(
            f'[[failure]]\nsignature = "exit/signal 11/in die"\nformat = {mark_format}'
        )
        assert sighting.judge(read_known_failures(tmp_path / "known.toml")) == status


@pytest.mark.parametrize("name", ["d_engine", "mongodb", "mysql", "nomad", "vault"])
def test_adapter_that_has_moved_is_found(tmp_path, name):
    old, new = f"{ROOT}/docs/findings/{name}.py", str(ROOT / "examples" / name / f"{name}.py")
    assert convert_run_json({"plan": {"system": f"{old}:Store"}}).plan.system == f"{new}:Store"
    (tmp_path / "scenario.json").write_text(encode_old_scenario(Plan(system=old)))
    plan = load_run_or_scenario_to_replay(tmp_path, str(tmp_path / "scenario.json")).scenario.plan
    assert find_adapter(plan.system).file == new
    (cell,) = expand_campaign(Campaign("x", (Matrix(seeds="1", systems=(old,)),)), tmp_path / "regressions.toml", "x")
    assert find_adapter(cell.plan.system).file == new


def test_users_own_adapter_with_such_a_path_stays(tmp_path):
    own = tmp_path / "docs" / "findings" / "mysql.py"
    own.parent.mkdir(parents=True)
    own.touch()
    assert convert_run_json({"plan": {"system": str(own)}}).plan.system == str(own)


def test_row_of_a_comparison_gets_its_current_name(tmp_path):
    row = ComparisonRow("without an answered write after a killed leader, median", "s", Estimate(1), Estimate(2))
    empty = {name: [] for name in ("seeds", "broken_by_a", "broken_by_b", "runs")}
    comparison = Comparison(
        Outcome.PASS,
        "",
        "a",
        "b",
        same_schedules=True,
        interrupted=False,
        rows=[row],
        folder="",
        wall_seconds=1,
        **empty,
    )
    content = msgspec.to_builtins(comparison)
    del content["version"]
    (tmp_path / "compare.json").write_text(json.dumps(content))
    assert read_comparison(tmp_path / "compare.json").rows[0].name == "failover time, median"


def test_load_in_a_run_log_of_1_3_counts_as_a_wait(tmp_path):
    write_run_log(tmp_path, create_empty_run_log(Plan(), ()))
    log = json.loads(gzip.decompress((tmp_path / RUN_LOG_FILE).read_bytes()))["log"] | {"loads": [[1, 0.5], [9, 4.0]]}
    (tmp_path / RUN_LOG_FILE).write_bytes(gzip.compress(json.dumps({"version": 1, "log": log}).encode()))
    assert [msgspec.structs.astuple(wait)[:3] for wait in read_run_log(tmp_path).machine.cpu_waits] == [
        (1, 9, {"": 0.75})
    ]


def test_sentence_of_an_experiment_is_split_into_its_needs(tmp_path):
    needs = ConditionSet(faults=("power",))
    sentence = f"needs {needs.describe()}: 3 of 3 runs with; a power cut is enough"
    content = msgspec.to_builtins(Experiment(Conclusion.FAULTS_ARE_ENOUGH, sentence, Trial(), (), needs=needs))
    del content["version"]
    (tmp_path / "experiment.json").write_text(json.dumps(content))
    experiment = read_experiment(tmp_path)
    assert (experiment.lines, experiment.list_lines_without(needs)) == ([sentence], ["a power cut is enough"])


def test_facts_of_a_night_that_only_its_texts_had_get_their_fields(tmp_path):
    folder = run_campaign_with_findings(tmp_path, [Finding(Outcome.VIOLATION, Check.EXIT, evidence="n1 exited")]).folder
    content = json.loads((folder / "findings.json").read_text())
    del content["version"]
    evidence = ["needs a kill: 3 of 3", "needs sync=no: 3 of 3"]
    content["groups"][0] |= {"command": "splitbrain replay a", "evidence": evidence, "cause": "needs a kill: 5 of 5"}
    runs = {key: value for key, value in content["combinations"][0].items() if key != "hampered"}
    content["combinations"] = [runs | {"combination": f"current on {each}, chaos"} for each in ("local", "sim")]
    (folder / "findings.json").write_text(json.dumps(content))
    night = read_campaign_summary(folder)
    assert (night.groups[0].is_replay, night.groups[0].stated_evidence) == (True, evidence[:1])
    assert [each.count_able(SoughtFailure((Failure("stale-read"),))) for each in night.combinations] == [0, 1]


def test_caveat_about_the_search_is_told_from_the_others():
    caveats = ["kinds of request not tested (left out by the search in this run): cas", "not tested: holds"]
    assert convert_run_json({"caveats": caveats}).search_caveats == caveats[:1]
