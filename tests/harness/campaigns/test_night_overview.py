"""Tests the first screen of a night, on its page, in summary.md and in `triage`."""

import json
import re
import shutil
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Suspect
from splitbrain.harness.campaigns.bisection.record import BISECTION_VERSION, Bisection, CommitEvidence, write_bisections
from splitbrain.harness.campaigns.campaign_outcome import derive_night_lives, summarize_failure_groups
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import JobResult, summarize_run_for_campaign
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.campaigns.output.nights_page import render_nights_page
from splitbrain.harness.campaigns.output.overview import build_night_overview
from splitbrain.harness.campaigns.output.writer import write_campaign_outputs
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.diagnosis.marks import KnownFailure
from tests.support.harness.fake_campaign import (
    INFRASTRUCTURE_PROBLEM,
    STALE_FOLLOWER_READ,
    VIOLATION_BY_BUG,
    FakeRunner,
    expand_to_cells,
    make_result_with_findings,
    run_fake_campaign,
)
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.scripted_nights import COMMIT_A, COMMIT_B, COMMIT_C, play_night
from tests.support.source_tree import ROOT

THREE_FAILURES = [STALE_FOLLOWER_READ, VIOLATION_BY_BUG["bug:vote-twice"], VIOLATION_BY_BUG["bug:no-dedup"]]
SUBJECT = "Use <b>bold</b> | *stars*"


def build_overview(report):
    return build_night_overview(report, derive_night_lives(report, summarize_failure_groups(report)).values())


def read_first_screen(report):
    return (report.folder / "index.html").read_text().partition("</style>")[2].partition("</section>")[0]


def trace_to(report, signature, commit, state=BisectionState.FOUND):
    suspects = (Suspect(commit, SUBJECT, 0.99),)
    return Bisection(
        state,
        report.combinations[0].combination,
        signature,
        good=COMMIT_A,
        bad=COMMIT_C,
        suspects=suspects,
        command="go on",
        version=BISECTION_VERSION,
        commits=(CommitEvidence(COMMIT_A, "", passes=10), CommitEvidence(commit, SUBJECT, failures=3)),
    )


@pytest.mark.parametrize("bisections", [[], [Bisection(BisectionState.IMPOSSIBLE, "", "stale-read/follower")]])
def test_new_failure_names_its_builds_and_the_bisection_between_them(tmp_path, bisections):
    first = play_night(tmp_path, COMMIT_A, 3, faults="kill")
    assert [step.label for step in build_overview(first).lead.steps] == ["Replay it", "Run its seed", "Mark as known"]
    play_night(tmp_path, COMMIT_B, runs=12)
    report = play_night(tmp_path, COMMIT_C, 3)
    write_bisections(report.folder, bisections)
    write_campaign_outputs(report)
    command = f"bisect --good {COMMIT_B[:12]} --bad {COMMIT_C[:12]} --run "
    for text in (read_first_screen(report), (report.folder / "summary.md").read_text()):
        assert command in text
        assert re.search(rf"First seen on .*{COMMIT_C[:12]}", text)
        assert COMMIT_A[:7] not in text


def test_groups_are_shown_together_only_if_traced_to_one_commit(tmp_path, capsys):
    report = play_night(tmp_path, COMMIT_C, THREE_FAILURES)
    assert len(build_overview(report).failures) == 3
    unfinished = trace_to(report, "exactly-once", COMMIT_B, BisectionState.UNFINISHED)
    unfinished = replace(unfinished, other_failures=("one-vote-a-term", "dirty-read"))
    found = [trace_to(report, signature, COMMIT_B) for signature in ("stale-read/follower", "one-vote-a-term")]
    write_bisections(report.folder, [unfinished, *found])
    write_campaign_outputs(report)

    night = build_overview(report)
    assert [bool(each.culprit) for each in night.failures] == [True, True, False]
    assert night.lead.steps[0] == ("Read the change", "go on")
    assert night.side_findings == ["dirty-read"]
    page, summary = read_first_screen(report), (report.folder / "summary.md").read_text()
    assert "&lt;b&gt;bold" in page
    assert "<b>bold" not in (report.folder / "index.html").read_text() + (tmp_path / "results/nights.html").read_text()
    assert r"Use \<b>bold\</b> \| \*stars\*" in summary
    list_or_mark_campaign_failures(TriageArgs(results=str(tmp_path / "results")))
    for text in (page, summary, capsys.readouterr().out):
        assert "began with one commit" in text


@pytest.mark.parametrize("probability, since", [(0.94, f"Probably since {COMMIT_B[:12]}"), (0.5, "Its commit is not")])
def test_unfinished_bisection_has_a_short_headline_and_lists_its_suspects_below(tmp_path, probability, since):
    report = play_night(tmp_path, COMMIT_C, 3)
    suspects = (Suspect(COMMIT_B, SUBJECT, probability), Suspect(COMMIT_C, "Another change", 1 - probability))
    bisection = trace_to(report, "stale-read/follower", COMMIT_B, BisectionState.UNFINISHED)
    write_bisections(report.folder, [replace(bisection, suspects=suspects, reason="the next night continues it")])
    write_campaign_outputs(report)
    (failure_page,) = tmp_path.glob("results/nightly+failures/*.html")
    for page in (read_first_screen(report), failure_page.read_text()):
        banner, _, rest = page.partition("</header>")
        assert since in banner
        assert "Another change" not in banner
        assert re.search("(?s)Suspects.*&lt;b&gt;bold.*Another change.*the next night continues it", rest)
        assert f"{probability * 100:.0f} %</span>" in rest
        assert ("Confirm it" in rest) == (probability > 0.5)
    assert "Another change" in (report.folder / "summary.md").read_text()
    play_night(tmp_path, COMMIT_A, runs=24)
    assert re.search("went away before its bisection had ended: .*Another change", failure_page.read_text())
    assert "the next night continues it" not in failure_page.read_text()


@pytest.mark.parametrize(
    "failing, count",
    [
        (["kill"], "2 of 2 runs (kill)<"),
        (["kill", "pause"], "4 of 4 runs (2 of 3 combinations)<"),
        (["kill", "pause", "partition"], "6 of 6 runs<"),
    ],
)
def test_count_of_a_failure_says_which_runs_it_is_of(tmp_path, failing, count):
    runner = FakeRunner(lambda plan: [STALE_FOLLOWER_READ] if plan.faults[0] in failing else None)
    campaign = Campaign("nightly", (Matrix(seeds="1..2", faults=("kill", "pause", "partition")),))
    assert count in read_first_screen(run_fake_campaign(tmp_path, runner, campaign))


def test_count_names_no_scope_that_other_runs_have_too(tmp_path):
    runner = FakeRunner(lambda plan: [STALE_FOLLOWER_READ] if (plan.faults, plan.nodes) == (("kill",), 5) else None)
    rows = Matrix(seeds="1..2", faults=("kill", "pause")), Matrix(seeds="1..2", faults=("kill",), nodes=3)
    screen = read_first_screen(run_fake_campaign(tmp_path, runner, Campaign("nightly", rows)))
    assert "2 of 2 runs (1 of 3 combinations)" in screen


def test_sentence_that_begins_with_a_commit_keeps_its_case(tmp_path):
    report = play_night(tmp_path, COMMIT_C, 3)
    found = trace_to(report, "stale-read/follower", "ab" * 20)
    write_bisections(report.folder, [replace(found, answer=replace(found.answer, is_rise=True))])
    write_campaign_outputs(report)
    assert f'"since">{"ab" * 6} (' in read_first_screen(report)


def test_chart_beside_a_gone_failure_counts_only_that_one(tmp_path):
    play_night(tmp_path, COMMIT_A, [STALE_FOLLOWER_READ] * 5 + THREE_FAILURES[1:2])
    screen = read_first_screen(play_night(tmp_path, COMMIT_B, runs=6))
    assert "it was in 5 of 6 runs" in screen
    assert re.findall(r'class="figure".*>(\d+) of 6', screen) == ["5", "0"]
    assert "Mark what is gone as fixed" in screen
    assert "Further nights must tell" in screen, "the rare failure is only not seen"


def test_first_screen_has_the_picture_and_the_report_of_an_example(tmp_path):
    report = play_night(tmp_path, COMMIT_A, 1)
    assert 'class="picture"' not in read_first_screen(report)
    run = Path(report.results.records[0].run)
    shutil.copytree(ROOT / "results/sample", run, dirs_exist_ok=True)
    write_campaign_outputs(report)
    assert 'class="picture"' in read_first_screen(report)
    for text in (read_first_screen(report), (report.folder / "summary.md").read_text()):
        assert f"{run.name}/report.html" in text
        assert "first wrong" in text
    assert "another role" not in read_first_screen(report)
    findings = json.loads((run / "run.json").read_text())["findings"]
    update_json_file(run / "run.json", findings=[{**findings[0], "part": "follower"}])
    write_campaign_outputs(report)
    assert "in another role. Later it has a stale read at a follower" in read_first_screen(report)


@pytest.mark.parametrize(
    "failures, title, next_step",
    [
        ([], "Nothing failed in 6 runs", "Nothing to fix"),
        ([INFRASTRUCTURE_PROBLEM], "Not tested enough: 1 of 6", "no free"),
    ],
)
def test_night_without_a_failure_says_whether_it_passed(tmp_path, failures, title, next_step):
    screen = read_first_screen(play_night(tmp_path, COMMIT_A, failures))
    assert title in screen
    assert next_step in screen
    assert f"current at {COMMIT_A[:12]}" in screen


def test_green_night_counts_the_runs_that_were_not_tested_enough_and_leaves_their_reasons_to_the_table(tmp_path):
    fake = FakeRunner(lambda _: [INFRASTRUCTURE_PROBLEM] if len(fake.runs) == 1 else None)
    report = run_fake_campaign(tmp_path, fake, Campaign("nightly", (Matrix(seeds="fresh"),), runs=10, bisect=False))
    assert "1 of them</a> was not tested enough" in read_first_screen(report)
    assert "10, of which 9 count" in read_first_screen(report)
    assert (report.folder / "index.html").read_text().count("no free port") == 1


@pytest.mark.parametrize("failures", [0, 2, 6])
def test_green_night_names_its_known_failure_and_speaks_of_passes_only_if_it_has_some(tmp_path, failures):
    write_known_failures(tmp_path / "known.toml", [KnownFailure("stale-read/follower")])
    report = play_night(tmp_path, COMMIT_A, failures, runs=6)
    assert report.outcome == "pass"
    report.results.records[0].named_faults = {"partition bridge": 0}
    write_campaign_outputs(report)
    screen = read_first_screen(report)
    assert ("Nothing to fix" in screen) == (failures == 0)
    assert ("What the passes did not test" in screen) == (failures < 6)
    for text in (screen, (report.folder / "summary.md").read_text().partition("## Runs")[0]):
        assert "partition bridge" in text
        assert bool(re.search(rf"(?s)stale read.*\b{failures} of 6 runs", text)) == (failures > 0)


@pytest.mark.parametrize("count", [0, 1])
def test_green_night_begins_with_the_kinds_of_fault_that_it_never_tried(tmp_path, count):
    report = play_night(tmp_path, COMMIT_A)
    report.results.records[0].named_faults = {"partition halves": 2, "partition bridge": count}
    write_campaign_outputs(report)
    for text in (read_first_screen(report), (report.folder / "summary.md").read_text().partition("## Runs")[0]):
        assert ("partition bridge" in text) == (count == 0)


def test_duration_includes_what_follows_the_runs(tmp_path):
    report = play_night(tmp_path, COMMIT_A)
    assert report.duration_seconds >= report.results.elapsed_seconds
    write_campaign_outputs(replace(report, started_at=time.monotonic() - 7_200))
    assert "took 2 h" in (report.folder / "summary.md").read_text()
    assert "duration</span> 2 h" in read_first_screen(report)


def test_names_of_the_simulator_are_behind_a_fold(tmp_path):
    report = play_night(tmp_path, COMMIT_A)
    report.results.probe_counts["election"] = 1
    write_campaign_outputs(report)
    for name in ("index.html", "summary.md"):
        text = (report.folder / name).read_text()
        assert "fault-lie" in text
        assert "fault-lie" not in re.sub(r"(?s)<details.*?</details>", "", text)


def test_seed_with_a_report_is_the_example_although_a_later_one_is_smaller(tmp_path):
    (cell,) = expand_to_cells(Campaign("x", (Matrix(seeds="1..2", clusters=("sim",), faults=("chaos",), block=2),)))
    records = [
        replace(make_result_with_findings(cell.make_plan_for_seed(seed), STALE_FOLLOWER_READ), operations={"ok": ok})
        for seed, ok in ((1, 900), (2, 10))
    ]
    results = CampaignResults([cell], tmp_path)
    results.add_job_result(JobResult(0, 0, records[0], [summarize_run_for_campaign(each) for each in records]))
    results.apply_marks(())
    example = results.group_failures()[0].best_bucket.example
    assert (example.seed, example.run, "--seed 2" in example.command) == (2, "", True)

    rerun = replace(records[0], run=str(tmp_path / "rerun"), command="run it")
    results.add_job_result(JobResult(0, 1, rerun, [summarize_run_for_campaign(rerun)], is_rerun=True))
    results.apply_marks(())
    (group,) = results.group_failures()
    assert (group.best_bucket.example.seed, group.best_bucket.example.run, group.run_count) == (1, rerun.run, 2)


def test_marking_a_failure_as_fixed_promises_no_further_bisection(tmp_path, splitbrain):
    report = play_night(tmp_path, COMMIT_C, 3)
    bisection = trace_to(report, "stale-read/follower", COMMIT_B, BisectionState.UNFINISHED)
    write_bisections(report.folder, [replace(bisection, reason="the next night continues it")])
    assert "the next night continues it" in splitbrain("triage", cwd=tmp_path).stdout
    marked = splitbrain("triage", "--fixed", "all", cwd=tmp_path).stdout
    (page,) = tmp_path.glob("results/nightly+failures/*.html")
    for text in (marked, page.read_text()):
        assert "the next night continues it" not in text
        assert "goes on only if the failure comes again" in text


def test_commit_that_only_made_a_failure_frequent_is_not_its_origin(tmp_path):
    report = play_night(tmp_path, COMMIT_C, 3)
    found = trace_to(report, "stale-read/follower", COMMIT_B)
    write_bisections(report.folder, [replace(found, answer=replace(found.answer, is_rise=True))])
    write_campaign_outputs(report)
    nights = (tmp_path / "results/nights.html").read_text()
    assert "More frequent since bbbb" in nights
    assert "Since bbbb" not in nights


def play_two_faults(folder, commit, **failing):
    fake = FakeRunner(lambda plan: [STALE_FOLLOWER_READ] if plan.seed <= failing.get(plan.faults[0], 0) else None)

    def run(*arguments):
        return replace(fake(*arguments), build_identity=BuildIdentity(commit=commit))

    campaign = Campaign("nightly", (Matrix(seeds="1..10", faults=("kill", "partition")),), bisect=False)
    return run_fake_campaign(folder / "results", run, campaign, file_folder=folder)


def test_page_says_why_a_failure_was_not_bisected(tmp_path):
    report = play_night(tmp_path, COMMIT_C, 3)
    bisection = trace_to(report, "stale-read/follower", COMMIT_B, BisectionState.IMPOSSIBLE)
    write_bisections(report.folder, [replace(bisection, suspects=(), reason="the build had uncommitted changes")])
    write_campaign_outputs(report)
    assert re.search("(?s)Not bisected.*The build had uncommitted changes", read_first_screen(report))


def test_failure_with_a_likely_suspect_leads_a_more_frequent_one(tmp_path):
    report = play_night(tmp_path, COMMIT_C, [STALE_FOLLOWER_READ] * 3 + [VIOLATION_BY_BUG["bug:no-dedup"]])
    assert build_overview(report).lead.failure.life.signature == "stale-read/follower"
    write_bisections(report.folder, [trace_to(report, "exactly-once", COMMIT_B, BisectionState.UNFINISHED)])
    assert build_overview(report).lead.since.startswith(f"probably since {COMMIT_B[:12]}")


def test_one_command_marks_all_failures_that_are_gone(tmp_path):
    groups = summarize_failure_groups(play_night(tmp_path, COMMIT_A, THREE_FAILURES * 4, runs=12))
    report = play_night(tmp_path, COMMIT_B, runs=30)
    (step,) = build_overview(report).lead.steps
    assert set(step.command.rpartition(" --fixed ")[2].split(",")) == {group.id for group in groups}
    page = tmp_path / f"results/nightly+failures/{groups[0].id}.html"
    assert f"{report.folder.name} --fixed" in page.read_text()


@pytest.mark.parametrize("failures, has_warning", [(18, True), (2, False)])
def test_every_page_warns_of_a_second_bug_if_the_rate_jumps(tmp_path, failures, has_warning):
    play_night(tmp_path, COMMIT_A, 1, runs=20)
    report = play_night(tmp_path, COMMIT_B, failures, runs=20)
    pages = [report.folder / "summary.md", *tmp_path.glob("results/nightly+failures/*.html")]
    texts = [read_first_screen(report), render_nights_page(tmp_path / "results"), *map(Path.read_text, pages)]
    assert ["second bug may have come" in text for text in texts] == [has_warning] * 4


def test_no_advice_marks_a_failure_as_fixed_while_its_twin_is_there(tmp_path):
    play_two_faults(tmp_path, COMMIT_A, kill=8)
    both = play_two_faults(tmp_path, COMMIT_B, kill=8, partition=8)
    assert " bisect " not in read_first_screen(both), "the example may be that of the older twin"
    list_or_mark_campaign_failures(TriageArgs(results=str(tmp_path / "results"), known_="all"))
    lead = build_overview(play_two_faults(tmp_path, COMMIT_C, partition=8)).lead
    assert (lead.title.partition(":")[0], lead.steps) == ("Partly gone", [])
    assert "--fixed" in build_overview(play_two_faults(tmp_path, "d" * 40)).lead.steps[0].command


@pytest.mark.parametrize(
    "fields, is_gone",
    [
        ({"operations": {}}, False),
        ({"simulated_seconds": 1.0}, False),
        ({"simulated_seconds": 40.0}, False),
        ({"simulated_seconds": None}, True),
    ],
    ids=["before the load", "under load", "before the final reads", "real nodes go on"],
)
def test_runs_that_an_invariant_has_stopped_do_not_show_another_failure_gone(tmp_path, fields, is_gone):
    play_night(tmp_path, COMMIT_A, 5)
    fake = FakeRunner(lambda _: VIOLATION_BY_BUG["bug:vote-twice"])

    def run(*arguments):
        return replace(fake(*arguments), build_identity=BuildIdentity(commit=COMMIT_B), **fields)

    campaign = Campaign("nightly", (Matrix(seeds="1..6", faults=("partition",)),), bisect=False)
    report = run_fake_campaign(tmp_path / "results", run, campaign, file_folder=tmp_path)
    assert ("Gone" in [each.state for each in build_overview(report).failures]) == is_gone
