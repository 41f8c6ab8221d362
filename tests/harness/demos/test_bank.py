"""Tests the bank demo, in which two clients withdraw from one account at the same time, at two replicas."""

from __future__ import annotations

import json

from splitbrain.harness.adapters.clients.results import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.demos.bank import BUGGY_BANK_BUILD, run_bank_demo
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.cli import RunCli


def test_correct_build_pays_one_client_and_explains_the_refusal() -> None:
    demo = run_bank_demo("current")
    assert (demo.paid, demo.verdict) == (50, "valid")
    decisions = [step for step in demo.steps if step.startswith("log entry ")]
    assert [step.rpartition(": ")[2] for step in decisions] == ["done", "not done, the account holds 50"]
    assert all('"if the account still holds 100, ' in step for step in decisions)
    assert "A is refused: too-little" in demo.steps
    assert demo.steps[-1] == "in the end, the account holds 50 at n1, n2 and n3"


def test_build_that_checks_balance_before_the_log_pays_both_and_is_invalid() -> None:
    demo = run_bank_demo(BUGGY_BANK_BUILD)
    assert (demo.paid, demo.verdict) == (120, "invalid")
    assert {"A is paid", "B is paid"} <= set(demo.steps)


def test_clients_and_checker_use_the_same_opening_balances() -> None:
    assert WORKLOADS["bank"].options["init"] == dict.fromkeys(ACCOUNTS, OPENING_BALANCE)


def test_story_option_prints_both_builds_and_rejects_other_options(splitbrain: RunCli) -> None:
    process = splitbrain("run", "--workload", "bank", "--story")
    assert process.returncode == 0
    assert "\nvalid  50 of 100 are paid" in process.stdout
    assert "\ninvalid  120 of 100 are paid" in process.stdout
    results = json.loads(splitbrain("run", "--workload", "bank", "--story", "--json").stdout)["scenes"]
    assert [(result["build"], result["paid"]) for result in results] == [("current", 50), (BUGGY_BANK_BUILD, 120)]
    for arguments in (("--story",), ("--workload", "bank", "--story", "--seed", "3")):
        rejected = splitbrain("run", *arguments)
        assert (rejected.returncode, rejected.stdout) == (2, "")
        assert "run --workload bank --story" in rejected.stderr
