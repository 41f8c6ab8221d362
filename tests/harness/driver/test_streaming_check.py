"""Tests the checker process that follows the history of a run while it is being written."""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.streaming_check import StreamingChecks
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.cli import RunCli
from tests.support.harness.real_time_polling import wait_until


def format_event(workload: str, process: int, kind: str, f: str, value: Any = None) -> str:
    fields = {"type": kind, "process": process, "workload": workload, "f": f, "key": "k", "value": value}
    return json.dumps(fields) + "\n"


@pytest.mark.thorough
def test_violation_of_one_workload_is_found_while_the_file_grows(tmp_path: Path) -> None:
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
        wait_until(checks.has_found_violation)
    finally:
        assert checks.close() == []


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
        wait_until(lambda: checks.has_found_violation() or checks.workloads_with_dead_checker())
        assert checks.has_found_violation()
    finally:
        checks.close()


def test_checker_that_cannot_read_the_history_is_reported_as_dead(tmp_path: Path) -> None:
    checks = StreamingChecks(tmp_path / "missing", ["register"])
    wait_until(checks.workloads_with_dead_checker)
    assert not checks.has_found_violation()
    assert checks.close() == ["register"]


@pytest.mark.parametrize("is_forked", [False, True])
def test_checker_finds_a_violation_whether_or_not_it_is_forked(tmp_path, is_forked):
    """The harness is a process of its own, since that of the tests may have threads."""
    history = tmp_path / "history.jsonl"
    history.write_text(format_wrong_read("register"))
    code = f"""
import subprocess, sys, threading, time
from splitbrain.harness.driver.streaming_check import StreamingChecks
if {is_forked}:
    subprocess.Popen = None
else:
    threading.Thread(target=time.sleep, args=[600], daemon=True).start()
checks = StreamingChecks(sys.argv[1], ["register"])
while not checks.has_found_violation():
    assert not checks.workloads_with_dead_checker()
    time.sleep(0.01)
assert checks.close() == []
"""
    subprocess.run([sys.executable, "-P", "-c", code, history], check=True)


def write_model(folder, body):
    """Writes a user's model, which is the built-in register with `body` added, and returns its name."""
    path = folder / "own.py"
    path.write_text(f"from splitbrain.checker.models.registers import Register\nclass Own(Register):\n    {body}\n")
    return f"{path}:Own"


def declare_own_workload(monkeypatch, model):
    monkeypatch.setitem(WORKLOADS, "own", replace(WORKLOADS["register"], name="own", model=model))


def write_hanging_model(folder):
    """Its first operation prints, and writes the pid of the checker process to the file `pid`."""
    write_pid = f"open({str(folder / 'pid')!r}, 'w').write(str(os.getpid()))"
    return write_model(folder, f"def effect(*_): import os, time; print('[', flush=True); {write_pid}; time.sleep(600)")


def format_wrong_read(workload):
    lines = [("invoke", "write", 1), ("ok", "write", 1), ("invoke", "read"), ("ok", "read", 2)]
    return "".join(format_event(workload, 0, *line) for line in lines)


@pytest.mark.parametrize("body", ["def effect(self, op): raise MemoryError", "no Python"])
def test_check_that_crashes_is_no_violation_and_leaves_the_others_running(tmp_path, monkeypatch, body):
    declare_own_workload(monkeypatch, write_model(tmp_path, body))
    history = tmp_path / "history.jsonl"
    history.write_text(format_wrong_read("own"))
    checks = StreamingChecks(history, ["append", "own", "register"])
    try:
        wait_until(lambda: checks.has_found_violation() or checks.workloads_with_dead_checker())
        assert not checks.has_found_violation()
        with history.open("a") as file:
            file.write(format_wrong_read("register"))
        wait_until(checks.has_found_violation)
    finally:
        unchecked = checks.close()
    assert unchecked == ["own"]


def test_check_that_prints_and_hangs_does_not_hold_up_the_others(tmp_path, monkeypatch):
    declare_own_workload(monkeypatch, write_hanging_model(tmp_path))
    history = tmp_path / "history.jsonl"
    history.write_text(format_wrong_read("own"))
    checks = StreamingChecks(history, ["own", "register"])
    try:
        wait_until((tmp_path / "pid").exists)
        with history.open("a") as file:
            file.write(format_wrong_read("register"))
        wait_until(checks.has_found_violation)
    finally:
        unchecked = checks.close()
    assert unchecked == []


def test_model_may_import_a_thread_pool_during_the_check(tmp_path, monkeypatch):
    """Python refuses that import once the main thread has ended."""
    body = "import time; time.sleep(0.02); import concurrent.futures.thread; return super().effect(op)"
    declare_own_workload(monkeypatch, write_model(tmp_path, f"def effect(self, op): {body}"))
    history = tmp_path / "history.jsonl"
    history.write_text(format_wrong_read("own"))
    checks = StreamingChecks(history, ["own"])
    try:
        wait_until(checks.has_found_violation)
    finally:
        checks.close()


@pytest.mark.skipif(sys.platform != "linux", reason="needs a parent-death signal")
def test_hanging_checker_dies_with_the_harness(tmp_path):
    history, pid_file = tmp_path / "history.jsonl", tmp_path / "pid"
    history.write_text(format_wrong_read("register"))
    code = (
        "import msgspec, sys, time\n"
        "from splitbrain.harness.driver.streaming_check import WORKLOADS, StreamingChecks\n"
        "WORKLOADS['register'] = msgspec.structs.replace(WORKLOADS['register'], model=sys.argv[2])\n"
        "checks = StreamingChecks(sys.argv[1], ['register'])\n"
        "time.sleep(600)"
    )
    with subprocess.Popen([sys.executable, "-c", code, history, write_hanging_model(tmp_path)]) as harness:
        try:
            wait_until(lambda: pid_file.exists() and pid_file.read_text())
            checker = os.pidfd_open(int(pid_file.read_text()))
        finally:
            harness.kill()
    try:
        wait_until(lambda: select.select([checker], [], [], 0)[0])
    finally:
        os.close(checker)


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
