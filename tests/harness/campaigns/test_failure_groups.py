"""Tests how failures are grouped by cause, and how their groups are tracked from one campaign to the next."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns import campaign_outcome as report_module
from splitbrain.harness.campaigns.campaign_outcome import (
    CampaignReport,
    summarize_failure_groups,
)
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.failure_groups import read_campaign_summary
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.campaigns.tallies import FailureExample, group_failures_by_similar_symptoms
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.evidence import Evidence
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.failures.replay import format_command_to_repeat_run
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.stored_run import StoredRun
from splitbrain.harness.reports.text.findings import format_finding_as_line
from tests.support.harness.fake_campaign import (
    GENERIC_VIOLATION,
    STALE_FOLLOWER_READ,
    VIOLATION_BY_BUG,
    FakeRunner,
    run_campaign_with_findings,
    run_fake_campaign,
    run_nightly_campaign,
)
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.scripted_nights import list_night_failures


def test_failures_that_turn_into_one_another_get_the_same_cause() -> None:
    votes, terms, lost = {"votes": 4, "terms": 3}, {"terms": 5, "votes": 2}, {"lost": 7}
    votes_cause, terms_cause, lost_cause = group_failures_by_similar_symptoms([votes, terms, lost])
    assert votes_cause == terms_cause != lost_cause
    assert group_failures_by_similar_symptoms([lost]) == [0]
    assert group_failures_by_similar_symptoms([]) == []


def test_failure_on_restarted_nodes_joins_the_same_failure_on_any_node(tmp_path: Path) -> None:
    """In a store without leaders, all wrong responses of a run can come from restarted nodes by chance."""
    any_node, restarted = replace(STALE_FOLLOWER_READ, part=""), replace(STALE_FOLLOWER_READ, part="restarted")
    (group,) = summarize_failure_groups(
        run_campaign_with_findings(tmp_path, [any_node], [restarted], [any_node, restarted])
    )
    assert (group.signature, group.other_signatures, group.rate.value) == ("stale-read", ["stale-read/restarted"], 1.0)


def test_failure_on_a_node_of_unknown_role_does_not_merge_those_of_leader_and_follower(tmp_path: Path) -> None:
    """A healthy leader that returns old values has a different bug than a follower that lags behind."""
    findings_per_run = [[replace(STALE_FOLLOWER_READ, part=role)] for role in ("", "leader", "follower")]
    groups = summarize_failure_groups(run_campaign_with_findings(tmp_path, *findings_per_run))
    assert {group.signature for group in groups} == {"stale-read", "stale-read/leader", "stale-read/follower"}


def test_known_failures_do_not_fail_a_campaign_but_a_new_one_does(tmp_path: Path) -> None:
    two_bugs = "bug:vote-twice", "bug:quorum-half"
    assert run_nightly_campaign(tmp_path, *two_bugs).outcome == Outcome.VIOLATION
    groups = summarize_failure_groups(run_nightly_campaign(tmp_path, *two_bugs))
    assert [(group.status, group.runs) for group in groups] == [(GroupStatus.NEW, 3)] * 2

    write_known_failures(tmp_path / "known.toml", [KnownFailure(group.signature) for group in groups])
    report = run_nightly_campaign(tmp_path, *two_bugs)
    assert report.outcome == Outcome.PASS
    assert {group.status for group in summarize_failure_groups(report)} == {GroupStatus.KNOWN}
    assert 'failures="0" errors="0" skipped="2"' in (report.folder / "junit.xml").read_text()

    report = run_nightly_campaign(tmp_path, *two_bugs, "bug:no-dedup")
    first_group = summarize_failure_groups(report)[0]
    assert report.outcome == Outcome.VIOLATION
    assert (first_group.status, list(first_group.builds)) == (GroupStatus.NEW, ["bug:no-dedup"])


def test_new_failure_in_the_same_run_as_a_known_one_shows_its_own_reason(tmp_path: Path) -> None:
    write_known_failures(tmp_path / "known.toml", [KnownFailure("stale-read")])
    lost = Finding(Outcome.VIOLATION, Check.HISTORY, "lost-update", "", "append", "linearizable", evidence="b was lost")
    report = run_campaign_with_findings(
        tmp_path, [Finding(Outcome.VIOLATION, Check.CONTROL), STALE_FOLLOWER_READ, lost]
    )
    reasons = {group.signature: group.reason for group in summarize_failure_groups(report)}
    assert reasons == {
        "stale-read/follower": format_finding_as_line(STALE_FOLLOWER_READ),
        "lost-update": format_finding_as_line(lost),
    }
    assert (
        f'<failure type="violation" message="{format_finding_as_line(lost)}"'
        in (report.folder / "junit.xml").read_text()
    )


def test_fixed_failure_that_comes_back_fails_the_campaign(tmp_path: Path) -> None:
    (group,) = summarize_failure_groups(run_nightly_campaign(tmp_path, "bug:vote-twice"))
    write_known_failures(tmp_path / "known.toml", [KnownFailure(group.signature, status=TriageStatus.FIXED)])
    report = run_nightly_campaign(tmp_path, "bug:vote-twice")
    assert (report.outcome, summarize_failure_groups(report)[0].status) == (Outcome.VIOLATION, GroupStatus.BACK)


def test_every_failure_of_a_known_planted_bug_is_known_but_only_in_that_build(tmp_path: Path) -> None:
    def run_failing_build(build: str, finding: Finding) -> CampaignReport:
        return run_fake_campaign(
            tmp_path, FakeRunner(lambda _: finding), Campaign("x", (Matrix("1", builds=(build,)),))
        )

    write_known_failures(tmp_path / "known.toml", [KnownFailure("one-vote-a-term: …", planted=("bug:vote-twice",))])
    report = run_failing_build("bug:vote-twice", GENERIC_VIOLATION)
    assert (report.outcome, summarize_failure_groups(report)[0].status) == (Outcome.PASS, GroupStatus.KNOWN)
    for build in ("bug:no-dedup", "current"):
        for finding in (GENERIC_VIOLATION, VIOLATION_BY_BUG["bug:vote-twice"]):
            assert run_failing_build(build, finding).outcome == Outcome.VIOLATION


def test_failure_has_disappeared_only_if_its_combination_ran(tmp_path: Path) -> None:
    run_nightly_campaign(tmp_path, *VIOLATION_BY_BUG)
    report = run_nightly_campaign(tmp_path, "bug:vote-twice", "bug:quorum-half", runner=FakeRunner())
    unseen = {each.life.signature for each in list_night_failures(report) if each.state in {"Gone", "Not seen"}}
    assert unseen == {"one-vote-a-term", "vote-quorum"}


def test_signature_from_an_earlier_release_matches_its_current_form(tmp_path: Path) -> None:
    old_summary = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ]).folder / "findings.json"
    without_sightings = old_summary.read_text().replace('"sighting', '"unknown')
    old_summary.write_text(without_sightings.replace('"stale-read/follower"', '"a stale read"'))
    update_json_file(old_summary, version=1)
    report = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ])
    (group,) = summarize_failure_groups(report)
    assert (group.signature, group.earlier_campaigns) == ("stale-read/follower", 1)
    assert [each.state for each in list_night_failures(report)] == ["Still there"]
    # `triage` compares the converted signature with the list of known failures.
    assert read_campaign_summary(old_summary.parent).groups[0].signature == "stale-read"


def test_active_faults_of_a_store_without_leaders_do_not_mention_leaders(monkeypatch: pytest.MonkeyPatch) -> None:
    fault = SimpleNamespace(kind="leaders-apart", family="partition")
    monkeypatch.setattr(
        report_module, "read_run", lambda _: SimpleNamespace(stored=StoredRun(plan=Plan(has_leader=False)))
    )
    monkeypatch.setattr(report_module, "list_faults_active_at_violation", lambda _: [fault])
    monkeypatch.setattr(report_module, "tell_story", lambda _: None)
    assert report_module._read_example_faults("a run").active == ["partial"]


def test_group_without_an_experiment_names_the_suspect_step_but_no_cause() -> None:
    example = FailureExample(0, 1, "current", "", 0, "", run=str(Path(__file__).parents[3] / "results/sample"))
    verdict, step = report_module._describe_cause(example, Evidence()).text.splitlines()
    assert verdict == "not known"
    assert step.startswith("before it: ")
    assert "cut off" in step


@pytest.mark.parametrize("outcome, has_budget", [(Outcome.VIOLATION, True), (Outcome.INCONCLUSIVE, False)])
def test_violation_under_chaos_is_replayed_until_it_comes_back(outcome, has_budget) -> None:
    command = format_command_to_repeat_run(Plan(faults=("chaos",)), Path("a-run"), "", outcome)
    assert ("--budget" in command) == has_budget
