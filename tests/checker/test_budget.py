"""Tests that checks respect their limits on steps, seconds and bytes, and report how far they got."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from splitbrain.checker import History, Model, Op, algorithms, budget, check
from splitbrain.checker.budget import Budget, BudgetClock, BudgetMeter, KernelPacer, OutOfBudgetError
from splitbrain.checker.fast import append_only, counters, queues, stacks, unique_ids
from splitbrain.checker.models.base import State
from splitbrain.checker.models.catalog import make_model
from splitbrain.checker.scheduling import worker_pool
from splitbrain.checker.scheduling.key_check import describe_most_concurrent_window
from splitbrain.checker.search import compiled_depth_first, depth_first
from splitbrain.checker.search.breadth_first_search import Sweep
from splitbrain.checker.search.compiled_breadth_first import CompiledSweep
from splitbrain.checker.search.dispatch import ObjectSearch
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.problem_arrays import convert_search_input_lists_to_numpy

ROOT = Path(__file__).resolve().parents[2]
STEP_SECONDS = 0.01
"""The time that each step of `SlowModel` takes on the fake clock."""

MEMORY_HUNGRY_SCRIPT = """
import json, resource, sys
from splitbrain.checker import Budget, History, Model, Op, check
from splitbrain.checker.budget import read_resident_set_bytes
class Digest(Model):
    name, functions, init = "digest", frozenset({"mix", "read"}), 0
    def step(self, state, op):
        if op.f == "mix":
            return hash((state, op.value))
        return state if op.result == state else None
def hard_operations(key):
    mixes = [Op(process=n, key=key, f="mix", value=n, type="ok", invoked=n, returned=50 + n) for n in range(14)]
    return [*mixes, Op(process=20, key=key, f="read", type="ok", result=-1, invoked=90, returned=91)]
history = History(op for key in range(int(sys.argv[2])) for op in hard_operations(key))
before = read_resident_set_bytes()
data = next(int(line.split()[1]) * 1024 for line in open("/proc/self/status") if line.startswith("VmData"))
resource.setrlimit(resource.RLIMIT_DATA, (data + 3 * int(sys.argv[1]) // 2, resource.RLIM_INFINITY))
verdict = check(history, Digest(), Budget(seconds=None, bytes=int(sys.argv[1]), steps=4_000_000), workers=1)
# ru_maxrss would not do, because it starts at the value of the parent process.
peak = next(int(line.split()[1]) * 1024 for line in open("/proc/self/status") if line.startswith("VmHWM"))
print(json.dumps({"verdict": verdict.verdict, "reason": verdict.reason, "used_bytes": peak - before}))
"""
"""Checks 14 concurrent operations per key. Their 14! orders lead to different states, which would take gigabytes."""

TIME_HUNGRY_SCRIPT = """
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
start = time.process_time()
verdict = check(history, Mixed(), Budget(seconds=1.0), workers=1)
print(json.dumps({"verdict": verdict.verdict, "seconds": time.process_time() - start}))
"""
"""Checks blocks of 20 concurrent operations, in which every order leads to a different state."""


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="memory is measured in /proc")
@pytest.mark.parametrize("keys", [1, 2])
def test_memory_is_kept_under_a_hard_limit(keys: int) -> None:
    """The process runs under a resource limit of 1.5 times its budget."""
    budget_bytes = 80_000_000
    command = [sys.executable, "-c", MEMORY_HUNGRY_SCRIPT, str(budget_bytes), str(keys)]
    report = json.loads(subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout)
    assert report["verdict"] == "unknown"
    assert "more than the 80,000,000 bytes of its budget" in report["reason"]
    assert "the hardest part is the window of events 0 to 63: 14 operations, up to 14 at once" in report["reason"]
    assert budget_bytes / 4 < report["used_bytes"] <= 1.5 * budget_bytes


def test_measured_memory_may_exceed_the_budget_by_only_a_quarter(monkeypatch: pytest.MonkeyPatch) -> None:
    """The estimates of searches may be wrong, so the meter also measures the process."""
    resident = 1000
    monkeypatch.setattr(budget, "read_resident_set_bytes", lambda: resident)
    monkeypatch.setattr(budget, "_MEASURE_INTERVAL_SECONDS", 0.0)
    meter = BudgetMeter(Budget(seconds=None, bytes=400))
    resident = 1500
    meter.spend(2000)
    resident = 1501
    with pytest.raises(OutOfBudgetError, match="the check took 501 bytes, more than the 400 of its budget") as caught:
        meter.spend(2000)
    assert caught.value.out_of_memory


def test_share_never_exceeds_the_remaining_budget() -> None:
    parent = BudgetMeter(Budget(seconds=None, steps=100))
    share = parent.make_sub_meter(steps=60)
    share.spend(50)
    assert (parent.steps_left(), share.steps_left()) == (50, 10)
    assert parent.make_sub_meter(steps=60).budget.steps == 50
    parent.add_steps(80)
    assert parent.make_sub_meter(steps=60).budget.steps == 0
    with pytest.raises(OutOfBudgetError, match="its share of the budget of 60 steps was used up"):
        share.spend(11)


def make_write(invoked: int, returned: int | None) -> Op:
    op_type = "info" if returned is None else "ok"
    return Op(process=invoked, f="write", value=1, type=op_type, invoked=invoked, returned=returned)


def test_hardest_window_lies_between_two_moments_without_an_open_operation() -> None:
    spans = [(0, 3), (1, 2), (4, None), (5, 8), (6, 10), (7, 9), (11, 12), (13, 16), (14, 15)]
    ops = [make_write(invoked, returned) for invoked, returned in spans]
    first_window = "the hardest part is the window of events 0 to 3: 2 operations, up to 2 at once"
    second_window = (
        "the hardest part is the window of events 5 to 10: 3 operations, up to 3 at once, "
        "and 1 more with an unknown outcome"
    )
    assert describe_most_concurrent_window(ops, 7) == describe_most_concurrent_window(ops, 12) == second_window
    assert describe_most_concurrent_window(ops, 3) == first_window
    assert describe_most_concurrent_window([make_write(0, None)], 3) == ""


class FakeClock(BudgetClock):
    """A clock that advances only when a test changes `seconds`."""

    def __init__(self) -> None:
        super().__init__()
        self.seconds = 0.0

    def now(self) -> float:
        return self.seconds


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    fake_clock = FakeClock()
    monkeypatch.setattr(budget, "CLOCK", fake_clock)
    return fake_clock


class SlowModel(Model):
    """A model with slow steps, in which every order of mixes leads to a different state, so that searches explode."""

    name, functions, init = "slow", frozenset({"mix", "read"}), 0

    def __init__(self, clock: FakeClock) -> None:
        self._clock = clock
        self.calls = 0

    def step(self, state: State, op: Op) -> State | None:
        self.calls += 1
        self._clock.seconds += STEP_SECONDS
        if op.f == "mix":
            assert isinstance(state, int)
            return (31 * state + op.value) % 1_000_003
        if op.result != state:
            return None
        return state


def blocks_of_mixes(mix_count: int) -> History:
    """Returns blocks of ten concurrent mixes, followed by a read that no order explains."""
    ops = []
    for block in range(mix_count // 10):
        start = 20 * block
        ops += [
            Op(process=n, f="mix", value=n + 2, type="ok", invoked=start + n, returned=start + 19 - n)
            for n in range(10)
        ]
    end = 20 * (mix_count // 10)
    return History([*ops, Op(process=0, f="read", type="ok", result=-1, invoked=end, returned=end + 1)])


@pytest.mark.parametrize("mix_count, seconds", [(10, 1.0), (10, 5.0), (300, 1.0), (300, 5.0)])
def test_slow_model_overruns_the_time_budget_only_slightly(clock: FakeClock, mix_count: int, seconds: float) -> None:
    """The short history is searched in plain Python, and the long one by compiled code."""
    model = SlowModel(clock)
    verdict = check(blocks_of_mixes(mix_count), model, Budget(seconds=seconds), workers=1)
    assert verdict.verdict == "unknown"
    assert "seconds was used up" in verdict.reason
    assert seconds <= model.calls * STEP_SECONDS <= 1.2 * seconds + 0.3


def concurrent_mixes(mix_count: int, key: int = 0) -> list[Op]:
    """Returns mixes that are all concurrent, followed by a read that no order explains."""
    start = 1000 * key
    ops = [
        Op(process=n, f="mix", key=key, value=n + 2, type="ok", invoked=start + n, returned=start + 100 + n)
        for n in range(mix_count)
    ]
    read = Op(process=99, f="read", key=key, type="ok", result=-1, invoked=start + 300, returned=start + 301)
    return [*ops, read]


@pytest.mark.parametrize("mix_count, expected", [(3, "invalid"), (40, "unknown")])
def test_slow_model_stays_in_budget_with_many_open_operations_and_during_explanation(
    clock: FakeClock, mix_count: int, expected: str
) -> None:
    """A single search node calls `step` for every open operation, and an explanation checks many subhistories."""
    model = SlowModel(clock)
    assert check(History(concurrent_mixes(mix_count)), model, Budget(seconds=2.0), workers=1).verdict == expected
    assert 1.0 <= model.calls * STEP_SECONDS <= 2.2


def test_slow_model_stays_within_its_share_in_workers(clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each worker has its own copy of the fake clock, so each key gets two passes of at most two seconds."""
    monkeypatch.setattr(worker_pool, "IN_PROCESS_SECONDS", -1.0)
    history = History(op for key in range(4) for op in concurrent_mixes(40, key))
    verdict = check(history, SlowModel(clock), Budget(seconds=2.0), workers=2)
    assert verdict.verdict == "unknown"
    assert max(float(str(row["seconds"])) for row in verdict.per_key) <= 2 * 2.1


def test_remaining_keys_are_skipped_once_the_budget_is_exhausted(clock: FakeClock) -> None:
    model = SlowModel(clock)
    history = History(op for key in range(500) for op in concurrent_mixes(1, key))
    assert check(history, model, Budget(seconds=1.0), workers=1).verdict in {"unknown", "invalid"}
    assert model.calls * STEP_SECONDS <= 1.3


def hard_register_problem() -> Problem:
    """Returns almost three hundred heavily overlapping writes and reads of five values."""
    ops = []
    for number in range(300):
        if number % 10 == 3:
            continue
        invoked, returned = 8 * number, 8 * number + 200
        if number % 2:
            ops.append(Op(process=number, f="read", result=number % 5, type="ok", invoked=invoked, returned=returned))
        else:
            ops.append(Op(process=number, f="write", value=number % 5, type="ok", invoked=invoked, returned=returned))
    return algorithms.encode_operations_for_linearizability_check(make_model("register"), ops)


SEARCHES = {
    "depth": lambda problem, meter: depth_first.run_depth_first_search(problem, meter, 1 << 30),
    "exact": lambda problem, meter: Sweep(problem, meter, 1 << 30).decide(),
    "beam": lambda problem, meter: Sweep(problem, meter, 1 << 20, width=32).decide(),
    "relaxed": lambda problem, meter: Sweep(problem, meter, 1 << 30, relaxed=True).decide(),
    "compiled depth": lambda problem, meter: compiled_depth_first.run_compiled_depth_first_search(
        convert_search_input_lists_to_numpy(problem), None, meter, 1 << 30
    ),
    "compiled exact": lambda problem, meter: CompiledSweep(
        convert_search_input_lists_to_numpy(problem), None, meter, 1 << 30
    ).decide(),
    "compiled beam": lambda problem, meter: CompiledSweep(
        convert_search_input_lists_to_numpy(problem), None, meter, 1 << 20, width=32
    ).decide(),
    "compiled relaxed": lambda problem, meter: CompiledSweep(
        convert_search_input_lists_to_numpy(problem), None, meter, 1 << 30, relaxed=True
    ).decide(),
}


@pytest.mark.parametrize("name", SEARCHES)
def test_search_stops_after_few_steps_when_the_time_is_up(clock: FakeClock, name: str) -> None:
    meter = BudgetMeter(Budget(seconds=1.0))
    clock.seconds = 2.0
    with pytest.raises(OutOfBudgetError, match="the budget of 1 seconds was used up"):
        SEARCHES[name](hard_register_problem(), meter)
    assert meter.steps <= 1 << 13


def long_problem(model_name: str, make_op: Callable[[int], Op]) -> Problem:
    ops = [make_op(number) for number in range(5000)]
    return Problem(make_model(model_name), ops, BudgetMeter(Budget(seconds=1.0)))


def nth_op(number: int, f: str, value: object = None, result: object = None) -> Op:
    return Op(
        process=number % 3, f=f, value=value, result=result, type="ok", invoked=2 * number, returned=2 * number + 1
    )


NEAR_LINEAR = {
    "prefixes": ("append", append_only.check_append_only_history, lambda n: nth_op(n, "append", n)),
    "growing sets": ("grow-only-set", append_only.check_append_only_history, lambda n: nth_op(n, "add", n)),
    "counter": (
        "counter",
        lambda problem: counters.check_counter_history(problem, problem.meter),
        lambda n: nth_op(n, "add", 1),
    ),
    "queue": ("queue", queues.check_fifo_queue_history, lambda n: nth_op(n, "enqueue", n)),
    "stack": ("stack", stacks.check_stack_history, lambda n: nth_op(n, "push", n)),
    "identifiers": ("unique-ids", unique_ids.check_unique_id_history, lambda n: nth_op(n, "generate", None, n)),
    "settling": ("register", lambda problem: ObjectSearch(problem, problem.meter), lambda n: nth_op(n, "write", n)),
}


@pytest.mark.parametrize("name", NEAR_LINEAR)
def test_near_linear_algorithm_checks_the_deadline(clock: FakeClock, name: str) -> None:
    """With millions of operations, even a single pass takes seconds."""
    model_name, algorithm, make_op = NEAR_LINEAR[name]
    problem = long_problem(model_name, make_op)
    clock.seconds = 2.0
    with pytest.raises(OutOfBudgetError):
        algorithm(problem)


def test_time_does_not_count_while_the_clock_is_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock is paused while numba compiles, which happens once per machine and does not depend on the history."""
    now = 100.0
    monkeypatch.setattr(budget.time, "monotonic", lambda: now)
    monkeypatch.setattr(budget, "CLOCK", BudgetClock())
    meter = BudgetMeter(Budget(seconds=1.0))
    now += 0.5
    budget.CLOCK.pause()
    budget.CLOCK.pause()  # Compiling one kernel also compiles the kernels that it calls.
    now += 20
    budget.CLOCK.resume()
    assert meter.elapsed_seconds() == pytest.approx(0.5)
    budget.CLOCK.resume()
    now += 0.25
    assert meter.elapsed_seconds() == pytest.approx(0.75)


def test_kernel_pacer_adapts_to_fast_and_to_slow_steps(clock: FakeClock) -> None:
    pacer = KernelPacer(BudgetMeter(Budget(seconds=None)), 1 << 12, 1 << 17)
    for _ in range(10):
        clock.seconds += pacer.steps * 1e-9
        pacer.spend(pacer.steps, 0)
    assert pacer.steps == 1 << 17
    clock.seconds += pacer.steps * 1e-3
    pacer.spend(pacer.steps, 0)
    assert pacer.steps == 20


@pytest.mark.slow
@pytest.mark.thorough
def test_unknown_verdict_arrives_in_time_with_the_real_clock() -> None:
    """The test measures CPU time, because the machine may be busy, and allows three times the usual tolerance."""
    command = [sys.executable, "-c", TIME_HUNGRY_SCRIPT]
    subprocess.run(command, cwd=ROOT, capture_output=True, check=True)  # This run fills numba's cache if it is empty.
    report = json.loads(subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout)
    assert report["verdict"] == "unknown"
    assert report["seconds"] <= 3 * (1.2 + 0.3)
