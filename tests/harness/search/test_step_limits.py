"""Tests the text of simple steps, the steps that chaos may take, and the shorter scripts that `shrink` tries."""

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.shrink.step_passes import list_given_steps, shorten_scripts
from splitbrain.harness.faults.compound.records import find_invalid_compound_parameters
from splitbrain.harness.faults.compound.simple_steps import REQUESTS, describe_steps
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.units import SECOND


def make_fault(*steps):
    parameters = {"order": ("n1", "n2", "n3"), "seed": 1, "steps": steps}
    return Fault("compound-1", "compound", "steps", ("all",), parameters, SECOND, 9 * SECOND)


def plan_steps(*exclusions):
    faults = plan_chaos_schedule(Plan(nodes=3, seconds=300.0, faults=("chaos", *exclusions)), SearchHistory())
    return [fault.parameters for fault in faults if fault.kind == "steps"]


@pytest.mark.parametrize("text", ["", "cut", "cut n4", "cut n1 n2", "write", "write 0", "write n1", "check n1", "jump"])
def test_wrong_step_is_refused(text):
    assert [each.name for each in find_invalid_compound_parameters(make_fault("cut leader n1", text))] == ["steps"]


@pytest.mark.parametrize(
    "exclusion, left_out", [("-pause", "pause"), ("-kill:leader", "kill"), ("-members", "members")]
)
def test_steps_leave_out_what_the_user_has_excluded(exclusion, left_out):
    assert {left_out in each["step_types"] for each in plan_steps()} == {True}
    assert {left_out in each["step_types"] for each in plan_steps(exclusion)} == {False}


def test_steps_spare_the_majority_if_the_user_does():
    assert {each.get("spares_majority", False) for each in plan_steps()} == {False}
    assert {each.get("spares_majority", False) for each in plan_steps("-kill:all")} == {True}


def test_some_steps_have_no_other_load():
    assert {each.get("is_quiet", False) for each in plan_steps()} == {True, False}


def test_script_shrinks_to_the_steps_that_matter():
    steps = ("pause n1", "write 8", "back n1", "hold n3", "snapshot n2", "write 60", "wait", "back n3", "check")
    scenario = generate_scenario(Plan(nodes=3, faults=("compound",), scheduled_faults=(make_fault(*steps),)))

    def fails(candidate):
        played = iter((step.verb.replace("hold", "cut"), step.nodes) for step in list_given_steps(candidate.faults[0]))
        return all(step in played for step in (("cut", ("n3",)), ("write", ()), ("back", ("n3",)), ("check", ())))

    while shorter := next(filter(fails, shorten_scripts(scenario)), None):
        scenario = shorter
    text = describe_steps(list_given_steps(scenario.faults[0]))
    assert text == "cut off n3; write once; reconnect n3; check the nodes"


@pytest.mark.parametrize("name, meant", [("step", "steps"), ("quiet", "is_quiet")])
def test_misspelled_parameter_is_refused(name, meant):
    fault = make_fault("cut n1")
    assert not list(find_invalid_compound_parameters(fault))
    fault.parameters[name] = True
    (problem,) = find_invalid_compound_parameters(fault)
    assert problem.expected.endswith(f"did you mean {meant}?")


def test_steps_get_more_time_if_the_adapter_offers_them_more():
    def count_episodes(lacking, **fields):
        plan = Plan(nodes=3, faults=("chaos",), seconds=600.0, **fields)
        return sum(fault.kind == "steps" for fault in plan_chaos_schedule(plan, SearchHistory(), lacking))

    plain = count_episodes(REQUESTS.values())
    assert 0 < 2 * plain < min(count_episodes(()), count_episodes(REQUESTS.values(), has_local_state=True))
