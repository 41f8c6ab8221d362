"""Implements the measurements of `benchmarks.checker`. Each runs in its own process and prints one JSON object."""

from __future__ import annotations

import gc
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from benchmarks import synthetic_histories as histories
from benchmarks.checker import Measurement, Workload
from benchmarks.figures import ROOT
from splitbrain.checker import Budget, History, Model, Op, algorithms, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.formats import history_loader
from splitbrain.checker.scheduling import key_check
from splitbrain.checker.subhistories import split_into_independent_objects
from splitbrain.checker.verdict import GaveUp, Invalid, Outcome
from tests.support.checker import published_histories as published

BUDGET = Budget(seconds=120, bytes=4 << 30)
WARM_UP_OPERATIONS = 600
"""A history of this many operations is checked before each measurement, to load the compiled code."""


def measure_register(path: Path, workload: Workload) -> Measurement:
    model = make_model("cas-register", histories.INITIAL)
    for values in (0, 3):
        for info_share in (0.0, 0.1):
            small = histories.generate_registers(WARM_UP_OPERATIONS, 5, cas=True, values=values, info_share=info_share)
            check(histories.to_history(small), model, workers=1)
    history = histories.to_history(histories.load_arrays(path))
    if workload.algorithms:
        return measure_check(lambda: check_with_algorithms(history, model, workload.algorithms))
    if not workload.stale:
        return measure_check(lambda: check_with_explanation(history, model))
    result = measure_check(lambda: check_without_explanation(history, model))
    result.cpu_with_explanation = measure_check(lambda: check_with_explanation(history, model)).cpu
    return result


def check_with_explanation(history: History, model: Model) -> tuple[str, str]:
    """Returns the verdict and the algorithm that found it. The budget is far above what the check needs."""
    verdict = check(history, model, BUDGET, workers=1)
    return verdict.verdict, verdict.way


def check_with_algorithms(history: History, model: Model, names: str) -> tuple[str, str]:
    """Checks with only the algorithms whose names start with one of the comma-separated `names`."""
    meter = BudgetMeter(BUDGET)
    problem = algorithms.encode_operations_for_linearizability_check(model, operations_of_single_key(history, model))
    selected = (
        algorithm
        for list_algorithms in (
            algorithms.iter_fast_linearizability_checks,
            algorithms.iter_exhaustive_linearizability_searches,
        )
        for algorithm in list_algorithms(problem, meter, witness=False)
        if any(algorithm[0].startswith(name.strip()) for name in names.split(","))
    )
    result = algorithms.try_algorithms_until_verdict(selected, meter)
    return verdict_name(result.outcome), result.algorithm


def check_without_explanation(history: History, model: Model) -> tuple[str, str]:
    meter = BudgetMeter(BUDGET)
    operations = operations_of_single_key(history, model)
    result = key_check.check_key(model, operations, meter, hard=False)
    if isinstance(result.outcome, GaveUp):
        result = key_check.check_key(model, operations, meter, hard=True)
    return verdict_name(result.outcome), result.algorithm


def operations_of_single_key(history: History, model: Model) -> Sequence[Op]:
    (operations,) = split_into_independent_objects(history, model).values()
    return operations


def verdict_name(outcome: Outcome) -> str:
    if isinstance(outcome, GaveUp):
        return "unknown"
    return "invalid" if isinstance(outcome, Invalid) else "valid"


def measure_kv_history(path: Path) -> Measurement:
    """Measures a published key-value history. The first check only loads the compiled code."""
    history = history_loader.load(path)
    model = make_model("kv")
    check(history, model, workers=1)
    return measure_check(lambda: check_with_explanation(history, model))


def measure_published_folder(path: Path) -> Measurement:
    """Checks a folder's register and key-value histories, and returns two table rows as the note."""
    budget = Budget(seconds=60)
    list(published.check_folder(path, budget))  # This first pass loads the compiled code.
    results = [
        result for result in published.check_folder(path, budget) if result.model in {"register", "cas-register", "kv"}
    ]
    times = sorted(result.check_seconds for result in results)
    wrong = sum(not result.agrees for result in results)
    undecided = sum(result.verdict not in {"valid", "invalid"} for result in results)
    median, slowest = statistics.median(times), times[-1]
    note = (
        f"| 13 | {len(results)} histories of {path.name}: median | {wrong} wrong, {undecided} undecided |"
        f" | {median:.3g} s | | | | |\n"
        f"| 13 | the slowest of them | | | {slowest:.3g} s | | | | |"
    )
    return Measurement(note=note)


def measure_transactions(path: Path) -> Measurement:
    model = _warm_up_list_append()
    history = history_loader.load(path)
    return measure_check(lambda: check_with_explanation(history, model))


def measure_transaction_explanations() -> Measurement:
    """Measures how much longer a history with stale reads takes, including its explanation, than the valid one."""
    model, count = _warm_up_list_append(), 50_000
    valid = several = histories.generate_list_append(count, 20, info_share=0.01, seed=1)
    for tenth in range(1, 10):
        several = histories.with_old_read(several, tenth / 10, count // 30)
    invalid = {
        "a late read": histories.with_late_read(valid, 0.98),
        "a read that is 45,000 transactions old": histories.with_old_read(valid, 0.95, 45_000),
        "nine old reads": several,
    }

    def measure_history(transactions: list[histories.GeneratedTransaction]) -> Measurement:
        history = _load_via_file(transactions)
        return measure_check(lambda: check_with_explanation(history, model))

    base = measure_history(valid)
    notes = []
    for name, transactions in invalid.items():
        result = measure_history(transactions)
        notes.append(f"{name}: {result.verdict}, {(result.cpu or 0) / (base.cpu or 1):.1f} times")
    return Measurement(verdict="; ".join([base.verdict, *notes]), algorithm=base.algorithm, cpu=base.cpu)


def _warm_up_list_append() -> Model:
    """Returns the list-append model after loading the compiled code for verdicts and explanations."""
    model = make_model("list-append")
    small = histories.generate_list_append(10 * WARM_UP_OPERATIONS, 5)
    check(_load_via_file(histories.with_old_read(small, 0.9, len(small))), model, workers=1)
    return model


def _load_via_file(transactions: list[histories.GeneratedTransaction]) -> History:
    with tempfile.TemporaryDirectory(prefix="benchmark-checker-") as folder:
        path = Path(folder, "history.jsonl")
        histories.write_lines(path, histories.transaction_lines(transactions))
        return history_loader.load(path)


def measure_loading(path: Path) -> Measurement:
    return measure_check(lambda: (f"{len(history_loader.load(path)):,} operations", ""))


def measure_import_time() -> Measurement:
    """Measures `from splitbrain.checker import check` in a new interpreter, without the interpreter's start-up."""

    def fastest_of_five_runs(statement: str) -> float:
        times = []
        for _ in range(5):
            started = time.perf_counter()
            subprocess.run([sys.executable, "-c", statement], cwd=ROOT, check=True)
            times.append(time.perf_counter() - started)
        return min(times)

    return Measurement(
        verdict="done", wall=fastest_of_five_runs("from splitbrain.checker import check") - fastest_of_five_runs("pass")
    )


class Digest(Model):
    """A hash of all earlier operations, so k concurrent operations can leave k! different states."""

    name, functions, init = "digest", frozenset({"mix", "read"}), 1

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "mix":
            return (state * 31 + int(op.value)) % ((1 << 61) - 1)
        return state if op.result == state else None


def make_hard_history(count: int) -> History:
    """Returns `count` concurrent operations on a `Digest`, and a read that fits none of their orders."""
    mixes = [Op(process=n, f="mix", value=n, type="ok", invoked=n, returned=500 + n) for n in range(count)]
    return History([*mixes, Op(process=999, f="read", type="ok", result=-1, invoked=900, returned=901)])


def measure_time_limit() -> Measurement:
    """Measures how soon a check that would take years gives up, with a budget of one second."""
    return measure_check(lambda: _check_hard_history(Budget(seconds=1.0, bytes=8 << 30)))


def measure_memory_limit() -> Measurement:
    """Measures how much memory a check that would take years adds, with a budget of 256 MiB."""
    check(make_hard_history(5), Digest(), workers=1)
    base = read_peak_megabytes()
    result = measure_check(lambda: _check_hard_history(Budget(seconds=60, bytes=256 << 20)))
    result.peak_megabytes = max(0, (result.peak_megabytes or 0) - base)
    return result


def _check_hard_history(budget: Budget) -> tuple[str, str]:
    verdict = check(make_hard_history(40), Digest(), budget, workers=1)
    return f"{verdict.verdict}: {verdict.reason[:90]}".replace("|", "/"), verdict.way


class UserRegister(Model):
    """A register model as a user would write it, without any hints for the search."""

    name, functions, init = "own-register", frozenset({"read", "write", "cas"}), 0

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "write":
            return op.value
        if op.f == "cas":
            expected, new = op.value
            return new if state == expected else None
        return state if op.type != "ok" or op.result == state else None


def measure_user_model() -> Measurement:
    """Compares the time for a user-defined register model with that for the built-in one, on the same histories."""
    user_model, built_in = UserRegister(), make_model("cas-register", 0)
    cases = [(100_000, 5, 0.0), (100_000, 20, 0.0), (10_000, 10, 0.01)]
    notes = []
    for count, clients, info_share in cases:
        operations = histories.generate_registers(count, clients, cas=True, values=5, info_share=info_share, seed=1)
        history = histories.to_history(operations)
        user_seconds, built_in_seconds = (_check_cpu_seconds(history, model) for model in (user_model, built_in))
        ratio = user_seconds / built_in_seconds
        notes.append(f"{count:,}, {clients} clients, {info_share:.0%}: {user_seconds:.3g} s, {ratio:.2g} times")
    return Measurement(verdict="5v cas " + "; ".join(notes))


def _check_cpu_seconds(history: History, model: Model) -> float:
    """Returns the CPU time of a check after a warm-up, or NaN if the verdict is not valid."""
    check(
        histories.to_history(histories.generate_registers(WARM_UP_OPERATIONS, 5, cas=True, values=3)), model, workers=1
    )
    result = measure_check(lambda: check_with_explanation(history, model))
    return (result.cpu or 0.0) if result.verdict == "valid" else float("nan")


def measure_check(check_history: Callable[[], tuple[str, str]]) -> Measurement:
    """Calls `check_history`, which returns a verdict and an algorithm, and measures its time and memory."""
    gc.collect()
    gc.freeze()
    wall, cpu = time.perf_counter(), time.process_time()
    verdict, algorithm = check_history()
    cpu_seconds, wall_seconds = time.process_time() - cpu, time.perf_counter() - wall
    return Measurement(
        verdict=verdict, algorithm=algorithm, cpu=cpu_seconds, wall=wall_seconds, peak_megabytes=read_peak_megabytes()
    )


def read_peak_megabytes() -> int:
    """Returns this process's peak resident memory. `ru_maxrss` would include the parent's memory at the fork."""
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) // 1024


JOBS: dict[str, Callable[[Path, Workload], Measurement]] = {
    "check": measure_register,
    "published": lambda path, _: measure_kv_history(path),
    "folder": lambda path, _: measure_published_folder(path),
    "transactions": lambda path, _: measure_transactions(path),
    "explain_transactions": lambda _path, _workload: measure_transaction_explanations(),
    "load_json": lambda path, _: measure_loading(path),
    "load_edn": lambda path, _: measure_loading(path),
    "imports": lambda _path, _workload: measure_import_time(),
    "unknown_in_time": lambda _path, _workload: measure_time_limit(),
    "unknown_in_memory": lambda _path, _workload: measure_memory_limit(),
    "user_model": lambda _path, _workload: measure_user_model(),
}


def main() -> None:
    """Runs one job. The arguments are the job's name, the history's path, and the workload as JSON."""
    job, path, workload = sys.argv[1:]
    print(msgspec.json.encode(JOBS[job](Path(path), msgspec.json.decode(workload, type=Workload))).decode())


if __name__ == "__main__":
    main()
