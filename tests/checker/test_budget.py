"""Budgets: steps, seconds and bytes are kept, and the reason says how far it got and which window resisted."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.checker import History, Model, Op, algorithms, budget, check
from splitbrain.checker.budget import Budget, BudgetClock, BudgetMeter, KernelPacer, OutOfBudgetError
from splitbrain.checker.fast import append_only, counters, identifiers, queues, stacks
from splitbrain.checker.models.base import State
from splitbrain.checker.models.catalog import make_model
from splitbrain.checker.scheduling import pool
from splitbrain.checker.scheduling.key_check import describe_hardest_window
from splitbrain.checker.search import compiled_depth, depth
from splitbrain.checker.search.arrays import from_problem
from splitbrain.checker.search.compiled_sweep import CompiledSweep
from splitbrain.checker.search.dispatch import ObjectSearch
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.sweep import Sweep

ROOT = Path(__file__).resolve().parents[2]

GLUTTON = """
import json, resource, sys
from splitbrain.checker import Budget, History, Model, Op, check
from splitbrain.checker.budget import resident
class Digest(Model):
    name, functions, init = "digest", frozenset({"mix", "read"}), 0
    def step(self, state, op):
        if op.f == "mix":
            return hash((state, op.value))
        return state if op.result == state else None
def hard(key):
    mixes = [Op(process=n, key=key, f="mix", value=n, type="ok", invoked=n, returned=50 + n) for n in range(14)]
    return [*mixes, Op(process=20, key=key, f="read", type="ok", result=-1, invoked=90, returned=91)]
history = History(op for key in range(int(sys.argv[2])) for op in hard(key))
before = resident()
data = next(int(line.split()[1]) * 1024 for line in open("/proc/self/status") if line.startswith("VmData"))
resource.setrlimit(resource.RLIMIT_DATA, (data + 3 * int(sys.argv[1]) // 2, resource.RLIM_INFINITY))
verdict = check(history, Digest(), Budget(seconds=None, bytes=int(sys.argv[1]), steps=4_000_000), workers=1)
# Not ru_maxrss, which begins with what the process had that started this one.
peak = next(int(line.split()[1]) * 1024 for line in open("/proc/self/status") if line.startswith("VmHWM"))
print(json.dumps({"verdict": verdict.verdict, "reason": verdict.reason, "taken": peak - before}))
"""
"""Histories of fourteen concurrent operations whose 87,178,291,200 orders all lead to states of their own: they would take gigabytes."""


ENDLESS = """
import json, time
from splitbrain.checker import Budget, History, Model, Op, check
class Mixed(Model):
    name, functions, init = "mixed", frozenset({"mix", "read"}), 0
    def step(self, state, op):
        if op.f == "mix":
            return (31 * state + op.value) % 1000003
        return state if op.result == state else None
ops = [
    Op(process=n, f="mix", value=n + 2, type="ok", invoked=100 * block + n, returned=100 * block + 60 + n)
    for block in range(20) for n in range(20)
]
history = History([*ops, Op(process=1, f="read", type="ok", result=-1, invoked=5000, returned=5001)])
began = time.process_time()
verdict = check(history, Mixed(), Budget(seconds=1.0), workers=1)
print(json.dumps({"verdict": verdict.verdict, "seconds": time.process_time() - began}))
"""
"""Blocks of twenty concurrent operations, each order of which leads to a state of its own."""


@pytest.mark.thorough("checker")
@pytest.mark.skipif(sys.platform != "linux", reason="memory is measured in /proc")
@pytest.mark.parametrize("keys", [1, 2])
def test_memory_is_kept_under_a_hard_limit(keys: int) -> None:
    """A budget of 2 GiB never takes 3: the process runs under a hard limit."""
    allowed = 80_000_000
    done = subprocess.run(
        [sys.executable, "-c", GLUTTON, str(allowed), str(keys)], cwd=ROOT, capture_output=True, text=True, check=True
    )
    told = json.loads(done.stdout)
    assert told["verdict"] == "unknown"
    assert "more than the 80,000,000 bytes of its budget" in told["reason"]
    assert "the hardest part is the window of events 0 to 63: 14 operations, up to 14 at once" in told["reason"]
    assert allowed / 4 < told["taken"] <= 1.5 * allowed


def test_what_was_really_taken_counts_as_well(monkeypatch: pytest.MonkeyPatch) -> None:
    """An estimate may be wrong: the process itself is measured, with a quarter of slack."""
    held = [1000]
    monkeypatch.setattr(budget, "resident_bytes", lambda: held[0])
    monkeypatch.setattr(budget, "_MEASURE_INTERVAL_SECONDS", 0.0)
    meter = BudgetMeter(Budget(seconds=None, bytes=400))
    held[0] = 1500
    meter.spend(2000)
    held[0] = 1501
    with pytest.raises(OutOfBudgetError, match="the check took 501 bytes, more than the 400 of its budget") as caught:
        meter.spend(2000)
    assert caught.value.of_memory


def test_a_part_of_a_budget_is_never_more_than_what_is_left() -> None:
    whole = BudgetMeter(Budget(seconds=None, steps=100))
    part = whole.make_share(steps=60)
    part.spend(50)
    assert (whole.steps_left(), part.steps_left()) == (50, 10)
    assert whole.make_share(steps=60).budget.steps == 50
    whole.add_steps(80)
    assert whole.make_share(steps=60).budget.steps == 0
    with pytest.raises(OutOfBudgetError, match="its share of the budget of 60 steps was used up"):
        part.spend(11)


def op(invoked: int, returned: int | None) -> Op:
    return Op(
        process=invoked,
        f="write",
        value=1,
        type="info" if returned is None else "ok",
        invoked=invoked,
        returned=returned,
    )


def test_the_window_that_resisted_lasts_between_two_moments_without_an_open_operation() -> None:
    """An unknown verdict says how far the check got and which window resisted."""
    ops = [op(0, 3), op(1, 2), op(4, None), op(5, 8), op(6, 10), op(7, 9), op(11, 12), op(13, 16), op(14, 15)]
    told = "the hardest part is the window of events 5 to 10: 3 operations, up to 3 at once, and 1 more that were never answered"
    assert describe_hardest_window(ops, 7) == describe_hardest_window(ops, 12) == told
    assert (
        describe_hardest_window(ops, 3)
        == "the hardest part is the window of events 0 to 3: 2 operations, up to 2 at once"
    )
    assert describe_hardest_window([op(0, None)], 3) == ""


class _Counted(BudgetClock):
    """A clock that goes on only when it is told to."""

    def __init__(self) -> None:
        super().__init__()
        self.seconds = 0.0

    def now(self) -> float:
        return self.seconds


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> _Counted:
    counted = _Counted()
    monkeypatch.setattr(budget, "CLOCK", counted)
    return counted


class _Slow(Model):
    """Order matters in each step, so that a search explodes; and each step takes a hundredth of a second."""

    name, functions, init = "slow", frozenset({"mix", "read"}), 0

    def __init__(self, clock: _Counted) -> None:
        self._clock = clock
        self.calls = 0

    def step(self, state: State, op: Op) -> State | None:
        self.calls += 1
        self._clock.seconds += 0.01
        if op.f == "mix":
            assert isinstance(state, int)
            return (31 * state + op.value) % 1_000_003
        return state if op.result == state else None


def _mixed(count: int, answer: int) -> History:
    """So many concurrent operations again and again, and at last an answer that no order explains."""
    ops = []
    for block in range(count // 10):
        start = 20 * block
        ops += [
            Op(process=n, f="mix", value=n + 2, type="ok", invoked=start + n, returned=start + 19 - n)
            for n in range(10)
        ]
    last = 20 * (count // 10)
    return History([*ops, Op(process=0, f="read", type="ok", result=answer, invoked=last, returned=last + 1)])


@pytest.mark.parametrize("count, seconds", [(10, 1.0), (10, 5.0), (300, 1.0), (300, 5.0)])
def test_a_slow_model_is_not_asked_long_after_the_budget(clock: _Counted, count: int, seconds: float) -> None:
    """Row 16: "reason within 1.2x of the time budget", where each step of a model takes 10 ms; plain, and compiled."""
    model = _Slow(clock)
    verdict = check(_mixed(count, -1), model, Budget(seconds=seconds), workers=1)
    assert verdict.verdict == "unknown"
    assert "seconds was used up" in verdict.reason
    assert seconds <= model.calls * 0.01 <= 1.2 * seconds + 0.3


def _at_once(writes: int, answer: int, key: int = 0) -> list[Op]:
    """So many concurrent writes, and a read of an initial value that is gone by then."""
    start = 1000 * key
    ops = [
        Op(process=n, f="mix", key=key, value=n + 2, type="ok", invoked=start + n, returned=start + 100 + n)
        for n in range(writes)
    ]
    read = Op(process=99, f="read", key=key, type="ok", result=answer, invoked=start + 300, returned=start + 301)
    return [*ops, read]


@pytest.mark.parametrize("writes, word", [(3, "invalid"), (40, "unknown")])
def test_neither_many_open_operations_nor_reasons_take_a_slow_model_past_its_budget(
    clock: _Counted, writes: int, word: str
) -> None:
    """One node of a search asks about each open operation, and an explanation decides many parts of the history anew."""
    model = _Slow(clock)
    assert check(History(_at_once(writes, -1)), model, Budget(seconds=2.0), workers=1).verdict == word
    assert 1.0 <= model.calls * 0.01 <= 2.2


def test_a_slow_model_keeps_its_share_in_worker_processes(clock: _Counted, monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker has a clock of its own here, which only its model moves: each object has two turns of two seconds at most."""
    monkeypatch.setattr(pool, "IN_PROCESS_SECONDS", -1.0)
    history = History(op for key in range(4) for op in _at_once(40, -1, key))
    verdict = check(history, _Slow(clock), Budget(seconds=2.0), workers=2)
    assert verdict.verdict == "unknown"
    assert max(float(str(row["seconds"])) for row in verdict.per_key) <= 2 * 2.1


def test_of_many_keys_none_is_asked_about_when_the_budget_is_used_up(clock: _Counted) -> None:
    model = _Slow(clock)
    history = History(op for key in range(500) for op in _at_once(1, -1, key))
    assert check(history, model, Budget(seconds=1.0), workers=1).verdict in {"unknown", "invalid"}
    assert model.calls * 0.01 <= 1.3


def _hard_register() -> Problem:
    """Three hundred concurrent writes and reads of few values, some unanswered; and the meter of them is used up."""
    ops = []
    for number in range(300):
        ending = None if number % 10 == 3 else 8 * number + 200
        kind = "info" if ending is None else "ok"
        f = "read" if number % 2 else "write"
        if f == "read" and ending is None:
            continue
        value = number % 5
        ops.append(
            Op(
                process=number,
                f=f,
                value=value if f == "write" else None,
                result=value if f == "read" else None,
                type=kind,
                invoked=8 * number,
                returned=ending,
            )
        )
    return algorithms.build_problem(make_model("register"), ops)


SEARCHES = {
    "depth": lambda problem, meter: depth.search(problem, meter, 1 << 30),
    "exact": lambda problem, meter: Sweep(problem, meter, 1 << 30).decide(),
    "beam": lambda problem, meter: Sweep(problem, meter, 1 << 20, width=32).decide(),
    "relaxed": lambda problem, meter: Sweep(problem, meter, 1 << 30, relaxed=True).decide(),
    "compiled depth": lambda problem, meter: compiled_depth.search(from_problem(problem), None, meter, 1 << 30),
    "compiled exact": lambda problem, meter: CompiledSweep(from_problem(problem), None, meter, 1 << 30).decide(),
    "compiled beam": lambda problem, meter: CompiledSweep(
        from_problem(problem), None, meter, 1 << 20, width=32
    ).decide(),
    "compiled relaxed": lambda problem, meter: CompiledSweep(
        from_problem(problem), None, meter, 1 << 30, relaxed=True
    ).decide(),
}


@pytest.mark.parametrize("name", SEARCHES)
def test_a_search_whose_budget_is_used_up_ends_after_few_steps(clock: _Counted, name: str) -> None:
    """No search goes on without a look at the clock."""
    meter = BudgetMeter(Budget(seconds=1.0))
    clock.seconds = 2.0
    with pytest.raises(OutOfBudgetError, match="the budget of 1 seconds was used up"):
        SEARCHES[name](_hard_register(), meter)
    assert meter.steps <= 1 << 13


def _many(model: str, shape: object) -> Problem:
    assert callable(shape)
    ops = [shape(number) for number in range(5000)]
    return Problem(make_model(model), ops, BudgetMeter(Budget(seconds=1.0)))


def _ok(number: int, f: str, value: object = None, result: object = None) -> Op:
    return Op(
        process=number % 3, f=f, value=value, result=result, type="ok", invoked=2 * number, returned=2 * number + 1
    )


NEAR_LINEAR = {
    "prefixes": ("append", append_only.decide, lambda n: _ok(n, "append", n)),
    "growing sets": ("grow-only-set", append_only.decide, lambda n: _ok(n, "add", n)),
    "counter": ("counter", lambda problem: counters.decide(problem, problem.meter), lambda n: _ok(n, "add", 1)),
    "queue": ("queue", queues.decide, lambda n: _ok(n, "enqueue", n)),
    "stack": ("stack", stacks.decide, lambda n: _ok(n, "push", n)),
    "identifiers": ("unique-ids", identifiers.decide, lambda n: _ok(n, "generate", None, n)),
    "settling": ("register", lambda problem: ObjectSearch(problem, problem.meter), lambda n: _ok(n, "write", n)),
}


@pytest.mark.parametrize("name", NEAR_LINEAR)
def test_a_pass_over_all_operations_looks_at_the_clock(clock: _Counted, name: str) -> None:
    """Near linear is seconds, where operations are millions."""
    model, way, shape = NEAR_LINEAR[name]
    problem = _many(model, shape)
    clock.seconds = 2.0
    with pytest.raises(OutOfBudgetError):
        way(problem)


def test_what_is_compiled_meanwhile_is_not_paid_for_by_the_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """Code is compiled once on a machine; that says nothing about the history, and the command says that it does so."""
    now = [100.0]
    monkeypatch.setattr(budget.time, "monotonic", lambda: now[0])
    monkeypatch.setattr(budget, "CLOCK", BudgetClock())
    meter = BudgetMeter(Budget(seconds=1.0))
    now[0] += 0.5
    budget.CLOCK.pause()
    budget.CLOCK.pause()  # a kernel that another one calls
    now[0] += 20
    budget.CLOCK.resume()
    assert meter.elapsed_seconds() == pytest.approx(0.5)
    budget.CLOCK.resume()
    now[0] += 0.25
    assert meter.elapsed_seconds() == pytest.approx(0.75)


def test_a_kernel_comes_back_after_some_hundredths_of_a_second(clock: _Counted) -> None:
    """Steps of a nanosecond and of a millisecond are both followed."""
    pace = KernelPacer(BudgetMeter(Budget(seconds=None)), 1 << 12, 1 << 17)
    for _ in range(10):
        clock.seconds += pace.steps * 1e-9
        pace.spend(pace.steps, 0)
    assert pace.steps == 1 << 17
    clock.seconds += pace.steps * 1e-3
    pace.spend(pace.steps, 0)
    assert pace.steps == 20


@pytest.mark.slow
def test_the_reason_comes_in_time_by_the_clock_on_the_wall() -> None:
    """Row 16, measured in the seconds of this process, since others may use the machine; three times as much is allowed."""
    done = subprocess.run([sys.executable, "-c", ENDLESS], cwd=ROOT, capture_output=True, text=True, check=True)
    told = json.loads(done.stdout)
    assert told["verdict"] == "unknown"
    assert told["seconds"] <= 3 * (1.2 + 0.3)
