"""Lists what the census times, in sections."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from benchmarks.census.files import HistoryFile
from benchmarks.census.stores import FAMILIES
from benchmarks.figures import ROOT

FORMATS = {
    "registers": ("edn", "csv", "json", "parquet"),
    "five-values": ("edn", "jepsen-log"),
    "list-append": ("edn",),
    "bank": ("edn",),
}
PROGRAM_START = (
    "import json, sys; from splitbrain.checker import *; model = make_model('cas-register'); path = sys.argv[1]\n"
)
PROGRAMS = {
    "`History.open`, `check`": "check(History.open(path), model)",
    "`History.from_events`, `check`": "check(History.from_events(map(json.loads, open(path))), model)",
    "`Checker.feed`": "checker = Checker(model)\nfor line in open(path): checker.feed(json.loads(line))",
    "`to_frame`, `from_frame`": "History.from_frame(History.open(path).to_frame())",
}
SIMULATED_BUG = "--cluster sim --faults chaos --build bug:vote-not-persisted --seeds 1..1000"
NIGHT = 'name = "night"\ntime = "10s"\n[[matrix]]\nclusters = ["sim"]\nfaults = ["chaos"]\nseeds = "1..4"\n'


class Row(NamedTuple):
    name: str
    words: tuple[str | Path, ...]  # the arguments of `splitbrain`, or of Python if they start with -c
    status: int = 0
    is_cold: bool = False
    node_program: str = ""  # if only the time before the first operation counts
    porcupine_file: Path | None = None


class Inputs(NamedTuple):
    folder: Path
    seed: int
    sizes: list[int]
    families: list[str]
    run_command: Callable[..., object]  # the `splitbrain` of the oldest clone

    def check(self, file: HistoryFile, *, is_cold: bool = False) -> Row:
        words = ("check", file.provide(self.folder, self.seed), "--model", FAMILIES[file.family].model)
        return Row(f"`check` {file}{', cold' if is_cold else ''}", words, int(not file.is_valid), is_cold)


def _command(text: str, *paths: Path, status: int = 0) -> Row:
    return Row(f"`{text}`", (*text.split(), *paths), status)


def list_starts(_inputs: Inputs) -> Iterator[Row]:
    texts = (
        "--help",
        "--version",
        "run --help",
        "check --help",
        "campaign --help",
        "list models",
        "new system my_store",
    )
    yield from map(_command, texts)
    yield _command("run --mistyped", status=2)


def list_models(inputs: Inputs) -> Iterator[Row]:
    for family in inputs.families:
        for size in inputs.sizes:
            for is_valid in (True, False) if FAMILIES[family].spoil else (True,):
                yield inputs.check(HistoryFile(family, size, is_valid))


def list_formats(inputs: Inputs) -> Iterator[Row]:
    for family in inputs.families:
        for size in inputs.sizes:
            yield from (inputs.check(HistoryFile(family, size, format=name)) for name in FORMATS.get(family, ()))


def list_cold_checks(inputs: Inputs) -> Iterator[Row]:
    for family in sorted({"five-values", "list-append", "bank"}.intersection(inputs.families)):
        for size in inputs.sizes[:2]:
            yield inputs.check(HistoryFile(family, size, is_valid=False), is_cold=True)


def list_porcupine_checks(inputs: Inputs) -> Iterator[Row]:
    for size in (1_000, 30_000, 100_000, 1_000_000):
        file = HistoryFile("registers", size)
        yield inputs.check(file)._replace(porcupine_file=file.provide(inputs.folder, inputs.seed))


def list_programs(inputs: Inputs) -> Iterator[Row]:
    for size in inputs.sizes[:2]:
        path = HistoryFile("registers", size).provide(inputs.folder, inputs.seed)
        yield from (Row(f"{name}, {size:,}", ("-c", PROGRAM_START + text, path)) for name, text in PROGRAMS.items())
        yield _command("convert", path, Path("copy.edn"))._replace(name=f"`convert`, {size:,}")


def list_runs(_inputs: Inputs) -> Iterator[Row]:
    yield _command("run --time 10 --seed 3 --faults none")
    yield _command("run --time 10 --seed 3 --cluster sim")
    yield _command("doctor")
    if shutil.which("etcd"):
        run = _command("run --system etcd --nodes 3 --time 10 --seed 3 --faults none --skip-adapter-check")
        yield run._replace(name="a run of etcd, until its first operation", node_program="etcd")
        yield _command("try etcd")


def list_results(inputs: Inputs) -> Iterator[Row]:
    """The oldest of the clones makes the failed run, so that both can open it."""
    sample = Path(shutil.copytree(ROOT / "results" / "sample", inputs.folder / "sample", dirs_exist_ok=True))
    yield from (_command(name, sample, status=int(name == "check")) for name in ("show", "report", "check"))
    yield Row("`runs()`", ("-c", "import sys; from splitbrain.runs import runs; runs(sys.argv[1])", sample))
    (night := inputs.folder / "night.toml").write_text(NIGHT)
    yield _command("campaign", night)
    yield _command(f"run {SIMULATED_BUG}", status=1)
    inputs.run_command("run", *SIMULATED_BUG.split(), "--out", inputs.folder / "search")
    yield _command("replay", inputs.folder / "search" / "latest-violation", status=1)


SECTIONS = {
    "start": list_starts,
    "models": list_models,
    "formats": list_formats,
    "cold": list_cold_checks,
    "porcupine": list_porcupine_checks,
    "api": list_programs,
    "runs": list_runs,
    "results": list_results,
}
