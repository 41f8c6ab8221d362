"""Runs the planners against imagined bugs, and checks what the search learns and avoids."""

from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.evidence import learn_conditions, learn_failures
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.fault_conditions import can_give, list_fault_condition_names
from splitbrain.harness.search.history import SearchHistory
from tests.support.harness.plans import steer_plan

PLAN = Plan(faults=("chaos",), nodes=3, adapter_requests=tuple(f"k{number}" for number in range(20)))
VARIED = {"cache": ("on", "off")}
LOSS = "lost-update"
POWER, KILL, NOTHING = ConditionSet(faults=("power",)), ConditionSet(faults=("kill",)), ConditionSet()
FAULTS = [Condition(ConditionKind.FAULT, name) for name in list_fault_condition_names()]


def search(bugs, seeds, *, history=None, known=(), plan=PLAN, suspects=None, varied=VARIED):
    """Each bug is a `Failure` that shows in every run with its conditions."""
    history = history or SearchHistory()
    for seed in seeds:
        drawn = () if plan.options else (f"cache={Random(seed).choice(varied['cache'])}",)
        run = steer_plan(replace(plan, seed=seed, varied_options=drawn), history, known, varied)
        names = {
            name
            for fault in plan_chaos_schedule(run, history)
            for name in fault.parameters.get("step_types") or [format_fault_type_and_variant(fault)]
        }
        present = ConditionSet(
            (*run.options, *run.varied_options),
            tuple(kind for kind in plan.adapter_requests if ("requests", kind) not in run.avoided),
            tuple(each.name for each in FAULTS if any(can_give(name, each) for name in names)),
        )
        sightings = [
            Sighting(Failure(bug.signature, present), bug.conditions if suspects is None else suspects)
            for bug in bugs
            if not bug.conditions.find_unmet(present)
        ]
        history.add_observations([Observation(str(seed), present, tuple(sightings))])
    return history


def count_failed(history, last):
    return sum(bool(observation.sightings) for observation in history.observations[-last:])


@pytest.mark.thorough
@pytest.mark.parametrize(
    "needs, suspects",
    [
        (POWER, POWER),
        (KILL, POWER),
        (ConditionSet(faults=("restart",)), POWER),
        (ConditionSet(faults=("clock",)), ConditionSet(faults=("clock", "partition"))),
        (ConditionSet(settings=("cache=on",)), KILL),
        (ConditionSet(requests=("k3",)), ConditionSet(requests=("k3", "k1"))),
        (ConditionSet(requests=("k3",)), NOTHING),
    ],
    ids=ConditionSet.describe,
)
def test_the_search_learns_what_a_failure_needs_and_does_without_it_in_two_of_three_runs(needs, suspects):
    history = search([Failure(LOSS, needs)], range(27), suspects=suspects)
    assert learn_conditions([LOSS], history.observations).conditions == needs
    assert count_failed(history, last=9) == 3


@pytest.mark.thorough
def test_all_values_of_a_setting_that_give_a_failure_are_avoided_together():
    bug = Failure(LOSS, ConditionSet(settings=("cache=tiny", "cache=small")))
    history = search([bug], range(24), suspects=KILL, varied={"cache": ("tiny", "small", "large")})
    assert count_failed(history, last=12) == 4


@pytest.mark.thorough
def test_two_faults_of_which_either_is_enough_are_avoided_together():
    history = search([Failure(LOSS, ConditionSet(faults=(name,))) for name in ("pause", "clock")], range(21))
    assert count_failed(history, last=9) == 3
    assert not learn_conditions([LOSS], history.observations).needed


@pytest.mark.thorough
def test_two_failures_each_get_their_own_condition_and_are_avoided_together():
    bugs = [Failure(LOSS, POWER), Failure("stale-read", ConditionSet(faults=("pause",)))]
    history = search(bugs, range(24))
    assert [learn_conditions([bug.signature], history.observations).conditions for bug in bugs] == [
        bug.conditions for bug in bugs
    ]
    assert count_failed(history, last=6) == 2


@pytest.mark.thorough
def test_the_same_anomaly_without_the_needed_condition_is_another_failure():
    history = search([Failure(LOSS, POWER)], range(12))
    search([Failure(LOSS, KILL)], range(12, 15), history=history)
    first, second = learn_failures(history.observations)
    assert (first.evidence.conditions, second.came_without, len(second.sightings)) == (POWER, POWER, 2)


def test_a_mark_steers_from_its_first_sighting_and_kills_take_the_place_of_power_cuts():
    bugs = [Failure(LOSS, POWER)]
    runs = search(bugs, range(12), known=bugs).observations[3:]
    assert sum("power" in each.conditions.faults for each in runs) == 3
    assert all("kill" in each.conditions.faults for each in runs)


@pytest.mark.parametrize("failed, avoided", [(0, set()), (5, set()), (6, {("faults", "power")})])
def test_only_a_frequent_failure_is_avoided_and_by_its_fault_before_its_setting(failed, avoided):
    bug = Failure(LOSS, replace(POWER, settings=("cache=on",)))
    runs = [Observation(str(number), bug.conditions, (Sighting(bug),) * (number < failed)) for number in range(30)]
    plans = (replace(PLAN, seed=seed, varied_options=("cache=on",)) for seed in range(3))
    history = SearchHistory(observations=runs[::-1])
    assert {each for plan in plans for each in steer_plan(plan, history, [bug], VARIED).avoided} == avoided


@pytest.mark.parametrize(
    "needs, fixed",
    [
        (POWER, {"faults": ("chaos", "power:unsynced-names")}),
        (KILL, {"other_build": "next"}),
        (ConditionSet(settings=("cache=on",)), {"options": ("cache=on",)}),
        (ConditionSet(requests=("k3",)), {"vary_load": ("none",)}),
    ],
)
def test_what_the_user_has_fixed_is_not_avoided(needs, fixed):
    bugs = [Failure(LOSS, needs)]
    assert count_failed(search(bugs, range(6), known=bugs, plan=replace(PLAN, **fixed)), last=6) == 6


@pytest.mark.thorough
def test_a_failure_that_has_gone_is_no_longer_avoided():
    history = search([Failure(LOSS, POWER)], range(9))
    assert any(steer_plan(replace(PLAN, seed=seed), history, (), {}).avoided for seed in range(3))
    search([], range(9, 21), history=history)
    assert not any(steer_plan(replace(PLAN, seed=seed), history, (), {}).avoided for seed in range(3))


def test_a_wide_mark_does_not_stop_the_search_for_a_narrower_condition():
    known = [Failure(LOSS, ConditionSet(faults=("restart",)))]
    history = search([Failure(LOSS, POWER)], range(18), known=known)
    assert learn_conditions([LOSS], history.observations).conditions == POWER
    assert sum("restart" not in each.conditions.faults for each in history.observations[-3:]) == 2


@pytest.mark.parametrize("seed", range(3))
def test_nights_with_the_same_seed_do_not_avoid_a_condition_for_ever(seed):
    history = SearchHistory(observations=[Observation(str(night), KILL) for night in range(4)])
    history.observations.insert(0, Observation("first", POWER, (Sighting(Failure(LOSS, POWER)),)))
    assert not steer_plan(replace(PLAN, seed=seed), history, [Failure(LOSS, POWER)], {}).avoided


def test_an_identified_crash_is_one_failure_under_all_conditions():
    crash = "exit/signal 6/the log is torn/in load"
    history = search([Failure(crash, POWER)], range(12))
    search([Failure(crash, KILL)], range(12, 15), history=history)
    assert len(list(learn_failures(history.observations))) == 1


def list_avoided_after(sightings):
    runs = [Observation(str(number), each.failure.conditions, (each,)) for number, each in enumerate(sightings)]
    history = SearchHistory(observations=runs)
    return [each for seed in range(3) for each in steer_plan(replace(PLAN, seed=seed), history, (), {}).avoided]


def test_a_rare_form_of_a_frequent_failure_does_not_steer_the_search():
    frequent, rare = Sighting(Failure("stale-read/follower")), Sighting(Failure("stale-or-lost", KILL), KILL)
    assert list_avoided_after([rare] * 2)
    assert not list_avoided_after([frequent] * 6 + [rare] * 2)


def test_a_failure_that_follows_faults_of_several_types_costs_no_requests():
    faults = [ConditionSet(faults=(name,)) for name in ("pause", "stall", "clock")]
    assert not list_avoided_after(
        [Sighting(Failure(LOSS, replace(each, requests=PLAN.adapter_requests)), each) for each in faults]
    )


def test_the_first_run_of_a_night_avoids_a_failure_only_if_it_is_marked():
    bugs = [Failure(LOSS, POWER)]
    history = search(bugs, range(9))
    for known, expected in (((), 0), (bugs, 2)):
        plans = [steer_plan(replace(PLAN, seed=seed), history, known, {}, opens_night=True) for seed in range(3)]
        assert sum(bool(plan.avoided) for plan in plans) == expected


def test_a_condition_keeps_its_turn_although_another_failure_has_a_wider_target():
    suspects = {LOSS: KILL, "stale-read": ConditionSet(faults=("restart",))}
    sightings = tuple(Sighting(Failure(name, each), each) for name, each in suspects.items())
    history = SearchHistory(observations=[Observation(run, KILL, sightings) for run in "ab"])
    assert sum(not steer_plan(replace(PLAN, seed=seed), history, (), {}).avoided for seed in range(12)) == 4
