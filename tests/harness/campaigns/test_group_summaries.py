"""Tests what a campaign says about a group of failures."""

from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign_outcome import _describe_cause, summarize_failure_groups
from splitbrain.harness.campaigns.tallies import FailureExample
from splitbrain.harness.diagnosis.evidence import Evidence
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import write_black_box_run
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, run_campaign_with_findings
from tests.support.harness.run_file_edits import update_json_file


def test_run_with_two_signatures_of_a_group_counts_once(tmp_path):
    lost, undecided = (replace(STALE_FOLLOWER_READ, rule=rule, part="") for rule in ("lost-update", "stale-or-lost"))
    (group,) = summarize_failure_groups(run_campaign_with_findings(tmp_path, [lost, undecided], [lost], [], []))
    assert (group.runs, group.builds, group.rate.value) == (2, {"current": 2}, 0.5)


def test_cause_names_the_step_that_follows_an_earlier_wrong_response(tmp_path):
    operations = [(1, 1.01, "write", 1, 1, "n1"), (2, 2.01, "write", 2, 2, "n1"), (9, 9.01, "read", None, 1, "n2")]
    folder = write_black_box_run(tmp_path, operations, faults=[("kill", "kill", {"nodes": ["n2"]}, 5, 6)])
    earlier = {"outcome": "violation", "check": "history", "subject": "append", "at_ns": 2 * SECOND}
    update_json_file(folder / "run.json", symptoms=[earlier])
    cause = _describe_cause(FailureExample(0, 1, "", "", 3, "", run=str(folder)), Evidence()).text
    assert "n2 was killed" in cause.partition("the following step")[2]
