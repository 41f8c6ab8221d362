"""Tests marking a failure that the latest night did not have."""

import shutil

import pytest

from splitbrain.harness.campaigns.known_failures import read_known_failures, write_known_failures
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, run_campaign_with_findings


def triage(folder, **options):
    list_or_mark_campaign_failures(TriageArgs("nightly", results=str(folder / "results"), **options))


@pytest.mark.parametrize("is_marked, is_deleted", [(True, False), (True, True), (False, False)])
def test_failure_can_be_marked_as_fixed_after_a_green_night(tmp_path, is_marked, is_deleted):
    red = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ])
    if is_marked:
        triage(tmp_path, known_="all")
    run_campaign_with_findings(tmp_path, [])
    if is_deleted:
        shutil.rmtree(red.folder)
    for _ in range(2):
        triage(tmp_path, fixed=red.groups[0].id, note="issue 1")
        (entry,) = read_known_failures(tmp_path / "known.toml")
        assert (entry.status, entry.note, entry.also, entry.nodes, entry.rates) == ("fixed", "issue 1", (), (), ())
    assert run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ]).groups[0].status == "back"


def test_refusal_says_which_failures_can_be_marked(tmp_path):
    (group,) = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ]).groups
    run_campaign_with_findings(tmp_path, [])
    with pytest.raises(UsageError, match=f"no failure has the id 'xyz'; choose from {group.id}$"):
        triage(tmp_path, fixed="xyz")
    with pytest.raises(UsageError, match="this campaign had no failure"):
        triage(tmp_path, known_="xyz")
    with pytest.raises(UsageError, match="names no failure"):
        triage(tmp_path, fixed="all")


def test_several_marks_of_a_vanished_failure_stay_as_they_are(tmp_path):
    red = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ])
    triage(tmp_path, known_="all")
    run_campaign_with_findings(tmp_path, [])
    shutil.rmtree(red.folder)
    file = tmp_path / "known.toml"
    (entry,) = read_known_failures(file)
    write_known_failures(file, [entry.with_conditions(ConditionSet(faults=(name,))) for name in ("kill", "pause")])
    before = file.read_text()
    with pytest.raises(UsageError, match="2 marks have the id"):
        triage(tmp_path, fixed=red.groups[0].id)
    assert file.read_text() == before
