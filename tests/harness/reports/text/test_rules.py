"""Tests that every invariant and every detected planted bug has a rule that reports can quote."""

from __future__ import annotations

import re
from types import ModuleType

import pytest

from splitbrain.harness.analysis.raft import invariants as raft_invariants
from splitbrain.harness.campaigns.bug_detection_stats import read_bug_detection_stats
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS, find_violated_rule
from splitbrain.harness.sim.invariants import invariant_checker


@pytest.mark.parametrize("module", [invariant_checker, raft_invariants], ids=["step_checks", "raft_invariants"])
def test_every_invariant_in_a_module_docstring_has_a_description(module: ModuleType) -> None:
    # Each row of the docstring's table starts with a name, followed by at least two spaces. "name" is a heading.
    invariant_names = set(re.findall(r"(?m)^([a-z-]+) {2,}\S", module.__doc__ or "")) - {"name"}
    assert invariant_names
    assert invariant_names <= RULE_DESCRIPTIONS.keys()


def test_every_detection_of_a_planted_bug_has_a_rule() -> None:
    for detection in read_bug_detection_stats():
        failure = detection.failure
        if failure is not None and failure.check in {Check.INVARIANT, Check.HISTORY, Check.LIVENESS}:
            rule = "" if failure.check == Check.HISTORY else failure.kind
            finding = Finding(Outcome.VIOLATION, Check(failure.check), rule, promise="linearizable")
            assert find_violated_rule([finding]), detection


def test_store_with_stale_reads_is_not_held_to_session_guarantees() -> None:
    finding = Finding(Outcome.VIOLATION, Check.HISTORY, "no-order", promise="stale reads")
    assert find_violated_rule([finding]) == RULE_DESCRIPTIONS["stale reads"]
