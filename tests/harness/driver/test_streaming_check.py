"""Tests the checker processes that follow the history of a run while it is being written."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.streaming_check import StreamingChecks
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.cli import RunCli

TIMEOUT_SECONDS = 60.0


def format_event(workload: str, process: int, kind: str, f: str, value: Any = None) -> str:
    fields = {"type": kind, "process": process, "workload": workload, "f": f, "key": "k", "value": value}
    return json.dumps(fields) + "\n"


@pytest.mark.thorough
def test_checker_process_exits_when_it_finds_a_violation(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    invocations = format_event("register", 0, "invoke", "write", 1) + format_event("append", 1, "invoke", "append", 1)
    history.write_text(
        invocations + format_event("register", 0, "ok", "write", 1) + format_event("append", 1, "ok", "append", 1)
    )
    checks = StreamingChecks(history, ["register", "append"])
    try:
        assert not checks.has_found_violation()
        with history.open("a") as file:
            file.write(format_event("append", 1, "invoke", "read") + format_event("append", 1, "ok", "read", []))
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not checks.has_found_violation() and time.monotonic() < deadline:
            time.sleep(0.05)
        assert checks.has_found_violation()
    finally:
        assert checks.close() == []
    assert checks.workloads_with_dead_checker() == ["register"]  # `close` has killed the other checker.


def test_lost_bank_transfer_is_found_by_check_and_by_the_streaming_check(tmp_path: Path, splitbrain: RunCli) -> None:
    """The total is unchanged, so the loss shows only if the checker knows the opening balances."""
    money = {"from": "account-0", "to": "account-1", "amount": 70}
    before = {f"account-{number}": 100 for number in range(5)}
    history = tmp_path / "history.jsonl"
    reads = [("invoke", "read", None), ("ok", "read", before)] * 100  # A bank is checked only every so many events.
    lines = [("invoke", "transfer", money), ("ok", "transfer", money), *reads]
    history.write_text("".join(format_event("bank", 0, *line) for line in lines))
    result = splitbrain("check", str(history), "--workload", "bank")
    assert result.returncode == 1, result.stderr
    checks = StreamingChecks(history, ["bank"])
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while (
            not checks.has_found_violation()
            and not checks.workloads_with_dead_checker()
            and time.monotonic() < deadline
        ):
            time.sleep(0.05)
        assert checks.has_found_violation()
    finally:
        checks.close()


def test_checker_that_cannot_read_the_history_is_reported_as_dead(tmp_path: Path) -> None:
    checks = StreamingChecks(tmp_path / "missing", ["register"])
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while checks.workloads_with_dead_checker() != ["register"] and time.monotonic() < deadline:
        time.sleep(0.05)
    assert not checks.has_found_violation()
    assert checks.close() == ["register"]


@pytest.mark.slow
@pytest.mark.thorough
def test_real_run_with_a_planted_bug_stops_at_its_first_violation(tmp_path: Path) -> None:
    """Without `stop_at_violation`, this run would take two minutes."""
    plan = Plan(
        build="bug:read-without-quorum", seconds=120.0, seed=5, out=str(tmp_path), stop_at_violation=True, nodes=5
    )
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == "violation", result.reasons
    assert result.explanation
    assert "stopped before the end, at the first violation" in result.reasons
    events = [json.loads(line) for line in (Path(result.run) / "history.jsonl").read_text().splitlines()]
    assert events[-1]["t"] < 110 * SECOND
    steps = [json.loads(line)["phase"] for line in (Path(result.run) / "faults.jsonl").read_text().splitlines()]
    assert steps.count("installed") == steps.count("heal-shown")
