"""Tests the answer to what a run has shown about a failure."""

import pytest

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.gaps import Gap, find_gaps
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.diagnosis.presence import Presence, RunEvidence, SoughtFailure, judge_presence
from splitbrain.harness.outcome import Check, Outcome

POWER = ConditionSet(faults=("power",))
ABSENT = Presence.ABSENT, None


def seek(signature="lost-update", *, is_unexplained=False, **needs):
    return SoughtFailure((Failure(signature, is_unexplained=is_unexplained),), **needs)


def see(signature, *gaps, is_symptom=False, is_unexplained=False):
    return RunEvidence((Sighting(Failure(signature, is_unexplained=is_unexplained), is_symptom=is_symptom),), gaps)


@pytest.mark.parametrize(
    "sought, run, expected",
    [
        (seek(), RunEvidence(), ABSENT),
        (seek(), see("lost-update", Gap.CUT_SHORT), (Presence.SAME, None)),
        (seek(), see("lost-update", is_symptom=True), (Presence.RELATED, Gap.MASKED)),
        (seek("stale-or-lost"), see("lost-update"), (Presence.RELATED, Gap.OTHER_FORM)),
        (seek(), see("stale-or-lost"), (Presence.UNTESTED, Gap.OTHER_FORM)),
        (seek(), see("lost-update/after-crash"), (Presence.SAME, None)),
        (seek(has_special_cases=False), see("lost-update/after-crash"), (Presence.RELATED, Gap.OTHER_FORM)),
        (seek(has_special_cases=False), see("lost-update"), (Presence.SAME, None)),
        (seek(), see("exit"), ABSENT),
        (seek(), see("exit", Gap.CUT_SHORT), (Presence.UNTESTED, Gap.CUT_SHORT)),
        (seek("exit"), see("exit", Gap.UNEXPLAINED, is_unexplained=True), (Presence.UNTESTED, Gap.UNEXPLAINED)),
        (seek("exit", is_unexplained=True), see("exit", is_unexplained=True), (Presence.SAME, None)),
        (seek("exit", is_unexplained=True), see("exit"), (Presence.SAME, None)),
        (seek(), RunEvidence(gaps=[Gap.UNCHECKED]), (Presence.UNTESTED, Gap.UNCHECKED)),
        (seek("exit"), RunEvidence(gaps=[Gap.UNCHECKED]), ABSENT),
        (seek(), RunEvidence(gaps=[Gap.SHALLOW]), (Presence.UNTESTED, Gap.SHALLOW)),
        (seek(needs_depth=False), RunEvidence(gaps=[Gap.SHALLOW]), ABSENT),
        (seek(possible_needs=POWER.expand()), RunEvidence(avoided=POWER), (Presence.UNTESTED, Gap.AVOIDED)),
        (seek(), RunEvidence(avoided=POWER), ABSENT),
        (seek(crash_points=frozenset("ab")), RunEvidence(crash_points=("c",)), (Presence.UNTESTED, Gap.UNREACHED)),
        (seek(crash_points=frozenset("ab")), RunEvidence(crash_points=("b", "c")), ABSENT),
        (SoughtFailure(()), see("exit"), (Presence.SAME, None)),
        (SoughtFailure(()), RunEvidence(), ABSENT),
    ],
)
def test_answer_and_its_reason(sought, run, expected):
    assert judge_presence(sought, run)[:2] == expected


@pytest.mark.parametrize(
    "finding, gaps",
    [
        (Finding(Outcome.PASS, Check.GUARANTEE_HELD), set()),
        (Finding(Outcome.VIOLATION, Check.EXIT), set()),
        (Finding(Outcome.INCONCLUSIVE, Check.EXIT), {Gap.UNEXPLAINED}),
        (Finding(Outcome.INCONCLUSIVE, Check.STOPPED), {Gap.CUT_SHORT}),
        (Finding(Outcome.INCONCLUSIVE, Check.UNDECIDED), {Gap.UNCHECKED}),
        (Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION), {Gap.MISSED_REQUIREMENT}),
        (Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, is_about_depth=True), {Gap.SHALLOW}),
        (Finding(Outcome.INFRASTRUCTURE, Check.HEAL), {Gap.TROUBLE}),
    ],
)
def test_gaps_of_a_finding(finding, gaps):
    assert find_gaps(finding.outcome, [finding], 1) == gaps
    assert find_gaps(finding.outcome, [finding], 0) == {*gaps, Gap.NO_LOAD}


@pytest.mark.parametrize("is_complete, presence", [(True, Presence.ABSENT), (False, Presence.UNTESTED)])
def test_observation_that_names_no_gaps_is_taken_at_its_word(is_complete, presence):
    run = RunEvidence.of_observation(Observation("run", POWER, is_complete=is_complete))
    assert judge_presence(seek("exit"), run).presence is presence
