"""Tests that a mark covers only its conditions, over several nights of fake runs."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns import campaign_outcome, jobs
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, summarize_failure_groups
from splitbrain.harness.campaigns.config import Campaign, Matrix, Retention
from splitbrain.harness.campaigns.failure_groups import GroupSummary, judge_group
from splitbrain.harness.campaigns.known_failures import read_known_failures, write_known_failures
from splitbrain.harness.campaigns.marking import Marker
from splitbrain.harness.campaigns.observations import TargetObservations
from splitbrain.harness.campaigns.rates import split_setup
from splitbrain.harness.campaigns.samples import _name_setup
from splitbrain.harness.campaigns.sightings import GroupStatus, Target, TargetSighting
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.reports.causes.experiment import Conclusion, Experiment, Trial
from splitbrain.harness.search.history_file import add_observations
from splitbrain.harness.util.stats import wilson_interval
from tests.support.harness.aliases import make_aliases, make_old_mark
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, FakeRunner, run_fake_campaign

KNOWN, FIXED = TriageStatus.KNOWN, TriageStatus.FIXED
LOSS = replace(STALE_FOLLOWER_READ, rule="lost-update", part="after-crash")
TWO_HOLDERS = replace(LOSS, rule="lock-held-by-two", part="")
LOST = "lost-update/after-crash"
POWER_MARK = KnownFailure(LOST, faults=("power",))


class Run(NamedTuple):
    fault: str
    finding: Finding | None = None
    symptom: Finding | None = None


POWER_LOSS, KILL_LOSS, KILL_PASS = Run("power", LOSS), Run("kill", LOSS), Run("kill")
DECISIVE_RUNS = [POWER_LOSS, KILL_PASS] * 4


def run_night(folder: Path, *runs: Run, **fields) -> CampaignReport:
    def run_plan(plan, *arguments):
        fault, finding, symptom = runs[plan.seed - 1]
        record = FakeRunner(lambda _: finding)(plan, *arguments)
        conditions = ConditionSet(requests=("read",), faults=(fault,))
        sightings = tuple(
            Sighting(Failure(identify(each).signature, conditions), is_symptom=each is symptom)
            for each in filter(None, (finding, symptom))
        )
        record.observation = Observation(Path(record.run).name, conditions, sightings)
        record.symptoms = [symptom] if symptom else []
        Path(record.run, "run.json").write_bytes(msgspec.json.encode({**msgspec.to_builtins(record), "plan": plan}))
        return record

    campaign = Campaign("nightly", (Matrix(seeds=f"1..{len(runs)}"),), **fields)
    return run_fake_campaign(folder / "results", run_plan, campaign, file_folder=folder)


def triage(folder: Path, **options) -> tuple[KnownFailure, ...]:
    list_or_mark_campaign_failures(TriageArgs("nightly", results=str(folder / "results"), **options))
    return read_known_failures(folder / "known.toml")


def see(signature: str = LOST, *settings: str, fault: str = "power", build: str = "current") -> TargetSighting:
    return Target(build, settings=settings).make_sighting(signature, ConditionSet(faults=(fault,)))


def make_group(*sightings: TargetSighting) -> GroupSummary:
    first, *others = dict.fromkeys(each.failure.signature for each in sightings)
    builds = {each.target.name: 1 for each in sightings}
    group = GroupSummary("id", first, others, GroupStatus.NEW, 1, wilson_interval(1, 1), builds, [], "", [], "")
    return replace(group, sightings=list(sightings))


def mark(known, *sightings: TargetSighting, status: TriageStatus = KNOWN, is_named: bool = False) -> list[KnownFailure]:
    marker = Marker(known, [])
    marker.mark_group(make_group(*sightings), status, is_named=is_named)
    entries = list(marker.entries.values())
    assert {each.judge(entries) for each in sightings} == {"known" if status == KNOWN else "back"}
    return entries


def test_mark_stays_broad_until_a_later_night_brings_evidence(tmp_path, capsys):
    run_night(tmp_path, *[POWER_LOSS] * 4)
    (entry,) = triage(tmp_path, known_="all")
    assert (entry.faults, entry.is_provisional) == ((), True)
    assert "stays broad" in capsys.readouterr().out
    run_night(tmp_path, *[KILL_PASS] * 4)
    assert triage(tmp_path) == (entry,)
    assert "can now be narrowed" in capsys.readouterr().out
    (entry,) = triage(tmp_path, known_="all")
    assert entry.faults == ("power",)
    assert entry.evidence == ("needs a power cut: 4 of 4 runs with, 0 of 4 without",)


def test_nights_before_the_bug_are_no_evidence(tmp_path):
    run_night(tmp_path, *[KILL_PASS] * 4)
    run_night(tmp_path, *[POWER_LOSS] * 4)
    assert not triage(tmp_path, known_="all")[0].conditions


@pytest.mark.parametrize("has_search_history", [False, True])
def test_nights_after_the_fix_are_no_evidence(tmp_path, has_search_history):
    report = run_night(tmp_path, *DECISIVE_RUNS)
    (group,) = summarize_failure_groups(report)
    if has_search_history:
        plan = replace(report.results.cells[0].plan, out=str(report.folder.parent))
        add_observations(plan, [record.observation for record in report.results.records])
    run_night(tmp_path, *[Run("power"), KILL_PASS] * 8)
    assert triage(tmp_path, fixed=group.id)[0].evidence == ("needs a power cut: 4 of 4 runs with, 0 of 4 without",)


def test_sighting_outside_the_mark_fails_the_night_and_is_shown_and_kept(tmp_path, capsys):
    write_known_failures(tmp_path / "known.toml", [POWER_MARK])
    report = run_night(tmp_path, POWER_LOSS, KILL_LOSS, POWER_LOSS)
    (group,) = summarize_failure_groups(report)
    assert (report.outcome, group.status, group.run[-2:]) == ("violation", "new", "-2")
    triage(tmp_path)
    files = [(report.folder / name).read_text() for name in ("junit.xml", "summary.md", "index.html", "findings.json")]
    for text in (capsys.readouterr().out, *files):
        assert "known only with a power cut; this run had none" in text.lower()
    assert 'failures="1" errors="0" skipped="2"' in files[0]
    assert run_night(tmp_path, POWER_LOSS, keep=Retention(gigabytes=1e-9)).outcome == "pass"
    assert (tmp_path / "results" / group.run).exists()


def test_experiment_that_shows_the_anomaly_outside_the_mark_fails_the_night(tmp_path):
    write_known_failures(tmp_path / "known.toml", [POWER_MARK])
    report = run_night(tmp_path, POWER_LOSS)
    failure = see(fault="kill").failure
    trial = Observation("trial", failure.conditions, (Sighting(failure),))
    report.results.add_experiment(
        report.groups[0].best_bucket.example, Experiment(Conclusion.UNDECIDED, "", Trial(), (), observations=(trial,))
    )
    report.results.apply_marks(report.known)
    assert report.outcome == "violation"


def test_widening_outlasts_the_runs_that_caused_it(tmp_path):
    run_night(tmp_path, *DECISIVE_RUNS)
    assert triage(tmp_path, known_="all")[0].faults == ("power",)
    for runs in ([KILL_LOSS], DECISIVE_RUNS):
        shutil.rmtree(tmp_path / "results")
        run_night(tmp_path, *runs)
        assert [entry.faults for entry in triage(tmp_path, known_="all")] == [("kill",)]


def test_old_entry_is_narrowed_only_by_id_and_an_edited_one_never(tmp_path):
    file = tmp_path / "known.toml"
    write_known_failures(file, [make_old_mark(LOST)])
    (group,) = run_night(tmp_path, *DECISIVE_RUNS).groups
    assert triage(tmp_path, known_="all") == (make_old_mark(LOST),)
    (entry,) = triage(tmp_path, known_=group.id)
    assert entry.faults == ("power",)
    write_known_failures(file, [replace(entry, faults=())])
    for ids in ("all", group.id):
        assert not triage(tmp_path, known_=ids)[0].conditions


def test_mark_holds_the_fixed_settings_as_alternatives():
    known = mark([], see(LOST, "sync=no"))
    assert see(LOST, "sync=yes").describe_difference(known) == "known only with sync=no; this run had sync=yes"
    assert [entry.settings for entry in mark(known, see(LOST, "sync=yes"))] == [("sync=no", "sync=yes")]


@pytest.mark.parametrize("varied, expected", [("sync=no", ("sync=no",)), ("sync=yes", ())])
def test_fixed_setting_stays_unless_a_run_that_varied_it_refutes_it(varied, expected):
    sighting = Target("current").make_sighting(LOST, ConditionSet((varied,)))
    assert mark([], see(LOST, "sync=no"), sighting)[0].settings == expected


def test_mark_holds_no_secret():
    target = Target.of(Plan(system="kv.py", options=("password=${SPLITBRAIN_SECRET_PASSWORD}", "sync=no")))
    assert mark([], target.make_sighting(LOST, None))[0].settings == ("sync=no",)


def test_crash_with_a_function_needs_no_conditions():
    (entry,) = mark([], see("exit/signal 6/the log is torn/in cut", "sync=no"))
    assert (entry.settings, entry.provisional) == ((), False)


def test_old_entry_covers_all_settings_with_a_warning():
    sighting = see(LOST, "sync=yes")
    group = judge_group(make_group(sighting), [KnownFailure(LOST)])
    assert (group.status, len(group.warnings)) == ("known", 1)
    assert not judge_group(group, mark([], sighting)).warnings


def test_other_forms_stay_with_their_entries_and_are_not_marked_as_fixed():
    undecided = KnownFailure("stale-or-lost")
    known = mark([undecided], see())
    assert known[0] == undecided
    assert "stale-or-lost" in known[1].also
    assert len(mark(known[1:], see("stale-or-lost"))) == 1
    assert see("stale-or-lost").judge(mark(known, see(), status=FIXED)) == "known"


def test_failure_can_be_fixed_under_one_setting_and_known_under_another():
    known = mark(mark([], see(LOST, "sync=no")), see(LOST, "sync=yes"), status=FIXED)
    assert see(LOST, "sync=no").judge(known) == "known"


def test_mark_replaces_only_the_signatures_and_builds_that_it_covers():
    known = mark([KnownFailure("a", also=("b",), status=FIXED)], see("a", build="bug:x"), see("a", build="bug:y"))
    known = mark(mark(known, see("b")), see("a", build="bug:x"), status=FIXED)
    assert [see("a", build=build).judge(known) for build in ("current", "bug:y")] == ["back", "known"]


def test_fixed_failure_fails_the_night_even_as_a_symptom_that_a_known_entry_lists(tmp_path):
    fixed = KnownFailure(TWO_HOLDERS.rule, status=FIXED, faults=("power",))
    write_known_failures(tmp_path / "known.toml", [KnownFailure(LOST, also=(fixed.signature,)), fixed])
    assert run_night(tmp_path, Run("kill", LOSS, TWO_HOLDERS)).outcome == "pass"
    report = run_night(tmp_path, Run("power", LOSS, TWO_HOLDERS))
    assert report.outcome == "violation"
    assert [group.status for group in summarize_failure_groups(report)] == ["back", "known"]
    assert 'failures="1"' in (report.folder / "junit.xml").read_text()


def test_triage_lists_a_symptom_in_its_first_night(tmp_path, capsys):
    for expected in ([TWO_HOLDERS.rule], []):
        run_night(tmp_path, Run("kill", LOSS, TWO_HOLDERS))
        triage(tmp_path, json=True)
        assert [each["signature"] for each in json.loads(capsys.readouterr().out)["new_symptoms"]] == expected


def test_misspelled_conditions_get_warnings(tmp_path, capsys):
    write_known_failures(tmp_path / "known.toml", [KnownFailure(LOST, requests=("raed",), faults=("powr", "pause"))])
    run_night(tmp_path, POWER_LOSS)
    triage(tmp_path)
    assert " ".join(capsys.readouterr().err.split()).count("did you mean") == 2


def test_runs_get_the_known_failures_of_their_store(tmp_path, monkeypatch):
    write_known_failures(
        tmp_path / "known.toml", [POWER_MARK, KnownFailure("kv: exit"), KnownFailure("a", status=FIXED)]
    )
    received = []

    def run_plan(plan, progress, argv, _command, known, expected, opens_night, **_):
        received.extend(known)
        return FakeRunner()(plan, progress, argv)

    monkeypatch.setattr(jobs, "run_plan", run_plan)
    run_fake_campaign(tmp_path, None, Campaign("x", (Matrix(seeds="1"),)))
    assert received == [Failure(LOST, POWER_MARK.conditions)]


def test_new_mark_of_a_bare_signal_does_not_cover_a_crash_with_a_message():
    bare, specific = see("exit/signal 6"), see("exit/signal 6/the log is torn")
    known = mark([], bare)
    assert specific.judge(known) == "new"
    assert len(mark(known, specific)) == 2
    assert specific.judge([make_old_mark("exit/signal 6")]) == "known"
    assert specific.judge([replace(known[0], signature="exit")]) == "known"


def test_runs_expect_the_earlier_violations_of_their_campaign(tmp_path, monkeypatch):
    received = []

    def run_plan(plan, progress, argv, _command, known, expected, opens_night, **_):
        received.append(expected)
        assert opens_night == (plan.seed == 1)
        observation = Observation(str(plan.seed), ConditionSet(), (Sighting(Failure(LOST)),))
        return replace(FakeRunner(lambda _: LOSS)(plan, progress, argv), observation=observation)

    monkeypatch.setattr(jobs, "run_plan", run_plan)
    run_fake_campaign(tmp_path, None, Campaign("x", (Matrix(seeds="1..3"),)))
    assert (received[0], received[-1]) == ((), (LOST,))


@pytest.mark.parametrize(
    "marked, seen, by_old_entry, by_new_mark",
    [
        ("stale-read/follower", "stale-read/deposed-leader", "new", "known"),
        ("log/the log is torn", "exit/signal 6/the log is torn", "new", "known"),
        ("stale-read", "stale-read/leader", "known", "new"),
        ("stale-read", "stale-read/restarted", "known", "known"),
    ],
)
def test_old_entry_covers_just_what_it_did(marked, seen, by_old_entry, by_new_mark):
    for known, expected in (([make_old_mark(marked)], by_old_entry), (mark([], see(marked)), by_new_mark)):
        assert see(seen).judge(known) == expected
        mark(known, see(seen))


def test_one_role_can_be_marked_as_known_beside_a_fixed_entry_for_all():
    fixed, follower = make_old_mark("stale-read", status=FIXED), see("stale-read/follower")
    assert see("stale-read/leader").judge(mark([fixed], follower)) == "back"
    assert follower.judge([fixed, make_old_mark("stale-read/follower")]) == "back"


def test_failure_is_back_only_in_a_night_after_its_mark(tmp_path, capsys):
    for expected in ("fixed", "back"):
        run_night(tmp_path, POWER_LOSS)
        triage(tmp_path, fixed="all")
        assert capsys.readouterr().out.startswith(expected)
        triage(tmp_path, json=True)
        assert json.loads(capsys.readouterr().out)["groups"][0]["status"] == expected


def test_kind_that_is_called_a_request_is_not_called_so_twice():
    known = [KnownFailure(LOST, requests=("progress-request",))]
    assert see().describe_difference(known).startswith("known only with progress-request;")


def test_marking_again_drops_a_setting_that_changes_every_night(tmp_path, monkeypatch, capsys):
    for night, outcome in enumerate(["violation", "violation", "pass"]):
        target = Target("current", settings=(f"binary=/builds/{night}", "sync=no"))
        monkeypatch.setattr(Target, "of", lambda _, target=target: target)
        assert run_night(tmp_path, POWER_LOSS).outcome == outcome
        (entry,) = triage(tmp_path, known_="all")
    assert (entry.settings, entry.is_provisional) == (("sync=no",), True)
    output = capsys.readouterr().out
    assert "any value of binary" in output
    assert "warning" not in output


def test_third_value_drops_a_setting_without_the_earlier_nights():
    assert not mark([KnownFailure(LOST, settings=("binary=1", "binary=2"))], see(LOST, "binary=3"))[0].settings


@pytest.mark.parametrize("passing", ["sync=no", "sync=always"])
def test_setting_stays_while_the_campaign_has_a_value_without_the_failure(passing):
    first, second = see(LOST, "sync=no"), see(LOST, "sync=rarely")
    marker = Marker(mark([], first), [TargetObservations(first.target, [])], targets=[see(LOST, passing).target])
    marker.mark_group(make_group(second), KNOWN, is_named=False)
    assert marker.entries[0].settings == ("sync=no", "sync=rarely")


def test_old_entry_named_after_a_routine_warning_covers_only_runs_with_it(tmp_path):
    old = make_old_mark("liveness/reads/WARN no entry")
    write_known_failures(tmp_path / "known.toml", [old])
    silent = Finding(LOSS.outcome, "liveness", "reads", evidence="n1 does not serve")
    warned = Run("kill", replace(silent, aliases=make_aliases("1.0", "liveness/reads/WARN no entry")))
    for other in (silent, replace(silent, part="ERROR the log has a gap")):
        assert run_night(tmp_path, warned, Run("kill", other)).outcome == "violation"
    assert run_night(tmp_path, warned).outcome == "pass"
    assert triage(tmp_path, known_="all", note="seen") == (replace(old, note="seen"),)
    assert [(entry.signatures, entry.status) for entry in triage(tmp_path, fixed="all")] == [(old.signatures, FIXED)]


def test_triage_prints_the_whole_message_of_a_symptom(tmp_path, capsys):
    run_night(tmp_path, Run("kill", LOSS, replace(TWO_HOLDERS, evidence="two holders:\nclients 1 and 2")))
    triage(tmp_path)
    assert "clients 1 and 2" in capsys.readouterr().out


def test_cause_is_not_called_unknown_beside_what_the_failure_needs(tmp_path, monkeypatch):
    faults = campaign_outcome._ExampleFaults([], "n1 lost power")
    monkeypatch.setattr(campaign_outcome, "_read_example_faults", lambda _: faults)
    (group,) = summarize_failure_groups(run_night(tmp_path, *DECISIVE_RUNS))
    assert group.cause.splitlines() == [*group.evidence, "before it: n1 lost power"]
    assert not group.remarks


def test_name_of_a_setup_keeps_the_form_that_marks_store():
    plan = Plan(system="etcd", workloads=("register",), faults=("kill",), options=("sync=no",))
    name = _name_setup(plan, [plan, replace(plan, options=())])
    assert name.startswith("etcd sync=no on local, register, kill, load ")
    assert split_setup(name)[0] == {"etcd", "sync=no"}
