"""Tests `splitbrain triage`, which lists a campaign's failures and marks them as known or fixed."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign_outcome import summarize_failure_groups
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import make_result_for_unstarted_run
from splitbrain.harness.campaigns.known_failures import read_known_failures, write_known_failures
from splitbrain.harness.commands import triage
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import find_campaign_folder
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.aliases import make_aliases, make_old_mark
from tests.support.harness.fake_campaign import (
    STALE_FOLLOWER_READ,
    run_campaign_with_findings,
    run_fake_campaign,
    run_nightly_campaign,
)


def test_marking_a_failure_again_keeps_its_note(tmp_path: Path) -> None:
    (group,) = summarize_failure_groups(run_nightly_campaign(tmp_path, "bug:vote-twice"))
    triage.list_or_mark_campaign_failures(
        TriageArgs("nightly", results=tmp_path / "results", known_="all", note="issue 12")
    )
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", results=tmp_path / "results", fixed=group.id))
    (entry,) = read_known_failures(tmp_path / "known.toml")
    assert (entry.status, entry.note) == (TriageStatus.FIXED, "issue 12")


def test_contradictory_or_incomplete_options_are_usage_errors(tmp_path: Path) -> None:
    (group,) = summarize_failure_groups(run_nightly_campaign(tmp_path, "bug:vote-twice"))
    for options, message in (
        ({"known_": "all", "fixed": group.id}, "cannot be both"),
        ({"note": "alone"}, "--note needs a mark"),
        ({"known_": ""}, f"names no failure: {group.id}"),
    ):
        with pytest.raises(UsageError, match=message):
            triage.list_or_mark_campaign_failures(TriageArgs("nightly", results=tmp_path / "results", **options))
    with pytest.raises(UsageError, match="did you mean nightly"):
        triage.list_or_mark_campaign_failures(TriageArgs("nigthly", results=tmp_path / "results"))


def test_note_is_shown_with_its_failure_and_not_treated_as_markup(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    entries = [make_old_mark("stale-read", note="[b]issue <12>"), KnownFailure("x", note="y")]
    write_known_failures(tmp_path / "known.toml", entries)
    report = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ])
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", results=str(tmp_path / "results")))
    assert "note: [b]issue <12>\n" in capsys.readouterr().out
    assert "(note: [b]issue \\<12>)" in (report.folder / "summary.md").read_text()
    assert ">[b]issue &lt;12&gt;<" in (report.folder / "index.html").read_text()


def test_campaign_without_failures_reports_its_runs_without_a_result(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    campaign = Campaign("x", (Matrix(seeds="1"),))
    run_fake_campaign(tmp_path, lambda plan, *_: make_result_for_unstarted_run(plan, "no [docker]"), campaign)
    triage.list_or_mark_campaign_failures(TriageArgs("x", results=str(tmp_path)))
    assert "nothing failed, but 1 run of 1 gave no result: no [docker]\n" in capsys.readouterr().out


def test_campaign_is_found_by_name_or_as_the_latest_one(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="there is no campaign"):
        find_campaign_folder(tmp_path, "")
    folder = run_nightly_campaign(tmp_path).folder
    assert find_campaign_folder(tmp_path / "results", "") == folder
    assert find_campaign_folder(tmp_path / "results", "nightly") == folder


def test_campaign_from_a_version_without_groups_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    metadata = {"version": 1, "campaign": "old", "plans": [], "done": []}
    (tmp_path / "old" / "campaign.json").write_text(json.dumps(metadata))
    with pytest.raises(UsageError, match="from an earlier version"):
        find_campaign_folder(tmp_path, "old")


def test_marks_go_to_the_working_directory_if_the_folder_of_the_campaign_file_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata = run_nightly_campaign(tmp_path, "bug:vote-twice").folder / "campaign.json"
    metadata.write_text(metadata.read_text().replace(str(tmp_path / "known.toml"), "/gone/known.toml"))
    working_directory = tmp_path / "here"
    working_directory.mkdir()
    monkeypatch.chdir(working_directory)
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", known_="all", results=str(tmp_path / "results")))
    assert [entry.status for entry in read_known_failures(working_directory / "known.toml")] == [TriageStatus.KNOWN]


@pytest.mark.parametrize("rule", ["lost-update", "lost-write", "updates-diverged", "stale-or-lost"])
def test_known_stale_read_is_named_but_covers_nothing_worse(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], rule: str
) -> None:
    write_known_failures(tmp_path / "known.toml", [make_old_mark("stale-read"), KnownFailure("other: stale-read")])
    report = run_campaign_with_findings(
        tmp_path, [STALE_FOLLOWER_READ, replace(STALE_FOLLOWER_READ, rule=rule, part="")]
    )
    assert report.outcome == "violation"
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", results=str(tmp_path / "results")))
    assert re.findall('the known "(.*)" does not cover it', capsys.readouterr().out) == ["stale-read"]


@pytest.mark.parametrize("rule", ["lost", "lost-write"])
def test_earlier_signatures_of_a_loss_still_match(tmp_path: Path, rule: str) -> None:
    write_known_failures(tmp_path / "known.toml", [make_old_mark(rule)])
    assert run_campaign_with_findings(tmp_path, [replace(STALE_FOLLOWER_READ, rule=rule, part="")]).outcome == "pass"
    assert make_old_mark(f"etcd: {rule}", also=(f"log/lease: {rule}",)).signatures == {
        "etcd: lost-update",
        f"log/lease: {rule}",
    }


def test_error_that_an_earlier_release_cut_short_stays_known_but_covers_no_other(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_known_failures(tmp_path / "known.toml", [make_old_mark("exit/no start")])
    other = Finding(Outcome.VIOLATION, Check.EXIT, part="no start disk is damaged", evidence="n1 exited")
    cut = replace(other, part="no start # is empty", aliases=make_aliases("1.0", "exit/no start"))
    report = run_campaign_with_findings(tmp_path, [cut], [other])
    assert report.find_known_signatures(0) == {"exit/no start # is empty"}
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", results=str(tmp_path / "results"), json=True))
    statuses = {group["signature"]: group["status"] for group in json.loads(capsys.readouterr().out)["groups"]}
    assert statuses == {"exit/no start # is empty": "known", "exit/no start disk is damaged": "new"}


@pytest.mark.parametrize(
    "entries", [pytest.param([], marks=pytest.mark.thorough), [make_old_mark("lost-update", status=TriageStatus.FIXED)]]
)
def test_known_loss_after_a_crash_covers_no_loss_without_one(tmp_path: Path, entries: list[KnownFailure]) -> None:
    write_known_failures(tmp_path / "known.toml", entries)
    loss = replace(STALE_FOLLOWER_READ, rule="lost-update", part="")
    after_crash = replace(loss, part="after-crash")
    run_campaign_with_findings(tmp_path, [after_crash])
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", known_="all", results=str(tmp_path / "results")))
    assert run_campaign_with_findings(tmp_path, [after_crash]).outcome == "pass"
    report = run_campaign_with_findings(tmp_path, [after_crash, loss])
    assert (report.outcome, len(report.groups)) == ("violation", 1)
    triage.list_or_mark_campaign_failures(TriageArgs("nightly", fixed="all", results=str(tmp_path / "results")))
    assert run_campaign_with_findings(tmp_path, [after_crash]).outcome == "violation"
