"""Tests the headline of a run, and the order of the sentences that follow it."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.stored_run import read_run_json
from splitbrain.harness.reports.text.outcome import explain_outcome, format_secondary_findings
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS, find_violated_rule
from splitbrain.harness.reports.text.sentences import split_outside_quotes_and_brackets
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.sample_run_folder import write_run_folder


@pytest.mark.parametrize(
    "sentence, first_part",
    [
        ("Read of r1 returned 5: nobody wrote it", "Read of r1 returned 5"),
        (
            'Read returned {"account-0": 190, "account-1": 42}: money from nothing',
            'Read returned {"account-0": 190, "account-1": 42}',
        ),
        ("Every order leaves {account-0: 30}", "Every order leaves {account-0: 30}"),
        ('Read returned "a: b" at event 3', 'Read returned "a: b" at event 3'),
        ("n2 has another state (keys: 2 instead of 1)", "n2 has another state (keys: 2 instead of 1)"),
    ],
)
def test_sentence_is_not_split_at_a_colon_inside_a_value(sentence: str, first_part: str) -> None:
    assert split_outside_quotes_and_brackets(sentence, ": ")[0] == first_part


def test_root_cause_comes_before_the_anomaly_that_clients_observed(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    stale_read = read_run_json(folder)["reasons"][0]
    consequence = "safety: state-machine-safety: committed logs differ at index 1778: n1 and n2"
    root_cause = (
        "safety: promise-kept: n3 starts with a log up to index 1775, and had told that its disk has index 1826"
    )
    unmet_criterion = "not earned: elections: required at least 1, observed 0"
    update_json_file(folder / "run.json", reasons=[stale_read, consequence, root_cause, unmet_criterion], findings=[])
    run = read_run(folder)
    sentences = explain_outcome(run)
    assert sentences[0] == "n3 starts with a log up to index 1775, and had told that its disk has index 1826."
    assert sentences[1].startswith("Read by process ")
    assert format_secondary_findings(run) == [consequence, unmet_criterion.replace("not earned", "not tested enough")]
    assert find_violated_rule(run.findings) == RULE_DESCRIPTIONS["promise-kept"]

    update_json_file(folder / "run.json", reasons=[consequence, root_cause], explanation=None)
    run = read_run(folder)
    assert (len(explain_outcome(run)), format_secondary_findings(run)) == (1, [consequence])
