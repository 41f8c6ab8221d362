"""A fault counts in the coverage under the name that `--faults` gave it."""

from __future__ import annotations

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant


@pytest.mark.parametrize("kind", ["crash:minority", "crash:kill"])
def test_a_crash_counts_as_the_kind_that_was_requested(kind: str) -> None:
    schedule = generate_scenario(Plan(nodes=3, faults=(kind,), seconds=30)).faults
    assert set(map(format_fault_type_and_variant, schedule)) == {kind}
