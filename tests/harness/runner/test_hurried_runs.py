"""Tests which runs may shorten the wait for nodes that disagree."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner import run
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.util.progress import SilentProgress


@pytest.mark.parametrize("signature", [rules.STALE, rules.DIVERGED])
def test_only_a_divergence_in_the_same_series_hurries_a_run(monkeypatch, signature):
    monkeypatch.setattr(run, "run_scenario", lambda *_, is_hurried, **__: is_hurried)
    plan = Plan(cluster="sim")
    observation = Observation("first", ConditionSet(), (Sighting(Failure(signature)),))
    first = replace(make_run_result(plan, Outcome.VIOLATION, []), observation=observation)
    is_hurried = run.run_plan(
        plan, SilentProgress(), earlier_results=[first], known=[Failure(rules.DIVERGED)], expected=[rules.DIVERGED]
    )
    assert is_hurried == (signature == rules.DIVERGED)
