"""Makes the plan that results from one step of planning."""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.harness.config.plan import SearchChoices, make_plan
from splitbrain.harness.config.store_defaults import fit_to_store
from splitbrain.harness.search.avoidance import apply_steered_settings, choose_steering
from splitbrain.harness.search.load_planner import draw_load_variation


def fit_plan_to_adapter(spec, *arguments):
    return make_plan(spec, fit_to_store(spec, *arguments))


def steer_plan(plan, *arguments, **options):
    steering = choose_steering(plan, *arguments, **options)
    plan = replace(plan, varied_options=apply_steered_settings(plan.varied_options, steering))
    return make_plan(plan, choices=SearchChoices(steering))


def plan_varied_load(plan, words):
    return make_plan(plan, choices=SearchChoices(load=draw_load_variation(plan, words)))
