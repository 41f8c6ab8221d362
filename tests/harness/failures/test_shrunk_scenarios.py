"""Tests the shrunk scenarios in `scenarios/`: each reproduces its bug, has a current summary, and is minimal."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.campaigns.bug_detection_stats import read_bug_detection_stats
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.failure_summary import MAX_SUMMARY_LINES, simulate_and_summarize_failure
from splitbrain.harness.failures.same_failure import find_expected_failure
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.shrink.metrics import FailureRate
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.sim.run import simulate
from tests.support.harness.shrink_minimality import find_removable_parts, salt_if_accepted, single_removal_candidates

SCENARIOS_BY_BUG = {
    path.stem: decode_scenario(path.read_bytes())
    for path in sorted((Path(__file__).parent / "scenarios").glob("*.json"))
}
SHRINK_RECORDS_BY_BUG = {row.bug: row.shrunk for row in read_bug_detection_stats()}


def test_at_least_ten_scenarios_are_stored() -> None:
    assert len(SCENARIOS_BY_BUG) >= 10


@pytest.mark.parametrize("bug", SCENARIOS_BY_BUG)
def test_scenario_reproduces_its_recorded_failure(bug: str) -> None:
    scenario = SCENARIOS_BY_BUG[bug]
    assert scenario.plan.build == f"bug:{bug}"
    assert simulate(scenario).failure == scenario.failure is not None


@pytest.mark.parametrize("bug", SCENARIOS_BY_BUG)
def test_scenario_does_not_fail_with_the_correct_build(bug: str) -> None:
    run = simulate(replace_scenario_fields(SCENARIOS_BY_BUG[bug], build="current"))
    assert run.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE}, run.analysis.findings


@pytest.mark.parametrize("bug", SCENARIOS_BY_BUG)
def test_stored_summary_is_short_and_current(bug: str) -> None:
    scenario = SCENARIOS_BY_BUG[bug]
    assert 0 < len(scenario.summary) <= MAX_SUMMARY_LINES
    assert simulate_and_summarize_failure(scenario) == scenario.summary


@pytest.mark.parametrize("bug", SCENARIOS_BY_BUG)
def test_scenario_file_is_unchanged_by_decoding_and_encoding(bug: str) -> None:
    path = Path(__file__).parent / "scenarios" / f"{bug}.json"
    assert encode_scenario(SCENARIOS_BY_BUG[bug]) == path.read_bytes()


@pytest.mark.thorough
@pytest.mark.parametrize("bug", SCENARIOS_BY_BUG)
def test_no_single_part_of_the_scenario_can_be_removed(bug: str) -> None:
    scenario, shrink_record = SCENARIOS_BY_BUG[bug], SHRINK_RECORDS_BY_BUG[bug]
    failure = find_expected_failure(scenario)
    assert failure is not None
    assert shrink_record is not None
    assert shrink_record.minimal
    required_rates = [FailureRate(*counts) for counts in shrink_record.thresholds]
    assert salt_if_accepted(scenario, failure, required_rates) == scenario.salt
    assert single_removal_candidates(scenario)
    assert find_removable_parts(scenario, failure, required_rates) == []
