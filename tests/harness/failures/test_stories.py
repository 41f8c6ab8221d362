"""Ten failures as `shrink` left them: each fails as it says, tells a story, is no fault of the right node, and is minimal."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.campaigns.detection_table import read_detections
from splitbrain.harness.driver.scenario import Scenario, decode_scenario, encode_scenario
from splitbrain.harness.failures.failure_summary import MOST_LINES, summarize_scenario
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_sim import FailureRate
from splitbrain.harness.sim.run import simulate
from tests.support.harness.shrink_minimality import salt_if_accepted, single_removal_candidates

KEPT = {
    path.stem: decode_scenario(path.read_bytes())
    for path in sorted((Path(__file__).parent / "scenarios").glob("*.json"))
}
STORIES = {row.bug: row.shrunk for row in read_detections()}
EACH = pytest.mark.parametrize("bug", KEPT)


def test_there_are_ten() -> None:
    """Done-when 4: "`scenario` files of ten of them stand in tests"."""
    assert len(KEPT) >= 10


@EACH
def test_it_fails_as_it_says(bug: str) -> None:
    scenario = KEPT[bug]
    assert scenario.plan.build == f"bug:{bug}"
    assert simulate(scenario).failure == scenario.failure is not None


@EACH
def test_the_right_node_does_not(bug: str) -> None:
    done = simulate(replace_scenario_fields(KEPT[bug], build="current"))
    assert done.outcome in {"pass", "inconclusive"}, done.judgement.findings


@EACH
def test_it_reads_as_a_story(bug: str) -> None:
    """A story has at most 12 lines."""
    scenario = KEPT[bug]
    assert 0 < len(scenario.summary) <= MOST_LINES
    assert summarize_scenario(scenario) == scenario.summary


@EACH
def test_it_is_written_as_it_is_read(bug: str) -> None:
    path = Path(__file__).parent / "scenarios" / f"{bug}.json"
    assert encode_scenario(KEPT[bug]) == path.read_bytes()


@pytest.mark.thorough
@EACH
def test_nothing_more_can_be_taken_away(bug: str) -> None:
    """Done-when 4: "minimal by the acceptance rule with fixed reseeds (a test removes each element)"."""
    scenario, story = KEPT[bug], STORIES[bug]
    assert scenario.failure is not None
    assert story is not None
    assert story.minimal
    asked = [FailureRate(*counts) for counts in story.thresholds]
    assert salt_if_accepted(scenario, scenario.failure, asked) == scenario.salt
    taken: dict[str, Scenario] = single_removal_candidates(scenario)
    assert taken
    assert [name for name, less in taken.items() if salt_if_accepted(less, scenario.failure, asked) is not None] == []
