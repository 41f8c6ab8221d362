"""Tests that a campaign lists its excused crashes without failing."""

import json

from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.nodes.crashes.record import CrashKind
from tests.support.harness.fake_campaign import FakeRunner, run_fake_campaign, run_nightly_campaign

CRASH = ExcusedCrash("n1", 0, CrashKind.ASSERTION, "exit/signal 6", "'a <b>' is not true", "it was exposed to disk-1")


def test_excused_crashes_are_listed_apart_by_their_message(tmp_path, splitbrain):
    crashes = [CRASH, replace(CRASH, node="n2"), replace(CRASH, message="'x is y' is not true")]
    report = run_nightly_campaign(tmp_path, runner=lambda *args: replace(FakeRunner()(*args), excused_crashes=crashes))
    assert (report.outcome, report.groups) == ("pass", [])
    listed = json.loads(splitbrain("triage", "--json", cwd=tmp_path).stdout)
    assert [group["runs"] for group in listed["excused_crashes"]] == [3, 3]
    assert CRASH.message in splitbrain("triage", cwd=tmp_path).stdout
    assert "a &lt;b&gt;" in (report.folder / "index.html").read_text()
    assert "Expected crashes" in (report.folder / "summary.md").read_text()


def test_excused_crash_of_an_upgrade_names_both_builds(tmp_path):
    campaign = Campaign("nightly", (Matrix(seeds="1..2", other_build="bug:no-dedup"),))
    report = run_fake_campaign(tmp_path, lambda *args: replace(FakeRunner()(*args), excused_crashes=[CRASH]), campaign)
    assert [group.title for group in report.excused_crashes] == [
        "exit/signal 6, in 2 runs of current (to bug:no-dedup)"
    ]
