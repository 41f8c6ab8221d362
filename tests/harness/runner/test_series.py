"""Tests how a series of runs ends: by its budget or by Ctrl-C."""

from __future__ import annotations

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.runner.series import open_series

PASSED = make_run_result(Plan(), Outcome.PASS, [])
FAILED = make_run_result(Plan(), Outcome.VIOLATION, [])
INTERRUPTED = make_run_result(Plan(), Outcome.INCONCLUSIVE, [])
INTERRUPTED.findings = [Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED)]


def collect_results(steps, **options):
    def run(step):
        if step is KeyboardInterrupt:
            raise KeyboardInterrupt
        return step

    with open_series(**options) as series:
        list(series.run_each(steps, run))
    return series.results


def test_spent_budget_allows_only_the_first_run():
    assert collect_results([PASSED, FAILED]) == [PASSED, FAILED]
    assert collect_results([PASSED, FAILED], budget_seconds=0) == [PASSED]


def test_interrupted_run_is_the_last_one():
    steps = [FAILED, INTERRUPTED, PASSED]
    assert collect_results(steps, keep_interrupted=True) == [FAILED, INTERRUPTED]
    with pytest.raises(KeyboardInterrupt):
        collect_results(steps)


def test_ctrl_c_between_runs_neither_hides_a_violation_nor_passes():
    assert collect_results([FAILED, KeyboardInterrupt, PASSED], keep_interrupted=True) == [FAILED]
    with pytest.raises(KeyboardInterrupt):
        collect_results([PASSED, KeyboardInterrupt], keep_interrupted=True)
