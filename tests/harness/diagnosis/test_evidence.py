"""Tests which conditions a set of runs supports."""

from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import learn_conditions, learn_failures
from splitbrain.harness.diagnosis.failure import Failure, Match
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.observation import Observation, Sighting

LOSS = "lost-update"


def runs(count, faults, signature=None, **fields):
    present = ConditionSet(faults=tuple(faults.split()))
    sightings = (Sighting(Failure(signature, present), present),) if signature else ()
    return [Observation("run", present, sightings, **fields)] * count


@pytest.mark.parametrize(
    "observations, needed",
    [
        pytest.param(runs(4, "power", LOSS) + runs(4, "kill"), "power", id="kills are not enough"),
        pytest.param(runs(4, "power", LOSS) + runs(4, "pause"), "restart", id="no kill was tried"),
        pytest.param(runs(4, "power", LOSS) + runs(4, ""), "any", id="no other fault was tried"),
        pytest.param(runs(9, "power", LOSS), "", id="no control"),
        pytest.param(runs(1, "power", LOSS) + runs(50, "kill"), "", id="one sighting"),
        pytest.param(runs(9, "power", LOSS) + runs(9, "kill") + runs(1, "kill", LOSS), "", id="refuted"),
        pytest.param(runs(4, "power", LOSS) + runs(4, "kill", "log/oops"), "power", id="another bug"),
        pytest.param(runs(4, "power", LOSS) + runs(4, "kill", "stale-or-lost"), "", id="perhaps the same bug"),
        pytest.param(runs(4, "power", LOSS) + runs(4, "kill", is_complete=False), "", id="cut short"),
        pytest.param(runs(6, "pause clock", LOSS) + runs(6, "kill"), "", id="always together"),
        pytest.param(runs(9, "pause clock", LOSS) + runs(4, "pause") + runs(4, "clock"), "clock pause", id="both"),
        pytest.param(runs(4, "power", LOSS, experiment="e") + runs(4, "kill", experiment="e"), "power", id="trials"),
        pytest.param(runs(4, "power", LOSS, experiment="e") + runs(4, "kill"), "", id="trials against a search"),
        pytest.param(runs(4, "pause", LOSS, experiment="e") + runs(4, "clock", experiment="e"), "", id="two types"),
    ],
)
def test_a_condition_is_needed_only_if_runs_with_and_without_it_show_that(observations, needed):
    assert learn_conditions([LOSS], observations).conditions.faults == tuple(needed.split())


def test_among_many_kinds_of_request_few_are_blamed_by_chance():
    rng, blamed = Random(1), 0
    for _ in range(100):
        observations = []
        for _ in range(16):
            present = ConditionSet(requests=tuple(f"k{number}" for number in range(60) if rng.random() < 0.6))
            observations.append(Observation("run", present, (Sighting(Failure(LOSS, present)),) * (rng.random() < 0.4)))
        blamed += bool(learn_conditions([LOSS], observations).needed)
    assert blamed <= 5


def test_widening_keeps_what_both_have_in_common():
    mark = ConditionSet(("sync=no",), ("put:if-value",), ("power",))
    seen = ConditionSet(("cache=on", "sync=yes"), ("get", "put:previous"), ("kill", "pause"))
    assert mark.find_unmet(seen) == mark
    widened = mark.widen(seen)
    assert widened.describe() == "sync=no or sync=yes, put requests and a kill"
    assert not widened.find_unmet(mark)
    assert not widened.find_unmet(seen)
    assert widened.find_unmet(replace(seen, settings=("sync=maybe",))).settings == ("sync=no", "sync=yes")


@pytest.mark.parametrize("faults, is_form_of_loss", [((), False), (("kill",), True)])
def test_a_sign_before_any_crash_is_neither_filed_nor_known_as_a_loss_after_one(faults, is_form_of_loss):
    sign = Failure("stale-or-lost", ConditionSet(requests=("cas",), faults=faults))
    observations = [*runs(1, "kill", f"{LOSS}/after-crash"), Observation("other", sign.conditions, (Sighting(sign),))]
    assert len(list(learn_failures(observations))) == (1 if is_form_of_loss else 2)
    mark = KnownFailure(f"{LOSS}/after-crash", also=(sign.signature,), evidence=("none yet",))
    assert (mark.match(sign, "") is Match.SAME) == is_form_of_loss


def test_an_anomaly_of_one_kind_of_request_needs_that_kind():
    seen = Failure("condition-ignored/put:if-absent", ConditionSet(requests=("put:if-absent", "scan")))
    observations = [Observation("run", seen.conditions, (Sighting(seen),))]
    assert learn_conditions([seen.signature], observations).conditions.requests == ("put:if-absent",)
    assert not learn_conditions(["condition-ignored"], observations).needed


def test_a_revision_that_goes_back_in_any_read_does_not_need_the_request_of_that_name():
    seen = Failure("revision-went-back/read", ConditionSet(requests=("read", "scan")))
    assert not learn_conditions([seen.signature], [Observation("run", seen.conditions, (Sighting(seen),))]).needed


def test_a_stale_read_of_a_new_leader_is_not_also_listed_as_that_of_a_follower():
    names = ("stale-read/follower", "stale-read/new-leader")
    observations = [Observation(name, ConditionSet(), (Sighting(Failure(name)),)) for name in names]
    assert [list(each.sightings) for each in learn_failures(observations)] == [[name] for name in names]
