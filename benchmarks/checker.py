"""The checker, and Porcupine on the same histories: large histories, published ones, loading, imports, budgets.

Each row runs in a process of its own, after a small history of the same kind has loaded the compiled code: CPU time and
wall time of the check alone, and the peak memory of the process with the history in it.

    .venv/bin/python -m benchmarks.checker [--rows 1,2,16] [--histories FOLDER] [--porcupine PROGRAM]

Row 19 is what verdict and explanation of stale reads in transactions take, as a ratio to the verdict on the valid history.
`--rows 19` measures it alone, in less than a minute.

`benchmarks/porcupine/main.go` says how to build the program for `--porcupine`. Without it there is no comparison.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from benchmarks import histories
from benchmarks.figures import ROOT, heading
from benchmarks.histories import Registers

CELL_SECONDS = 150
PORCUPINE_SECONDS = 60
PORCUPINE_BYTES = 12 << 30


class Work(msgspec.Struct, frozen=True, kw_only=True):
    """One row: what is checked. `ways`: the algorithms that may decide it; empty: the checker's choice."""

    row: int
    name: str
    job: str = "check"  # the function of benchmarks/checker_cells.py that does it
    operations: int = 0
    clients: int = 0
    unanswered: float = 0.0
    cas: bool = False
    values: int = 0
    stale: bool = False
    ways: str = ""
    file: str = ""
    wall: bool = False  # the table has wall time, not CPU time

    @property
    def recipe(self) -> tuple[object, ...]:
        """What decides the history."""
        return self.operations, self.clients, self.unanswered, self.cas, self.values, self.stale


class Result(msgspec.Struct, kw_only=True):
    """What a cell came to; `cpu` and `wall` in seconds, `peak` in megabytes."""

    verdict: str = ""
    way: str = ""
    cpu: float | None = None
    wall: float | None = None
    peak: int | None = None
    explained: float | None = None  # CPU seconds of the whole check, reasons included
    note: str = ""


def works() -> list[Work]:
    """All cells, row by row."""
    return [*_unique(), *_five_values(), *_others()]


def _named(row: int, **given: Any) -> Work:
    kind = f"{'5v' if given.get('values') else 'unique'} {'cas' if given.get('cas') else 'register'}"
    count = given["operations"]
    size = f"{count // 1_000_000}M" if count >= 1_000_000 else f"{count // 1000}k"
    name = f"{kind} {size}, {given['clients']} clients"
    name += f", {given['unanswered']:.0%} unanswered" if given.get("unanswered") else ""
    name += ", stale read" if given.get("stale") else ""
    name += f", {given['ways']} alone" if given.get("ways") else ""
    return Work(row=row, name=name, **given)


def _unique() -> Iterator[Work]:
    million: dict[str, Any] = {"operations": 1_000_000, "unanswered": 0.01}
    for cas in (False, True):
        for clients in (5, 20):
            for stale in (False, True):
                yield _named(2 if cas else 1, clients=clients, cas=cas, stale=stale, **million)
    small: dict[str, Any] = {"operations": 10_000, "clients": 10}
    yield _named(3, **small)
    yield _named(3, ways="sweep", **small)
    yield _named(4, stale=True, **small)
    yield _named(5, operations=100_000, clients=20, unanswered=0.01, ways="sweep")
    yield _named(5, operations=1_000_000, clients=5, unanswered=0.01, ways="sweep")


def _five_values() -> Iterator[Work]:
    cas: dict[str, Any] = {"cas": True, "values": 5}
    for unanswered in (0.0, 0.01, 0.05):
        yield _named(6, operations=10_000, clients=10, unanswered=unanswered, **cas)
    for unanswered in (0.0, 0.05):
        yield _named(7, operations=10_000, clients=20, unanswered=unanswered, **cas)
    for clients, unanswered in ((5, 0.0), (5, 0.01), (20, 0.0), (20, 0.01)):
        yield _named(8, operations=100_000, clients=clients, unanswered=unanswered, **cas)
    for clients in (5, 20):
        yield _named(8, operations=100_000, clients=clients, stale=True, **cas)
        yield _named(9, operations=1_000_000, clients=clients, **cas)
    yield _named(10, operations=1_000_000, clients=20, values=5)
    yield _named(11, operations=10_000, clients=50, unanswered=0.05, **cas)
    yield _named(11, operations=100_000, clients=10, unanswered=0.05, **cas)
    yield _named(11, operations=1_000_000, clients=5, unanswered=0.01, **cas)


def _others() -> Iterator[Work]:
    yield Work(row=12, name="kv append, c50-ok.txt", job="published", file="tests/checker/porcupine/c50-ok.txt")
    lists: dict[str, Any] = {"operations": 1_000_000, "clients": 20, "unanswered": 0.01}
    yield Work(row=14, name="list-append 1M transactions", job="transactions", **lists)
    yield Work(row=14, name="list-append 1M, stale read", job="transactions", stale=True, **lists)
    yield Work(row=15, name="import checker", job="imports", wall=True)
    yield Work(row=15, name="compiled code from cache, after import numba", job="compiled")
    yield Work(row=15, name="numba imported for 199 operations", job="plain")
    yield Work(row=16, name="unknown within 1 s", job="unknown_in_time", wall=True)
    yield Work(row=16, name="unknown within 256 MiB", job="unknown_in_memory")
    yield Work(row=17, name="1M events of JSON lines loaded", job="load_json", operations=500_000)
    yield Work(row=17, name="1M events of EDN loaded", job="load_edn", operations=500_000)
    yield Work(row=18, name="user's model of 15 lines, compared with the built-in register", job="own_model")
    yield Work(row=19, name="list-append 50k, explained, compared with the valid history", job="explained")


# --- running -------------------------------------------------------------------------------------------------------------


def prepared(work: Work, folder: Path) -> Path | None:
    """The history of a cell in a file, made once; None where there is none to make."""
    if not work.operations:
        return ROOT / work.file
    transactions = work.job == "transactions"
    ending = {"check": "npz", "transactions": "jsonl", "load_json": "jsonl", "load_edn": "edn"}[work.job]
    path = folder / ("-".join(map(str, [*work.recipe, transactions])) + f".{ending}")
    if path.exists():
        return path
    if transactions:
        made = histories.list_append(work.operations, work.clients, unanswered=work.unanswered, seed=1)
        lines = histories.transaction_lines(histories.with_late_read(made) if work.stale else made)
        histories.write_lines(path, lines)
        return path
    given: Registers | None = registers(work)
    if given is None:
        return None
    if ending == "npz":
        histories.save(path, given)
    else:
        histories.write_lines(path, histories.register_lines(given, edn=ending == "edn"))
    return path


def registers(work: Work) -> Registers | None:
    """The operations of a cell on one register."""
    made = histories.registers(
        work.operations, work.clients or 10, unanswered=work.unanswered, cas=work.cas, values=work.values, seed=1
    )
    return histories.with_stale_read(made) if work.stale else made


def run(work: Work, path: Path) -> Result:
    """The cell in a process of its own."""
    command = [
        sys.executable,
        "-m",
        "benchmarks.checker_cells",
        work.job,
        str(path),
        msgspec.json.encode(work).decode(),
    ]
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=CELL_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        return Result(verdict="none", note=f"stopped after {CELL_SECONDS} s")
    if done.returncode != 0:
        return Result(verdict="none", note=(done.stderr.strip().splitlines() or ["?"])[-1][:100])
    return msgspec.json.decode(done.stdout.splitlines()[-1], type=Result)


def run_porcupine(program: Path, work: Work, path: Path) -> Result:
    """The same history by Porcupine."""
    with tempfile.NamedTemporaryFile("w", suffix=".txt", dir=path.parent if work.operations else None) as file:
        kind = "register" if work.operations else "kv"
        file.writelines(_register_rows(histories.saved(path)) if work.operations else _string_rows(path))
        file.flush()

        def limit() -> None:
            resource.setrlimit(resource.RLIMIT_AS, (PORCUPINE_BYTES, PORCUPINE_BYTES))

        done = subprocess.run(
            [program, kind, file.name, str(PORCUPINE_SECONDS)],
            capture_output=True,
            text=True,
            check=False,
            preexec_fn=limit,
            env={**os.environ, "GOMAXPROCS": "1"},
        )
    if done.returncode != 0:
        return Result(verdict="none", note="out of memory" if "memory" in done.stderr else f"status {done.returncode}")
    said = json.loads(done.stdout)
    words = {"Ok": "valid", "Illegal": "invalid"}
    return Result(
        verdict=words.get(said["verdict"], "unknown"), cpu=said["cpu"], wall=said["wall"], peak=said["peak_mb"]
    )


def _register_rows(given: Registers) -> Iterator[str]:
    kept = (given.type != histories.FAIL) & ~((given.f == histories.READ) & (given.type == histories.INFO))
    returned = np.where(given.type == histories.INFO, -1, given.returned)
    columns = [column[kept].tolist() for column in (given.f, given.a, given.b, given.invoked, returned)]
    for f, a, b, invoked, end in zip(*columns, strict=True):
        yield f"k\t{histories.FUNCTIONS[f]}\t{a}\t{b}\t{invoked}\t{end}\n"


def _string_rows(path: Path) -> Iterator[str]:
    for op in histories.loaded(path):
        text = (op.result if op.f == "get" else op.value) or ""
        yield f"{op.key}\t{op.f}\t{text}\t0\t{op.invoked}\t{-1 if op.returned is None else op.returned}\n"


# --- the table -----------------------------------------------------------------------------------------------------------

COLUMNS = ("#", "work", "verdict", "algorithm", "CPU", "with explanation", "peak", "Porcupine", "ratio")


def line(work: Work, result: Result, porcupine: Result | None) -> str:
    """One row of the table."""
    spent = result.wall if work.wall else result.cpu
    theirs = ratio = ""
    if porcupine is not None:
        theirs = porcupine.note or f"{porcupine.cpu:.3g} s, {porcupine.peak:,} MB"
        theirs += "" if porcupine.verdict in {result.verdict, "none"} else f", {porcupine.verdict}"
        ratio = f"{porcupine.cpu / result.cpu:,.1f}" if porcupine.cpu and result.cpu else ""
    cells = [
        str(work.row),
        work.name,
        result.note if result.verdict in {"", "none"} else result.verdict,
        result.way,
        _seconds(spent) + (" (wall)" if work.wall else ""),
        _seconds(result.explained),
        "" if result.peak is None else f"{result.peak:,} MB",
        theirs,
        ratio,
    ]
    return "| " + " | ".join(cells) + " |"


def _seconds(number: float | None) -> str:
    return "" if number is None else f"{number:.3g} s"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measures the requested rows, and prints each as soon as it is there."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rows", default="", help="numbers of rows, separated by commas; default: all")
    options.add_argument("--histories", type=Path, default=ROOT / "tests/checker/porcupine")
    options.add_argument("--porcupine", type=Path, help="the built program")
    chosen = options.parse_args(arguments)
    rows = {int(number) for number in chosen.rows.split(",") if number} or set(range(1, 20))
    print(heading("checker"))
    print("| " + " | ".join(COLUMNS) + " |\n|" + "---|" * len(COLUMNS))
    with tempfile.TemporaryDirectory(prefix="benchmark-checker-") as name:
        for work in works():
            if work.row in rows:
                _show(work, Path(name), chosen.porcupine)
        if 13 in rows:
            folder = Work(row=13, name="", job="folder", file=str(chosen.histories))
            print(run(folder, chosen.histories).note)


def _show(work: Work, folder: Path, program: Path | None) -> None:
    path = prepared(work, folder)
    if path is None:
        return
    result = run(work, path)
    porcupine = None
    if program is not None and work.job in {"check", "published"} and work.operations <= 100_000 and not work.ways:
        porcupine = run_porcupine(program, work, path)
    print(line(work, result, porcupine), flush=True)
    if path.parent == folder:
        path.unlink()


if __name__ == "__main__":
    main()
