"""The rows of `benchmarks.checker`: each runs in a process of its own and prints one JSON object."""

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

from benchmarks import histories
from benchmarks.checker import Result, Work
from benchmarks.figures import ROOT
from splitbrain.checker import Budget, History, Model, Op, algorithms, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.by_key import split_by_object
from splitbrain.checker.formats import files
from splitbrain.checker.scheduling import key_check
from splitbrain.checker.verdict import GaveUp, Invalid, Outcome
from tests.support.checker import published_histories as published

BUDGET = Budget(seconds=120, bytes=4 << 30)
WARM_UP = 600
"""Operations of the history that loads the compiled code before anything is measured."""


def register(path: Path, work: Work) -> Result:
    """A large history of one register."""
    model = make_model("cas-register", histories.INITIAL)
    for values in (0, 3):
        for unanswered in (0.0, 0.1):
            small = histories.registers(WARM_UP, 5, cas=True, values=values, unanswered=unanswered)
            check(histories.history_of(small), model, workers=1)
    history = histories.history_of(histories.saved(path))
    if work.ways:
        return measured(lambda: by_way(history, model, work.ways))
    if not work.stale:
        return measured(lambda: verdict_of(history, model))
    result = measured(lambda: unexplained(history, model))
    result.explained = measured(lambda: verdict_of(history, model)).cpu
    return result


def verdict_of(history: History, model: Model) -> tuple[str, str]:
    """The verdict and the algorithm that found it, with a budget far beyond what the check needs."""
    found = check(history, model, BUDGET, workers=1)
    return found.verdict, found.way


def by_way(history: History, model: Model, names: str) -> tuple[str, str]:
    """The verdict of the ways whose names begin so, as the checker orders them."""
    meter = BudgetMeter(BUDGET)
    problem = algorithms.build_problem(model, only_object(history, model))
    tried = (
        way
        for some in (algorithms.quick_algorithms, algorithms.thorough_algorithms)
        for way in some(problem, meter, witness=False)
        if any(way[0].startswith(name.strip()) for name in names.split(","))
    )
    answer = algorithms.run_algorithms(tried, meter)
    return word(answer.outcome), answer.algorithm


def unexplained(history: History, model: Model) -> tuple[str, str]:
    """The verdict as `check` comes to it, without its reasons."""
    meter = BudgetMeter(BUDGET)
    operations = only_object(history, model)
    found = key_check.check_key(model, operations, meter, hard=False)
    if isinstance(found.outcome, GaveUp):
        found = key_check.check_key(model, operations, meter, hard=True)
    return word(found.outcome), found.algorithm


def only_object(history: History, model: Model) -> Sequence[Op]:
    """The operations of a history of one register."""
    (operations,) = split_by_object(history, model).values()
    return operations


def word(outcome: Outcome) -> str:
    """The outcome as a word."""
    if isinstance(outcome, GaveUp):
        return "unknown"
    return "invalid" if isinstance(outcome, Invalid) else "valid"


def strings(path: Path) -> Result:
    """A published history of strings; the first check loads what has to be loaded."""
    history = files.load(path)
    model = make_model("kv")
    check(history, model, workers=1)
    return measured(lambda: verdict_of(history, model))


def folder(path: Path) -> Result:
    """All registers, cas registers and key-value histories of a folder: as a row of the table."""
    budget = Budget(seconds=60)
    list(published.check_folder(path, budget))  # loads what has to be loaded
    found = [each for each in published.check_folder(path, budget) if each.model in {"register", "cas-register", "kv"}]
    took = sorted(each.check_seconds for each in found)
    wrong = sum(not each.agrees for each in found)
    undecided = sum(each.verdict not in {"valid", "invalid"} for each in found)
    half, most = statistics.median(took), took[-1]
    note = (
        f"| 13 | {len(found)} histories of {path.name}: median | {wrong} wrong, {undecided} undecided | | {half:.3g} s | | | | |\n"
        f"| 13 | the slowest of them | | | {most:.3g} s | | | | |"
    )
    return Result(note=note)


def transactions(path: Path) -> Result:
    """Transactions of appends and reads of lists."""
    model = _warm_list_append()
    history = files.load(path)
    return measured(lambda: verdict_of(history, model))


def explained() -> Result:
    """Verdict and explanation of histories with stale reads, each as a ratio to the verdict on the same history without them."""
    model, count = _warm_list_append(), 50_000
    valid = several = histories.list_append(count, 20, unanswered=0.01, seed=1)
    for tenth in range(1, 10):
        several = histories.with_old_read(several, tenth / 10, count // 30)
    invalid = {
        "a late read": histories.with_late_read(valid, 0.98),
        "a read that is 45,000 transactions old": histories.with_old_read(valid, 0.95, 45_000),
        "nine old reads": several,
    }

    def judged(given: list[histories.Transaction]) -> Result:
        history = _through_file(given)
        return measured(lambda: verdict_of(history, model))

    base = judged(valid)
    notes = []
    for name, given in invalid.items():
        result = judged(given)
        notes.append(f"{name}: {result.verdict}, {(result.cpu or 0) / (base.cpu or 1):.1f} times")
    return Result(verdict="; ".join([base.verdict, *notes]), way=base.way, cpu=base.cpu)


def _warm_list_append() -> Model:
    """The model, after it has loaded the compiled code for verdicts and for explanations."""
    model = make_model("list-append")
    small = histories.list_append(10 * WARM_UP, 5)
    check(_through_file(histories.with_old_read(small, 0.9, len(small))), model, workers=1)
    return model


def _through_file(given: list[histories.Transaction]) -> History:
    with tempfile.TemporaryDirectory(prefix="benchmark-checker-") as folder:
        path = Path(folder, "history.jsonl")
        histories.write_lines(path, histories.transaction_lines(given))
        return files.load(path)


def loading(path: Path) -> Result:
    """A file of JSON lines."""
    return measured(lambda: (f"{len(files.load(path)):,} operations", ""))


def imports() -> Result:
    """`from checker import check` in an interpreter of its own, less the interpreter: the best of five."""

    def best(statement: str) -> float:
        took = []
        for _ in range(5):
            began = time.perf_counter()
            subprocess.run([sys.executable, "-c", statement], cwd=ROOT, check=True)
            took.append(time.perf_counter() - began)
        return min(took)

    return Result(verdict="done", wall=best("from splitbrain.checker import check") - best("pass"))


def compiled() -> Result:
    """What the first check with compiled code costs beyond a second one, in an interpreter that has numba."""
    import_numba = "import time, numba, checker; from benchmarks import histories; from splitbrain.checker import *"
    script = f"""{import_numba}
model = make_model("cas-register", 0)
history = histories.history_of(histories.registers({WARM_UP}, 5, cas=True, values=3))
took = []
for _ in range(2):
    began = time.process_time()
    check(history, model, workers=1)
    took.append(time.process_time() - began)
print(took[0] - took[1])"""
    took = [
        subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True).stdout
        for _ in range(2)
    ]
    return Result(verdict="done", cpu=float(took[-1]))  # the first fills the cache where it is empty


def plain() -> Result:
    """Whether numba is imported for a small history: 0 is no."""
    small = histories.registers(199, 5, cas=True, values=3, unanswered=0.05)
    check(histories.history_of(small), make_model("cas-register", 0))
    return Result(verdict="numba was imported" if "numba" in sys.modules else "numba was not imported")


class Digest(Model):
    """A number that each mix changes in a way that depends on all before: k concurrent mixes have k! outcomes."""

    name, functions, init = "digest", frozenset({"mix", "read"}), 1

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "mix":
            return (state * 31 + int(op.value)) % ((1 << 61) - 1)
        return state if op.result == state else None


def undecidable(count: int) -> History:
    """So many concurrent mixes and a read that fits none of their orders."""
    mixes = [Op(process=n, f="mix", value=n, type="ok", invoked=n, returned=500 + n) for n in range(count)]
    return History([*mixes, Op(process=999, f="read", type="ok", result=-1, invoked=900, returned=901)])


def unknown_in_time() -> Result:
    """A second for what has no answer in a year."""
    return measured(lambda: _unknown(Budget(seconds=1.0, bytes=8 << 30)))


def unknown_in_memory() -> Result:
    """256 MiB for the same; the peak is what the check added."""
    check(undecidable(5), Digest(), workers=1)
    base = peak_megabytes()
    result = measured(lambda: _unknown(Budget(seconds=60, bytes=256 << 20)))
    result.peak = max(0, (result.peak or 0) - base)
    return result


def _unknown(budget: Budget) -> tuple[str, str]:
    found = check(undecidable(40), Digest(), budget, workers=1)
    return f"{found.verdict}: {found.reason[:90]}".replace("|", "/"), found.way


class OwnRegister(Model):
    """A register as its user would write it: this is the model whose speed is compared."""

    name, functions, init = "own-register", frozenset({"read", "write", "cas"}), 0

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "write":
            return op.value
        if op.f == "cas":
            expected, new = op.value
            return new if state == expected else None
        return state if op.type != "ok" or op.result == state else None


def own_model() -> Result:
    """The same hard history by a user's model that declares nothing and by the built-in one, each by what the checker chooses."""
    own, built_in = OwnRegister(), make_model("cas-register", 0)
    cases = [(100_000, 5, 0.0), (100_000, 20, 0.0), (10_000, 10, 0.01)]
    notes = []
    for count, clients, unanswered in cases:
        given = histories.registers(count, clients, cas=True, values=5, unanswered=unanswered, seed=1)
        history = histories.history_of(given)
        mine, theirs = (_took(history, model) for model in (own, built_in))
        notes.append(f"{count:,}, {clients} clients, {unanswered:.0%}: {mine:.3g} s, {mine / theirs:.2g} times")
    return Result(verdict="5v cas " + "; ".join(notes))


def _took(history: History, model: Model) -> float:
    """CPU seconds of a check after a small one."""
    check(histories.history_of(histories.registers(WARM_UP, 5, cas=True, values=3)), model, workers=1)
    result = measured(lambda: verdict_of(history, model))
    return (result.cpu or 0.0) if result.verdict == "valid" else float("nan")


def measured(work: Callable[[], tuple[str, str]]) -> Result:
    """What the work says and what it took."""
    gc.collect()
    gc.freeze()
    wall, cpu = time.perf_counter(), time.process_time()
    verdict, way = work()
    spent, took = time.process_time() - cpu, time.perf_counter() - wall
    return Result(verdict=verdict, way=way, cpu=spent, wall=took, peak=peak_megabytes())


def peak_megabytes() -> int:
    """The most memory that this process ever held; `ru_maxrss` would count what its parent held when it was started."""
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) // 1024


JOBS: dict[str, Callable[[Path, Work], Result]] = {
    "check": register,
    "published": lambda path, _: strings(path),
    "folder": lambda path, _: folder(path),
    "transactions": lambda path, _: transactions(path),
    "explained": lambda _path, _work: explained(),
    "load_json": lambda path, _: loading(path),
    "load_edn": lambda path, _: loading(path),
    "imports": lambda _path, _work: imports(),
    "compiled": lambda _path, _work: compiled(),
    "plain": lambda _path, _work: plain(),
    "unknown_in_time": lambda _path, _work: unknown_in_time(),
    "unknown_in_memory": lambda _path, _work: unknown_in_memory(),
    "own_model": lambda _path, _work: own_model(),
}


def main() -> None:
    """Runs the job that is named: JOB PATH WORK."""
    job, path, work = sys.argv[1:]
    print(msgspec.json.encode(JOBS[job](Path(path), msgspec.json.decode(work, type=Work))).decode())


if __name__ == "__main__":
    main()
