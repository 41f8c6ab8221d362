"""Failures that are to be tried again first of all: a campaign's file of their own, which `splitbrain keep` adds to."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checker.printable import escape_single_line
from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.campaigns.config import Campaign, Matrix, ScenarioEntry, read_campaign
from splitbrain.harness.campaigns.journal import KeptRun, read_campaign_metadata
from splitbrain.harness.failures.replay import (
    SCENARIO_FILE,
    encode_portable_scenario,
    load_replay_source,
    rebase_file_paths,
)
from splitbrain.harness.search.fault_kinds import uses_search_memory
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.stats import DEFAULT_RUNS_TO_REPRODUCE, runs_needed_to_reproduce
from splitbrain.harness.util.text import format_toml_value

FILE = "regressions.toml"
HEAD = """# Failures that `splitbrain keep` has added, to be tried again first of all. A campaign with `regressions = "regressions.toml"` runs them before
# anything else; `splitbrain campaign` with this file runs nothing else.

name = "regressions"
"""
# What a matrix calls the options of `run`; the others cannot be said in a campaign's file.
LISTS = {f"--{name}": f"{name}s" for name in ("build", "cluster", "workload", "system")} | {"--faults": "faults"}
NUMBERS = {"--time": "time", "--nodes": "nodes", "--rate": "rate", "--concurrency": "concurrency"}
TABLES = {"matrix": Matrix, "scenario": ScenarioEntry}
IGNORED = {"--out", "--name"}  # where its results were kept


def choose_regressions_file(run: Path) -> Path:
    """Where a run is kept: beside the file of its campaign; without one, in the folder `campaigns` if there is one, else here."""
    facts, campaigns = read_campaign_metadata(run.parent), Path("campaigns")
    return Path(facts.known).with_name(FILE) if facts else (campaigns if campaigns.is_dir() else Path()) / FILE


def add_regression(run: Path, file: Path) -> str:
    """Adds a failure to the file, unless it has it; returns what was added, "" if nothing. `run`: the folder of a run or of `shrink`, or a scenario.

    Raises:
        UsageError: the run did not fail, or cannot be read; or the file cannot be written.
    """
    text = file.read_text(encoding="utf-8") if file.exists() else HEAD
    known = read_campaign(file) if file.exists() else Campaign("")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        if (run / "run.json").is_file():
            table, values, said = _of_run(run, file)
        else:
            table, values, said = _of_scenario(run / SCENARIO_FILE if run.is_dir() else run, file)
        if msgspec.convert(values, TABLES[table]) in getattr(known, table):
            return ""
        # A signature may quote a node, and TOML allows no control characters in comments.
        heading = f"[[{table}]] # {escape_single_line(said)}"
        entry = "\n".join([heading, *(f"{name} = {format_toml_value(value)}" for name, value in values.items()), ""])
        write_atomically(file, f"{text.rstrip()}\n\n{entry}")
    except OSError as error:
        raise UsageError(f"cannot write {file}: {error.strerror}") from error
    return entry


def _of_run(run: Path, file: Path) -> tuple[str, dict[str, Any], str]:
    """The entry of a run: its seed and settings, or, where these do not say all, its scenario in a file beside this one."""
    try:
        kept = msgspec.json.decode((run / "run.json").read_bytes(), type=KeptRun)
    except msgspec.DecodeError as error:
        raise UsageError(f"{run} cannot be kept: {error}") from error
    if kept.outcome != "violation":
        raise UsageError(f"{run.name} did not fail ({kept.outcome or 'it was never judged'}): there is nothing to keep")
    # A search chooses its faults by what earlier runs have tried, so the same seed would give another run.
    if not uses_search_memory(kept.plan) and (matrix := _matrix(shlex.split(kept.command))):
        for name in {"systems", "workloads"} & matrix.keys():
            matrix[name] = [rebase_file_paths(value, Path(), file.parent) for value in matrix[name]]
        return "matrix", matrix, " ".join(violation_signatures(load_stored_findings(kept)))
    scenario, place = load_replay_source(Path(), str(run)).scenario, file.with_name(f"{run.name}.json")
    write_atomically(place, encode_portable_scenario(scenario, file.parent).decode())
    return _of_scenario(place, file)


def _of_scenario(path: Path, file: Path) -> tuple[str, dict[str, Any], str]:
    """The entry of a scenario, with so many runs that it will probably fail in one of them if nothing was repaired."""
    scenario = load_replay_source(Path(), str(path)).scenario
    unknown = 1 if scenario.plan.cluster == "sim" else DEFAULT_RUNS_TO_REPRODUCE
    times = runs_needed_to_reproduce(*scenario.recurrence) if scenario.recurrence[0] else unknown
    return "scenario", {"file": os.path.relpath(path, file.parent), "times": times}, str(scenario.failure)


def _matrix(words: list[str]) -> dict[str, Any]:
    """The entry for the run that a command makes; {} if there is more to it than a campaign's file can say."""
    matrix: dict[str, Any] = {}
    if "--skip-adapter-check" in words:  # the only option without a value
        words = [word for word in words if word != "--skip-adapter-check"]
        matrix["skip_adapter_check"] = True
    for option, value in zip(words[2::2], words[3::2], strict=False):
        if option == "--seed":
            matrix["seeds"] = [int(value)]
        elif option in LISTS:
            matrix[LISTS[option]] = [value]
        elif option == "--set":
            matrix["settings"] = [",".join([*matrix.get("settings", ()), value])]
        elif option in NUMBERS:
            matrix[NUMBERS[option]] = msgspec.json.decode(value)
        elif option not in IGNORED:
            return {}
    return matrix if "seeds" in matrix else {}
