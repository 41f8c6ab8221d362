"""The banking problem of the story: one account, two withdrawals at once, at two replicas."""

from __future__ import annotations

import json

from splitbrain.harness.adapters.return_values import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.demos.bank import BUGGY_BANK_BUILD, run_bank_demo
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.cli import RunCli


def test_the_right_node_pays_one_of_the_two_and_says_why_not_the_other() -> None:
    told = run_bank_demo("current")
    assert (told.paid, told.verdict) == (50, "valid")
    decisions = [step for step in told.steps if step.startswith("log entry ")]
    assert [step.rpartition(": ")[2] for step in decisions] == ["done", "not done, the account holds 50"]
    assert all('"if the account still holds 100, ' in step for step in decisions)
    assert "A is refused: too-little" in told.steps
    assert told.steps[-1] == "in the end, the account holds 50 at n1, n2 and n3"


def test_a_node_that_looks_before_the_log_pays_both_and_the_check_says_so() -> None:
    told = run_bank_demo(BUGGY_BANK_BUILD)
    assert (told.paid, told.verdict) == (120, "invalid")
    assert {"A is paid", "B is paid"} <= set(told.steps)


def test_clients_and_checker_know_the_same_bank() -> None:
    assert WORKLOADS["bank"].options["init"] == dict.fromkeys(ACCOUNTS, OPENING_BALANCE)


def test_the_story_is_told_and_takes_no_other_options(splitbrain: RunCli) -> None:
    answered = splitbrain("run", "--workload", "bank", "--story")
    assert answered.returncode == 0
    assert "\nvalid  50 of 100 are paid" in answered.stdout
    assert "\ninvalid  120 of 100 are paid" in answered.stdout
    scenes = json.loads(splitbrain("run", "--workload", "bank", "--story", "--json").stdout)["scenes"]
    assert [(each["build"], each["paid"]) for each in scenes] == [("current", 50), (BUGGY_BANK_BUILD, 120)]
    for wrong in (("--story",), ("--workload", "bank", "--story", "--seed", "3")):
        refused = splitbrain("run", *wrong)
        assert (refused.returncode, refused.stdout) == (2, "")
        assert "run --workload bank --story" in refused.stderr
