"""Saves failures as regression tests in regressions.toml, for `splitbrain keep`. Campaigns run these tests first."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.harness.campaigns.config import Campaign, Matrix, ScenarioEntry, read_campaign
from splitbrain.harness.campaigns.history.nights import read_nights
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata, read_campaign_metadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.failures.replay_scenario_loader import SCENARIO_FILE, load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario, rebase_file_paths
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.stored_run import read_stored_run
from splitbrain.harness.search.allowed_faults import should_track_faults_across_runs
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.secrets.references import hide_secrets_in_arguments
from splitbrain.harness.util.stats import DEFAULT_RUNS_TO_REPRODUCE, runs_needed_to_reproduce
from splitbrain.harness.util.text_files import read_user_text

REGRESSIONS_FILE = "regressions.toml"
REGRESSIONS_HEADER = """\
# Regression tests, added by `splitbrain keep`. A campaign with `regressions = "regressions.toml"` runs them first.
# `splitbrain campaign` with this file runs only them.

name = "regressions"
"""
# A run is saved as a regression test by translating its command line into a `[[matrix]]` table of a campaign file. The
# next two dicts give the TOML key for each command-line option.
LIST_KEY_BY_OPTION = {
    "--build": "builds",
    "--cluster": "clusters",
    "--workload": "workloads",
    "--system": "systems",
    "--faults": "faults",
}
NUMBER_KEY_BY_OPTION = {
    "--time": "time",
    "--nodes": "nodes",
    "--rate": "rate",
    "--concurrency": "concurrency",
    "--schedule-version": "schedule_version",
}
OUTPUT_OPTIONS = {"--out", "--name"}  # These options only choose where results go, so a regression test omits them.
SCHEMA_BY_TABLE = {"matrix": Matrix, "scenario": ScenarioEntry}


class _RegressionEntry(NamedTuple):
    """One regression test, as a `[[matrix]]` or `[[scenario]]` table for regressions.toml."""

    table: str
    values: dict[str, Any]
    comment: str


def choose_regressions_file(source: Path, results: Path) -> Path:
    """Returns the file that the failure's campaign reads, or else one in `campaigns` or the working directory."""
    metadata = read_campaign_metadata(source.parent)
    if metadata is None and results.is_dir() and not (source / "run.json").is_file():
        metadata = _find_campaign_of_scenario(source, results)
    if metadata:
        return Path(metadata.regressions_file or Path(metadata.known_failures_file).with_name(REGRESSIONS_FILE))
    return Path("campaigns", REGRESSIONS_FILE) if Path("campaigns").is_dir() else Path(REGRESSIONS_FILE)


def _find_campaign_of_scenario(source: Path, results: Path) -> CampaignMetadata | None:
    """Returns the latest night that had its failure, or else the latest one that tested its store."""
    scenario = load_run_or_scenario_to_replay(
        Path(), str(source / SCENARIO_FILE if source.is_dir() else source)
    ).scenario
    prefix = Target.of(scenario.plan).prefix
    nights, _ = read_nights(results)
    nights.sort(key=lambda night: not any(prefix + scenario.signature in each.all_signatures for each in night.groups))
    for metadata in filter(None, (read_campaign_metadata(results / night.folder) for night in nights)):
        is_here = metadata.known_failures_file and Path(metadata.known_failures_file).parent.is_dir()
        if is_here and any(Target.of(cell.plan).prefix == prefix for cell in metadata.cells):
            return metadata
    return None


def save_failure_as_regression_test(source: Path, file: Path) -> str:
    """Adds a failure to a regressions file, and returns the added text, or "" if the file already has that failure.

    `source` is the folder of a run, a folder that `shrink` has written, or a scenario file.

    Raises:
        UsageError: The run did not fail or cannot be read, or the file cannot be written.
    """
    from splitbrain.harness.util.toml_tables import format_table

    text, campaign = REGRESSIONS_HEADER, Campaign("")
    if file.exists():
        campaign, text = read_campaign(file), read_user_text(file)
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        if (source / "run.json").is_file():
            entry = _make_entry_for_run(source, file)
        else:
            entry = _make_entry_for_scenario(source / SCENARIO_FILE if source.is_dir() else source, file)
        tables = [replace(matrix, schedule_version=matrix.schedule_version or 1) for matrix in campaign.matrix]
        table = msgspec.convert(entry.values, SCHEMA_BY_TABLE[entry.table])
        if table in (*tables, *campaign.matrix, *campaign.scenario):
            return ""
        # The comment may quote a node's output. It is escaped because TOML forbids control characters in comments.
        added_text = format_table(entry.table, entry.values, escape_single_line(entry.comment))
        write_atomically(file, f"{text.rstrip()}\n\n{added_text}")
    except OSError as error:
        raise UsageError(f"cannot write {file}: {error.strerror}") from error
    return added_text


def _make_entry_for_run(run: Path, file: Path) -> _RegressionEntry:
    """Returns a regression test that repeats a run from its seed and settings.

    If the seed and settings cannot reproduce the run, the test uses a scenario file instead, which is saved next to
    `file`.
    """
    try:
        stored = read_stored_run(run)
    except msgspec.DecodeError as error:
        raise UsageError(f"{run} cannot be kept: {error}") from error
    if stored.outcome != Outcome.VIOLATION:
        outcome = stored.outcome or "it was never checked"
        raise UsageError(f"{run.name} did not fail ({outcome}): there is nothing to keep")
    # If possible, save just the run's seed and options. That is not enough for a run that chose its faults based on
    # what earlier runs had tried, because the same seed would now give different faults. For such a run, save a
    # scenario file, which lists the faults explicitly.
    if not should_track_faults_across_runs(stored.plan) and (
        matrix := _convert_command_to_matrix(hide_secrets_in_arguments(shlex.split(stored.command)))
    ):
        if stored.plan.faults and CHAOS not in stored.plan.faults:
            matrix["schedule_version"] = stored.plan.schedule_version
        for key in {"systems", "workloads"} & matrix.keys():
            matrix[key] = [rebase_file_paths(value, Path(), file.parent) for value in matrix[key]]
        return _RegressionEntry("matrix", matrix, " ".join(compute_violation_signatures(stored.findings)))
    scenario = load_run_or_scenario_to_replay(Path(), str(run)).scenario
    scenario_file = file.with_name(f"{run.name}.json")
    write_atomically(scenario_file, encode_portable_scenario(scenario, file.parent).decode())
    return _make_entry_for_scenario(scenario_file, file)


def _make_entry_for_scenario(scenario_file: Path, file: Path) -> _RegressionEntry:
    """Returns a regression test for a scenario file. A scenario that fails only sometimes is run several times."""
    scenario = load_run_or_scenario_to_replay(Path(), str(scenario_file)).scenario
    if scenario.recurrence[0]:
        times = runs_needed_to_reproduce(*scenario.recurrence)
    elif scenario.plan.cluster == "sim":
        times = 1
    else:
        times = DEFAULT_RUNS_TO_REPRODUCE
    values = {"file": os.path.relpath(scenario_file, file.parent), "times": times}
    return _RegressionEntry("scenario", values, str(scenario.failure))


def _convert_command_to_matrix(argv: list[str]) -> dict[str, Any] | None:
    """Converts a `splitbrain run` command to a `[[matrix]]` table. Returns None if a table cannot express it."""
    matrix: dict[str, Any] = {}
    # The loop below reads the arguments as pairs of option and value. --skip-adapter-check is the only option without a
    # value, so it is taken out first.
    if "--skip-adapter-check" in argv:
        argv = [argument for argument in argv if argument != "--skip-adapter-check"]
        matrix["skip_adapter_check"] = True
    for option, value in zip(argv[2::2], argv[3::2], strict=False):
        if option == "--seed":
            matrix["seeds"] = [int(value)]
        elif option in LIST_KEY_BY_OPTION:
            matrix[LIST_KEY_BY_OPTION[option]] = [value]
        elif option == "--skip-requests":
            matrix["skip_requests"] = value.split(",")
        elif option == "--set":
            matrix["settings"] = [",".join([*matrix.get("settings", ()), value])]
        elif option == "--nodes" and parse_node_counts(value).by_role:
            matrix["nodes"] = value
        elif option in NUMBER_KEY_BY_OPTION:
            matrix[NUMBER_KEY_BY_OPTION[option]] = msgspec.json.decode(value)
        elif option not in OUTPUT_OPTIONS:
            return None
    return matrix if "seeds" in matrix else None
