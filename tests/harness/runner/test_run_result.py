"""Tests the line that stands for a run in the progress of campaigns and comparisons."""

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.findings import format_finding_as_line
from splitbrain.harness.runner.run_result import make_run_result

PROOF = "One more step of the proof. " * 20


@pytest.mark.parametrize(
    "finding, words",
    [
        (Finding(Outcome.VIOLATION, Check.HISTORY, evidence=PROOF, headline="Stale read: n1 returned 5"), "returned 5"),
        (Finding(Outcome.VIOLATION, Check.HISTORY, evidence=PROOF, subject="append", rule="G1c"), "G1c"),
        (Finding(Outcome.VIOLATION, Check.LOG, evidence=f"n1 logged an error\nbad page\n{PROOF}"), "bad page"),
        (Finding(Outcome.VIOLATION, Check.ASSERTION, evidence="first\nsecond"), "first"),
        (Finding(Outcome.INCONCLUSIVE, Check.MESSAGE_ONLY, evidence="first\nsecond"), "first"),
    ],
)
def test_headline_is_one_short_line_that_says_what_happened(finding, words):
    result = make_run_result(Plan(), finding.outcome, [format_finding_as_line(finding)])
    result.findings = [finding]
    (line,) = result.headline.splitlines()
    assert words in line
    assert len(line) <= 120
