"""Tests the files that a campaign writes: summary.md, junit.xml, runs.parquet and index.html."""

from __future__ import annotations

import html
from pathlib import Path
from xml.etree import ElementTree as ET

import pandas as pd
import pytest
from markdown_it import MarkdownIt
from msgspec.structs import replace

from splitbrain.harness.campaigns import campaign_folder, campaign_outcome
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, summarize_failure_groups
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import JobResult, summarize_run_for_campaign
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.output.examples import find_report_links
from splitbrain.harness.campaigns.output.markdown import describe_pauses, format_github_annotations
from splitbrain.harness.campaigns.progress_journal import write_campaign_metadata
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.evidence import Evidence, Support
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import Trial, conclude_experiment, write_experiment
from splitbrain.harness.reports.text.findings import format_finding_as_line
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.program_name import VERSION
from splitbrain.harness.util.progress import ProgressReporter
from tests.support.harness.fake_campaign import (
    GENERIC_VIOLATION,
    INCONCLUSIVE_CHECK,
    STALE_FOLLOWER_READ,
    FakeRunner,
    make_result_with_findings,
    run_campaign_with_findings,
    run_fake_campaign,
)
from tests.support.harness.scripted_nights import list_night_failures


def parse_junit(report: CampaignReport) -> ET.Element:
    return ET.fromstring((report.folder / "junit.xml").read_text(encoding="utf-8"))  # noqa: S314 - the test wrote it


def test_violations_appear_in_every_output_file(tmp_path: Path) -> None:
    runner = FakeRunner(lambda plan: GENERIC_VIOLATION if plan.build != "current" else None)
    report = run_fake_campaign(tmp_path, runner)

    summary = (report.folder / "summary.md").read_text()
    assert summary.startswith("# Campaign small: violation\n\n1 new failure.\n")
    assert "| bug:no-dedup | local | register | none | 2 | 2 |  |  |  | 200 | 31 s |\n" in summary
    assert f"| no report; `{report.results.records[1].command}` |\n" in summary

    suite = parse_junit(report).find("testsuite")
    assert (suite.get("tests"), suite.get("failures"), suite.get("errors")) == ("4", "2", "0")
    assert suite.find("testcase/failure").get("message") == format_finding_as_line(GENERIC_VIOLATION).replace(
        "\x00", "\\x00"
    )

    assert sorted(pd.read_parquet(report.folder / "runs.parquet")["outcome"]) == ["pass"] * 2 + ["violation"] * 2
    assert "because of &lt;violation&gt;" in (report.folder / "index.html").read_text()
    assert (tmp_path / "index.html").is_file()


def test_output_files_mention_a_skipped_adapter_check(tmp_path: Path) -> None:
    report = run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", (Matrix(seeds="1", skip_adapter_check=True),)))
    assert report.metadata.cells[0].plan.skip_adapter_check
    for name in ("summary.md", "junit.xml", "index.html"):
        assert "skip adapter check" in (report.folder / name).read_text()


@pytest.mark.thorough
def test_junit_test_cases_have_unique_names(tmp_path: Path) -> None:
    """GitLab ignores the second of two test cases with the same name, even if it has failed."""
    base = Matrix(seeds="1..2", block=1, workloads=("register", "append,register"), faults=("kill", "none"))
    changes = [{}, {"nodes": 3}, {"time": 60.0}, {"rate": 200.0}, {"concurrency": 7}]
    chaos = Matrix(seeds="1..4", clusters=("sim",), faults=("chaos",))
    matrices = (*(replace(base, **change) for change in changes), chaos, replace(chaos, block=2))
    report = run_fake_campaign(tmp_path, FakeRunner(), Campaign("names", matrices))
    names = [(case.get("classname"), case.get("name")) for case in parse_junit(report).iter("testcase")]
    assert len(set(names)) == len(names) == 45
    assert ("names.local.current", "register kill seed 1") in names
    assert ("names.local.current", "register none seed 2, nodes 3") in names
    assert ("names.sim.current", "chaos seeds 1..4, block 2") in names


def test_inconclusive_runs_are_junit_errors(tmp_path: Path) -> None:
    junit = parse_junit(run_fake_campaign(tmp_path, FakeRunner(lambda _: INCONCLUSIVE_CHECK)))
    assert (junit.get("failures"), junit.get("errors")) == ("0", "4")
    assert {error.get("type") for error in junit.iter("error")} == {"inconclusive"}


def test_summary_has_separate_rows_for_cells_with_different_settings(tmp_path: Path) -> None:
    matrices = tuple(Matrix(seeds=(1,), workloads=("register",), faults=("kill",), nodes=nodes) for nodes in (3, 5))
    summary = (run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", matrices)).folder / "summary.md").read_text()
    assert "| current | local, nodes 3 | register | kill | 1 |" in summary
    assert "| current | local | register | kill | 1 |" in summary


def test_summary_lists_the_workloads_that_the_adapter_or_chaos_chose(tmp_path: Path) -> None:
    def run_with_chosen_workload(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        return replace(FakeRunner()(plan, progress, argv), workload=[f"chosen{plan.seed}"])

    report = run_fake_campaign(tmp_path, run_with_chosen_workload, Campaign("x", (Matrix(seeds=(1, 2)),)))
    assert "| chosen1, chosen2 |" in (report.folder / "summary.md").read_text()


def test_control_characters_from_a_node_are_escaped_in_annotations_and_files(tmp_path: Path) -> None:
    evidence = "\x1b[31mred\x1b]0;title\x07 \x9b2J \u202e\r\n::error::forged"
    report = run_campaign_with_findings(tmp_path, [replace(STALE_FOLLOWER_READ, evidence=evidence)])
    (annotation,) = format_github_annotations(report, list_night_failures(report))
    assert "\\x1b[31mred" in annotation
    assert "\n" not in annotation
    for text in (annotation, *((report.folder / name).read_text() for name in ("junit.xml", "summary.md"))):
        assert not set(text) & set("\x1b\x07\x9b\u202e")


def test_caveats_follow_the_failures_and_the_table_of_runs(tmp_path: Path) -> None:
    def run_with_caveat(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        runner = FakeRunner(lambda _: STALE_FOLLOWER_READ if plan.seed == 1 else None)
        return replace(runner(plan, progress, argv), caveats=["not tested: clocks"])

    report = run_fake_campaign(tmp_path, run_with_caveat)
    for name, column in (("summary.md", "| workloads"), ("index.html", "<th>Workloads")):
        text = (report.folder / name).read_text()
        assert text.index("a stale read") < text.index(column) < text.index("not tested: clocks")


def test_green_night_states_its_longest_pause(tmp_path: Path) -> None:
    def run_with_pause(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        return replace(FakeRunner()(plan, progress, argv), longest_pause_seconds=7.5 if plan.seed == 2 else 0.5)

    page = (run_fake_campaign(tmp_path, run_with_pause).folder / "index.html").read_text()
    assert "without updates was 7.5 s.<" in page


def test_red_night_says_that_its_longest_pause_is_of_the_passes(tmp_path: Path) -> None:
    def run_with_pause(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        runner = FakeRunner(lambda _: STALE_FOLLOWER_READ if plan.seed == 2 else None)
        return replace(runner(plan, progress, argv), longest_pause_seconds=7.5 if plan.seed == 2 else 0.5)

    line, *_ = describe_pauses(run_fake_campaign(tmp_path, run_with_pause))
    assert line.endswith("without updates was 0.5 s in the runs that passed")


def test_installed_splitbrain_gives_its_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign_folder, "read_git_revision_and_dirty_flag", lambda: {"revision": None, "dirty": None})
    folder = run_fake_campaign(tmp_path, FakeRunner()).folder
    assert f"Splitbrain: {VERSION}.\n" in (folder / "summary.md").read_text()
    assert f"Splitbrain</span> {VERSION}<" in (folder / "index.html").read_text()


def make_exit(error: str, evidence: str = "n1 exited") -> Finding:
    return Finding(Outcome.VIOLATION, Check.EXIT, part=error, evidence=evidence)


def test_page_links_to_the_page_of_each_new_failure(tmp_path: Path) -> None:
    report = run_campaign_with_findings(tmp_path, [make_exit(f"signal {number}") for number in range(4)])
    page = (report.folder / "index.html").read_text()
    assert [f'failures/{group.id}.html"' in page for group in report.groups] == [True] * 4


def test_page_replays_a_run_of_a_search_with_a_budget(tmp_path: Path) -> None:
    campaign = Campaign("x", (Matrix(seeds="1", faults=("chaos",)),))
    report = run_fake_campaign(tmp_path, FakeRunner(lambda _: STALE_FOLLOWER_READ), campaign)
    assert "--cluster local --budget" in (report.folder / "index.html").read_text()


def test_long_title_is_cut_between_words(tmp_path: Path) -> None:
    (group,) = summarize_failure_groups(run_campaign_with_findings(tmp_path, [make_exit("broken " * 28 + "brok")]))
    assert group.title.endswith(" broken ...")


def test_summary_names_a_crash_in_a_first_start(tmp_path: Path) -> None:
    crash = replace(make_exit("bad magic", "n1 could not start again"), first_start_crash="n1 was killed early")
    report = run_campaign_with_findings(tmp_path, [crash])
    assert "before it: n1 was killed early; no data was at stake" in (report.folder / "summary.md").read_text()


@pytest.mark.parametrize("crash", ["n1 was killed early", ""])
def test_title_names_a_kill_during_the_first_start(tmp_path: Path, crash: str) -> None:
    report = run_campaign_with_findings(tmp_path, [replace(make_exit("bad magic"), first_start_crash=crash)])
    (group,) = summarize_failure_groups(report)
    assert group.title.endswith("bad magic, after a kill during the first start") == bool(crash)
    assert ("survives_first_start_crash" in group.cause) == bool(crash)


@pytest.mark.parametrize("faults, simplest", [(["kill", "pause"], 2), (["partition"], 1)])
def test_example_has_the_fewest_types_of_fault_and_then_of_operations(tmp_path: Path, faults, simplest) -> None:
    results = CampaignResults([Cell(Plan(faults=("chaos",)), 2)], tmp_path)
    for seed, own_faults in enumerate([faults, ["partition"]], 1):
        record = make_result_with_findings(Plan(seed=seed), make_exit("a"))
        record.operations = {"ok": 100 * seed}
        record.observation = Observation("", ConditionSet(faults=tuple(own_faults)))
        results.add_job_result(JobResult(0, seed, record, [summarize_run_for_campaign(record)]))
    results.apply_marks(())
    assert results.group_failures()[0].best_bucket.example.seed == simplest


def test_further_failure_of_a_run_names_the_first(tmp_path: Path) -> None:
    report = run_campaign_with_findings(tmp_path, [make_exit("a"), make_exit("b")], [make_exit("c")])
    first, further, _ = summarize_failure_groups(report)
    assert further.cause == f"not known; the same run also shows {first.id}"


def test_link_of_a_further_failure_leads_past_the_first(tmp_path: Path) -> None:
    report = run_campaign_with_findings(tmp_path, [make_exit("a"), make_exit("b")])
    first, further = summarize_failure_groups(report)
    run_folder = report.folder.parent / first.run
    run_folder.mkdir(exist_ok=True)
    for name in ("report.html", "visualiser.html"):
        (run_folder / name).touch()
    links = find_report_links(tmp_path / "results", first, report.folder)
    assert list(links) == ["Report", "Step by step"]
    assert find_report_links(tmp_path / "results", further, report.folder) == {"Report": f"{links['Report']}#findings"}


def test_resuming_removes_half_written_files(tmp_path: Path) -> None:
    report = run_fake_campaign(tmp_path, FakeRunner())
    write_campaign_metadata(report.folder, replace(report.metadata, ended=False))
    (report.folder / "summary.md.c5f9.new").touch()
    run_fake_campaign(tmp_path, FakeRunner())
    assert not list(report.folder.glob("*.new"))


def test_pipe_in_a_command_does_not_end_its_cell(tmp_path: Path) -> None:
    def run_with_pipe(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        return replace(FakeRunner(lambda _: GENERIC_VIOLATION)(plan, progress, argv), command="run --set 'f=a|<b>'")

    report = run_fake_campaign(tmp_path, run_with_pipe, Campaign("x", (Matrix(seeds=(1,)),)))
    (group,) = summarize_failure_groups(report)
    assert "a|<b>" in group.command
    page = MarkdownIt().enable("table").render((report.folder / "summary.md").read_text())
    assert f"<code>{html.escape(group.command, quote=False)}</code></td>" in page
    assert "\\|" not in page


@pytest.mark.parametrize("fault, is_remark", [("kill", False), ("pause", True)])
def test_cause_is_not_repeated_with_other_counts(tmp_path: Path, monkeypatch, fault: str, *, is_remark: bool) -> None:
    def make_evidence(name: str, runs: int) -> Evidence:
        return Evidence((Support(Condition(ConditionKind.FAULT, name), runs, runs, 8, runs, 0.001, 1),))

    report = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ])
    experiment = conclude_experiment(Trial(runs=3), [Trial("a kill", failed=4, runs=4)], (), make_evidence("kill", 4))
    write_experiment(Path(report.groups[0].best_bucket.example.run), experiment)
    monkeypatch.setattr(campaign_outcome, "learn_from_nights", lambda *_: make_evidence(fault, 9))
    (group,) = summarize_failure_groups(report)
    assert "4 of 4 runs with" in group.cause
    assert group.remarks == group.evidence * is_remark
