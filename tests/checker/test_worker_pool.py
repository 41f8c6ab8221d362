"""Tests that the verdict does not depend on the number of workers, and that a failing worker hides no violation."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Hashable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.checker import (
    Budget,
    History,
    HistoryError,
    Interrupted,
    Model,
    Op,
    Progress,
    Verdict,
    budget,
    check,
    make_model,
)
from splitbrain.checker.models.registers import Register
from splitbrain.checker.scheduling import worker_pool
from tests.support.checker import random_histories as simulate

ROOT = Path(__file__).resolve().parents[2]
PARENT_PID = os.getpid()
SLEEP_SECONDS = 600
"""Much longer than any test should wait."""


class MisbehavingRegister(Model):
    """A register that, depending on the key, kills its worker, blocks its worker, or raises an exception."""

    name, functions, init = "fatal", frozenset({"read", "write"}), 0

    def step(self, state: Hashable, op: Op) -> Any:
        if op.key == "killed" and os.getpid() != PARENT_PID:
            os.kill(os.getpid(), signal.SIGKILL)
        if op.key == "slow" and os.getpid() != PARENT_PID:
            time.sleep(SLEEP_SECONDS)
        if op.key == "wrong":
            raise ZeroDivisionError("a model with a mistake")
        if op.f == "write":
            return op.value
        if op.result != state:
            return None
        return state


@pytest.fixture(autouse=True)
def _always_use_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses workers even for tiny histories, and forks them even if earlier tests left threads behind."""
    monkeypatch.setattr(worker_pool, "IN_PROCESS_SECONDS", -1.0)
    monkeypatch.setattr(worker_pool.threading, "active_count", lambda: 1)


def without_timings(verdict: Verdict) -> dict[str, Any]:
    fields = verdict.as_dict()
    del fields["seconds"], fields["explanation_seconds"]
    for row in fields["per_key"]:
        del row["seconds"]
    return fields


def write_and_read(key: str, position: int, read_result: int = 1) -> list[Op]:
    return [
        Op(process=position, f="write", key=key, value=1, type="ok", invoked=position, returned=position + 1),
        Op(
            process=position,
            f="read",
            key=key,
            type="ok",
            result=read_result,
            invoked=position + 2,
            returned=position + 3,
        ),
    ]


@pytest.mark.parametrize(
    "seed, values, steps, expected",
    [
        pytest.param(0, 4, 100_000, "valid", marks=pytest.mark.thorough),
        (1, 0, 100_000, "invalid"),
        pytest.param(2, 4, 100_000, "valid", marks=pytest.mark.thorough),
        pytest.param(3, 0, 100_000, "invalid", marks=pytest.mark.thorough),
        pytest.param(4, 4, 100_000, "valid", marks=pytest.mark.thorough),
        pytest.param(5, 4, 60, "unknown", marks=pytest.mark.thorough),
    ],
)
def test_verdict_does_not_depend_on_the_number_of_workers(seed: int, values: int, steps: int, expected: str) -> None:
    history = simulate.register_history(Random(seed), operations=300, clients=6, unanswered=0.05, values=values, keys=5)
    if expected == "invalid":
        history = simulate.plant_stale_read(Random(seed), history) or history
    budget = Budget(steps=steps, seconds=None)
    verdicts = [
        without_timings(check(history, make_model("cas-register"), budget, workers=workers)) for workers in (1, 2, 4)
    ]
    assert verdicts[0] == verdicts[1] == verdicts[2]
    assert verdicts[0]["verdict"] == expected


@pytest.mark.parametrize("workers", [1, 2])
def test_exception_in_the_model_leaves_only_its_key_unknown(workers: int) -> None:
    history = [*write_and_read("wrong", 0), *write_and_read("fine", 10)]
    unknown = check(History(history), MisbehavingRegister(), workers=workers)
    assert (unknown.verdict, [row["verdict"] for row in unknown.per_key]) == ("unknown", ["unknown", "valid"])
    assert re.search(
        r"the model failed with ZeroDivisionError: a model with a mistake "
        r"\(test_worker_pool.py, line \d+, in step\), "
        r"at write 1 of process 0 in the state 0$",
        unknown.reason,
    )
    invalid = check(
        History([*history, *write_and_read("stale", 20, read_result=2)]), MisbehavingRegister(), workers=workers
    )
    assert (invalid.verdict, invalid.key) == ("invalid", "stale")


def test_killed_worker_loses_no_verdict() -> None:
    history = [*write_and_read("killed", 0), *write_and_read("fine", 10), *write_and_read("also fine", 20)]
    verdict = check(History(history), MisbehavingRegister(), workers=2)
    assert {row["key"]: row["verdict"] for row in verdict.per_key} == {
        "killed": "valid",  # It is retried in the parent, because SIGKILL suggests that memory ran out.
        "fine": "valid",
        "also fine": "valid",
    }


def test_worker_that_misses_its_deadline_is_killed() -> None:
    others = [*write_and_read("stale", 10, read_result=2), *write_and_read("fine", 20)]
    start = time.monotonic()
    assert check(History(others), MisbehavingRegister(), workers=2).key == "stale"
    baseline_seconds = time.monotonic() - start  # This can be long on a busy machine.
    slow = write_and_read("slow", 0)
    verdict = check(
        History([*slow, *others]), MisbehavingRegister(), Budget(seconds=max(0.4, 5 * baseline_seconds)), workers=2
    )
    assert time.monotonic() - start < SLEEP_SECONDS  # The check did not wait for the worker.
    assert (verdict.verdict, verdict.key) == ("invalid", "stale")
    assert "in a single long step" in next(row["reason"] for row in verdict.per_key if row["key"] == "slow")


def test_key_that_runs_out_of_memory_in_a_worker_is_retried_with_all_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(budget, "read_resident_set_bytes", lambda: 0)  # Lazily imported code must not count.
    history = simulate.register_history(Random(3), operations=600, clients=9, unanswered=0.1, values=5, keys=2)
    needed_bytes = next(
        size
        for size in (1 << power for power in range(12, 30))
        if check(history, make_model("cas-register"), Budget(seconds=None, bytes=size), workers=1).verdict == "valid"
    )
    assert (
        check(history, make_model("cas-register"), Budget(seconds=None, bytes=needed_bytes), workers=2).verdict
        == "valid"
    )


@pytest.mark.thorough
def test_spawned_workers_have_memory_for_their_libraries(monkeypatch: pytest.MonkeyPatch) -> None:
    """One of the libraries that numba loads hangs forever if an allocation fails."""
    monkeypatch.setattr(worker_pool.threading, "active_count", lambda: 2)
    history = simulate.register_history(Random(3), operations=600, clients=9, unanswered=0.1, values=5, keys=2)
    budget = Budget(seconds=100, bytes=1 << 21)
    assert check(history, make_model("cas-register"), budget, workers=2).verdict == "valid"


def test_progress_ends_with_all_keys_and_operations() -> None:
    history = simulate.register_history(Random(1), operations=200, clients=4, keys=5)
    for workers in (1, 2):
        reports: list[Progress] = []
        check(history, make_model("cas-register"), workers=workers, progress=reports.append)
        assert reports[-1] == Progress(5, 5, len(history), len(history))
        assert reports == sorted(reports)


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("read_result, expected", [(1, "unknown"), (2, "invalid")])
def test_interrupted_check_reports_its_partial_verdict(workers: int, read_result: int, expected: str) -> None:
    """The verdict is invalid if a violation was already proved, and otherwise unknown."""

    def interrupt(progress: Progress) -> None:
        if progress.keys_done == 2:
            raise KeyboardInterrupt

    ops = [
        *write_and_read("first", 0, read_result),
        *write_and_read("second", 10, read_result),
        *write_and_read("third", 20, read_result),
    ]
    with pytest.raises(Interrupted) as caught:
        check(History(ops), Register(), workers=workers, progress=interrupt)
    verdict = caught.value.verdict
    assert verdict.verdict == expected
    assert bool(verdict.core) == (expected == "invalid")
    rows = {row["key"]: (row["verdict"], row["reason"]) for row in verdict.per_key}
    assert list(rows.values()).count(("unknown", "interrupted (not tried)")) == 1
    assert "a larger budget" not in verdict.reason


def test_unknown_function_is_rejected_before_workers_start() -> None:
    with pytest.raises(HistoryError):
        check(History([Op(process=0, f="fly", invoked=0)]), make_model("register"), workers=2)


SLEEPING_WORKERS_SCRIPT = """
import os, sys, time
from splitbrain.checker import Budget, History, Interrupted, Model, Op, check
from splitbrain.checker.scheduling import worker_pool
worker_pool.IN_PROCESS_SECONDS = -1
class Sleeper(Model):
    name, functions, init = "sleeper", frozenset({"nap"}), 0
    def step(self, state, op):
        os.write(1, b"%d\\n" % os.getpid())  # a single write, because two workers share the pipe
        time.sleep(600)
ops = [Op(process=n, f="nap", key=n, type="ok", invoked=2 * n, returned=2 * n + 1) for n in range(4)]
try:
    check(History(ops), Sleeper(), Budget(seconds=500), workers=2)
except Interrupted as interrupted:
    print(interrupted.verdict.verdict, interrupted.verdict.reason)
"""


def is_alive(pid: str) -> bool:
    try:
        return Path("/proc", pid, "stat").read_text(encoding="ascii").rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="processes are looked up in /proc")
@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL])
def test_no_worker_outlives_its_parent(signal_number: signal.Signals) -> None:
    """Neither Ctrl-C nor kill -9 leaves a process behind."""
    code = f"import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n{SLEEPING_WORKERS_SCRIPT}"
    with subprocess.Popen(
        [sys.executable, "-c", code],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as parent:
        assert parent.stdout is not None
        assert parent.stderr is not None
        try:
            worker_pids = [parent.stdout.readline().strip() for _ in range(2)]
            assert all(is_alive(pid) for pid in worker_pids)
            parent.send_signal(signal_number)
            output = parent.stdout.read()
            assert parent.stderr.read() == ""
        finally:
            parent.kill()
    if signal_number == signal.SIGINT:
        assert output.startswith("unknown key 0, 1 operations: interrupted")
    deadline = time.monotonic() + 20
    while any(is_alive(pid) for pid in worker_pids) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert [pid for pid in worker_pids if is_alive(pid)] == []


def test_workers_are_not_forked_while_other_threads_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lock that another thread holds would stay locked in the child forever."""
    assert worker_pool.can_fork() == (sys.platform == "linux")
    monkeypatch.setattr(worker_pool.threading, "active_count", lambda: 2)
    assert not worker_pool.can_fork()
    assert not worker_pool.can_use_workers(Register(), requested=False)
    history = simulate.register_history(Random(1), operations=100, clients=4, keys=3)
    assert check(history, make_model("cas-register"), workers=2).verdict == "valid"


class UnpicklableModel(Model):
    def __reduce__(self) -> Any:
        raise TypeError("not to be sent")


def test_workers_are_not_spawned_for_an_unpicklable_model(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_pool.threading, "active_count", lambda: 2)
    assert not worker_pool.can_use_workers(UnpicklableModel(), requested=True)
