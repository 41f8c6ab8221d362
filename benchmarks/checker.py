"""Measures the checker on large and published histories, and compares it with Porcupine.

Each row runs in a process of its own, after a small history of the same kind has loaded the compiled code. The table
shows the time of the check alone, and the peak memory of the process, which includes the history.

    .venv/bin/python -m benchmarks.checker [--rows 1,2,16] [--histories FOLDER] [--porcupine PROGRAM]

Row 19 compares the time to find and explain stale reads in transactions with the time to check the valid history.
`--rows 19` takes less than a minute.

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

from benchmarks import synthetic_histories as histories
from benchmarks.figures import ROOT, format_heading
from benchmarks.synthetic_histories import RegisterOperations
from splitbrain.checker.formats import history_loader

TIMEOUT_SECONDS = 150
PORCUPINE_SECONDS = 60
PORCUPINE_BYTES = 12 << 30


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """Describes one measurement. `algorithms` limits the algorithms that may run; by default the checker chooses."""

    row: int
    name: str
    job: str = "check"  # This is a key of `JOBS` in benchmarks/checker_jobs.py.
    operations: int = 0
    clients: int = 0
    info_share: float = 0.0
    cas: bool = False
    values: int = 0
    stale: bool = False
    algorithms: str = ""
    file: str = ""
    wall: bool = False  # If this is set, the table shows wall time instead of CPU time.

    @property
    def history_parameters(self) -> tuple[object, ...]:
        """The fields that determine the generated history."""
        return self.operations, self.clients, self.info_share, self.cas, self.values, self.stale


class Measurement(msgspec.Struct, kw_only=True):
    """The result of one measurement. Times are in seconds."""

    verdict: str = ""
    algorithm: str = ""
    cpu: float | None = None
    wall: float | None = None
    peak_megabytes: int | None = None
    cpu_with_explanation: float | None = None  # This CPU time includes explaining the violation.
    note: str = ""


def all_workloads() -> list[Workload]:
    return [*_unique_value_workloads(), *_five_value_workloads(), *_other_workloads()]


def _register_workload(row: int, **fields: Any) -> Workload:
    kind = f"{'5v' if fields.get('values') else 'unique'} {'cas' if fields.get('cas') else 'register'}"
    count = fields["operations"]
    size = f"{count // 1_000_000}M" if count >= 1_000_000 else f"{count // 1000}k"
    name = f"{kind} {size}, {fields['clients']} clients"
    if fields.get("info_share"):
        name += f", {fields['info_share']:.0%} indeterminate"
    if fields.get("stale"):
        name += ", stale read"
    if fields.get("algorithms"):
        name += f", {fields['algorithms']} alone"
    return Workload(row=row, name=name, **fields)


def _unique_value_workloads() -> Iterator[Workload]:
    million: dict[str, Any] = {"operations": 1_000_000, "info_share": 0.01}
    for cas in (False, True):
        for clients in (5, 20):
            for stale in (False, True):
                yield _register_workload(2 if cas else 1, clients=clients, cas=cas, stale=stale, **million)
    small: dict[str, Any] = {"operations": 10_000, "clients": 10}
    yield _register_workload(3, **small)
    yield _register_workload(3, algorithms="sweep", **small)
    yield _register_workload(4, stale=True, **small)
    yield _register_workload(5, operations=100_000, clients=20, info_share=0.01, algorithms="sweep")
    yield _register_workload(5, operations=1_000_000, clients=5, info_share=0.01, algorithms="sweep")


def _five_value_workloads() -> Iterator[Workload]:
    cas: dict[str, Any] = {"cas": True, "values": 5}
    for info_share in (0.0, 0.01, 0.05):
        yield _register_workload(6, operations=10_000, clients=10, info_share=info_share, **cas)
    for info_share in (0.0, 0.05):
        yield _register_workload(7, operations=10_000, clients=20, info_share=info_share, **cas)
    for clients, info_share in ((5, 0.0), (5, 0.01), (20, 0.0), (20, 0.01)):
        yield _register_workload(8, operations=100_000, clients=clients, info_share=info_share, **cas)
    for clients in (5, 20):
        yield _register_workload(8, operations=100_000, clients=clients, stale=True, **cas)
        yield _register_workload(9, operations=1_000_000, clients=clients, **cas)
    yield _register_workload(10, operations=1_000_000, clients=20, values=5)
    yield _register_workload(11, operations=10_000, clients=50, info_share=0.05, **cas)
    yield _register_workload(11, operations=100_000, clients=10, info_share=0.05, **cas)
    yield _register_workload(11, operations=1_000_000, clients=5, info_share=0.01, **cas)


def _other_workloads() -> Iterator[Workload]:
    yield Workload(row=12, name="kv append, c50-ok.txt", job="published", file="tests/checker/porcupine/c50-ok.txt")
    lists: dict[str, Any] = {"operations": 1_000_000, "clients": 20, "info_share": 0.01}
    yield Workload(row=14, name="list-append 1M transactions", job="transactions", **lists)
    yield Workload(row=14, name="list-append 1M, stale read", job="transactions", stale=True, **lists)
    yield Workload(row=15, name="import checker", job="imports", wall=True)
    yield Workload(row=16, name="unknown within 1 s", job="unknown_in_time", wall=True)
    yield Workload(row=16, name="unknown within 256 MiB", job="unknown_in_memory")
    yield Workload(row=17, name="1M events of JSON lines loaded", job="load_json", operations=500_000)
    yield Workload(row=17, name="1M events of EDN loaded", job="load_edn", operations=500_000)
    yield Workload(row=18, name="user's model of 15 lines, compared with the built-in register", job="user_model")
    yield Workload(
        row=19, name="list-append 50k, explained, compared with the valid history", job="explain_transactions"
    )


def write_history_file(workload: Workload, folder: Path) -> Path | None:
    """Generates the workload's history and returns its file, or None if no such history can be generated."""
    if not workload.operations:
        return ROOT / workload.file
    transactions = workload.job == "transactions"
    suffix = {"check": "npz", "transactions": "jsonl", "load_json": "jsonl", "load_edn": "edn"}[workload.job]
    path = folder / ("-".join(map(str, [*workload.history_parameters, transactions])) + f".{suffix}")
    if path.exists():
        return path
    if transactions:
        generated = histories.generate_list_append(
            workload.operations, workload.clients, info_share=workload.info_share, seed=1
        )
        lines = histories.transaction_lines(histories.with_late_read(generated) if workload.stale else generated)
        histories.write_lines(path, lines)
        return path
    operations: RegisterOperations | None = generate_register_operations(workload)
    if operations is None:
        return None
    if suffix == "npz":
        histories.save_arrays(path, operations)
    else:
        histories.write_lines(path, histories.register_lines(operations, edn=suffix == "edn"))
    return path


def generate_register_operations(workload: Workload) -> RegisterOperations | None:
    operations = histories.generate_registers(
        workload.operations,
        workload.clients or 10,
        info_share=workload.info_share,
        cas=workload.cas,
        values=workload.values,
        seed=1,
    )
    return histories.with_stale_read(operations) if workload.stale else operations


def measure_in_subprocess(workload: Workload, path: Path) -> Measurement:
    command = [
        sys.executable,
        "-m",
        "benchmarks.checker_jobs",
        workload.job,
        str(path),
        msgspec.json.encode(workload).decode(),
    ]
    try:
        process = subprocess.run(
            command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        return Measurement(verdict="none", note=f"stopped after {TIMEOUT_SECONDS} s")
    if process.returncode != 0:
        return Measurement(verdict="none", note=(process.stderr.strip().splitlines() or ["?"])[-1][:100])
    return msgspec.json.decode(process.stdout.splitlines()[-1], type=Measurement)


def run_porcupine(program: Path, workload: Workload, path: Path) -> Measurement:
    """Checks the same history with Porcupine."""
    with tempfile.NamedTemporaryFile("w", suffix=".txt", dir=path.parent if workload.operations else None) as file:
        kind = "register" if workload.operations else "kv"
        file.writelines(
            _porcupine_register_rows(histories.load_arrays(path)) if workload.operations else _porcupine_kv_rows(path)
        )
        file.flush()

        def limit_memory() -> None:
            resource.setrlimit(resource.RLIMIT_AS, (PORCUPINE_BYTES, PORCUPINE_BYTES))

        process = subprocess.run(
            [program, kind, file.name, str(PORCUPINE_SECONDS)],
            capture_output=True,
            text=True,
            check=False,
            preexec_fn=limit_memory,
            env={**os.environ, "GOMAXPROCS": "1"},
        )
    if process.returncode != 0:
        return Measurement(
            verdict="none", note="out of memory" if "memory" in process.stderr else f"status {process.returncode}"
        )
    output = json.loads(process.stdout)
    verdict_names = {"Ok": "valid", "Illegal": "invalid"}
    return Measurement(
        verdict=verdict_names.get(output["verdict"], "unknown"),
        cpu=output["cpu"],
        wall=output["wall"],
        peak_megabytes=output["peak_mb"],
    )


def _porcupine_register_rows(operations: RegisterOperations) -> Iterator[str]:
    is_relevant = (operations.type != histories.FAIL) & ~(
        (operations.f == histories.READ) & (operations.type == histories.INFO)
    )
    returned = np.where(operations.type == histories.INFO, -1, operations.returned)
    columns = [
        column[is_relevant].tolist()
        for column in (operations.f, operations.a, operations.b, operations.invoked, returned)
    ]
    for f, a, b, invoked, end in zip(*columns, strict=True):
        yield f"k\t{histories.FUNCTIONS[f]}\t{a}\t{b}\t{invoked}\t{end}\n"


def _porcupine_kv_rows(path: Path) -> Iterator[str]:
    for op in history_loader.load(path):
        text = (op.result if op.f == "get" else op.value) or ""
        yield f"{op.key}\t{op.f}\t{text}\t0\t{op.invoked}\t{-1 if op.returned is None else op.returned}\n"


COLUMNS = ("#", "work", "verdict", "algorithm", "CPU", "with explanation", "peak", "Porcupine", "ratio")


def format_row(workload: Workload, result: Measurement, porcupine: Measurement | None) -> str:
    spent = result.wall if workload.wall else result.cpu
    porcupine_cell = ratio = ""
    if porcupine is not None:
        porcupine_cell = porcupine.note or f"{porcupine.cpu:.3g} s, {porcupine.peak_megabytes:,} MB"
        if porcupine.verdict not in {result.verdict, "none"}:
            porcupine_cell += f", {porcupine.verdict}"
        if porcupine.cpu and result.cpu:
            ratio = f"{porcupine.cpu / result.cpu:,.1f}"
    cells = [
        str(workload.row),
        workload.name,
        result.note if result.verdict in {"", "none"} else result.verdict,
        result.algorithm,
        _format_seconds(spent) + (" (wall)" if workload.wall else ""),
        _format_seconds(result.cpu_with_explanation),
        "" if result.peak_megabytes is None else f"{result.peak_megabytes:,} MB",
        porcupine_cell,
        ratio,
    ]
    return "| " + " | ".join(cells) + " |"


def _format_seconds(number: float | None) -> str:
    return "" if number is None else f"{number:.3g} s"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measures the requested rows, and prints each row as soon as it is complete."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="", help="numbers of rows, separated by commas; default: all")
    parser.add_argument("--histories", type=Path, default=ROOT / "tests/checker/porcupine")
    parser.add_argument("--porcupine", type=Path, help="the built program")
    options = parser.parse_args(arguments)
    rows = {int(number) for number in options.rows.split(",") if number} or set(range(1, 20))
    print(format_heading("checker"))
    print("| " + " | ".join(COLUMNS) + " |\n|" + "---|" * len(COLUMNS))
    with tempfile.TemporaryDirectory(prefix="benchmark-checker-") as name:
        for workload in all_workloads():
            if workload.row in rows:
                _measure_and_print(workload, Path(name), options.porcupine)
        if 13 in rows:
            folder = Workload(row=13, name="", job="folder", file=str(options.histories))
            print(measure_in_subprocess(folder, options.histories).note)


def _measure_and_print(workload: Workload, folder: Path, program: Path | None) -> None:
    path = write_history_file(workload, folder)
    if path is None:
        return
    result = measure_in_subprocess(workload, path)
    porcupine = None
    if (
        program is not None
        and workload.job in {"check", "published"}
        and workload.operations <= 100_000
        and not workload.algorithms
    ):
        porcupine = run_porcupine(program, workload, path)
    print(format_row(workload, result, porcupine), flush=True)
    if path.parent == folder:
        path.unlink()


if __name__ == "__main__":
    main()
