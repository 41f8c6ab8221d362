"""Loads the scenario to replay from a scenario file, or from the folder of an earlier run."""

from __future__ import annotations

from pathlib import Path
from typing import TypeVar

import msgspec

from splitbrain.harness.adapters.declarations.varied_settings import extract_option_names
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import hide_plan_secrets
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.same_failure import find_violation_to_reproduce
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.scenario_paths import rebase_plan_paths
from splitbrain.harness.failures.scenario_validation import validate_scenario
from splitbrain.harness.failures.scripted_faults import (
    adapt_scripted_faults_for_replay,
    has_scripted_faults,
)
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.reports.stored_run import RUN_FILE, StoredRun, read_stored_run
from splitbrain.harness.run_dir import find_run_folder
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_READ_ERRORS
from splitbrain.harness.util.text_files import read_user_json, read_user_text
from splitbrain.workloads.scripted_load import extract_operations_to_replay

SCENARIO_FILE = "scenario.json"
UNKNOWN_VERSION = "?"
Decoded = TypeVar("Decoded")


class ReplaySource(msgspec.Struct, frozen=True):
    """Holds a scenario to replay, and what is known about its original run.

    Attributes:
        scenario_path: The scenario's file. It does not exist if the scenario was rebuilt from the other files of a run.
        trace_hash: The hash of the original trace. It is empty if it is unknown, or if the run was not simulated.
        trace_dependencies: The versions of everything besides the scenario that the original trace depends on.
        changed_options: The store settings that the user has changed for the replay, each as NAME=VALUE.
    """

    scenario_path: Path
    scenario: Scenario
    trace_hash: str = ""
    trace_dependencies: dict[str, str] = {}
    changed_options: tuple[str, ...] = ()

    @property
    def run_folder(self) -> Path | None:
        """Returns the folder of the original run, or None if the scenario is a standalone file."""
        folder = self.scenario_path.parent
        if self.scenario_path.name == SCENARIO_FILE and (folder / "run.json").is_file():
            return folder
        return None


def load_run_or_scenario_to_replay(results_folder: Path, name_or_path: str) -> ReplaySource:
    """Loads a scenario file, or a run by its folder or name. Raises `UsageError` if it is missing or invalid."""
    source = _load_source(results_folder, name_or_path)
    # Releases up to 1.0.0 stored secrets, which must not spread to new runs.
    plan = hide_plan_secrets(source.scenario.plan)
    # A stored address may mean another machine here, so the consent of whoever made the run does not count.
    scenario = msgspec.structs.replace(source.scenario, plan=msgspec.structs.replace(plan, i_own=()))
    if scenario.failure and not scenario.signature and source.run_folder and scenario.plan.cluster != "sim":
        scenario = msgspec.structs.replace(scenario, signature=_read_signature(source.run_folder))
    return msgspec.structs.replace(source, scenario=scenario)


def _read_signature(run_folder: Path) -> str:
    violation = find_violation_to_reproduce(read_run_to_replay(run_folder))
    return identify(violation).signature if violation else ""


def read_run_to_replay(folder: Path) -> StoredRun:
    try:
        return read_stored_run(folder)
    except JSON_READ_ERRORS as error:
        raise UsageError(f"{folder / RUN_FILE} cannot be replayed: {error}") from error


def _load_source(results_folder: Path, name_or_path: str) -> ReplaySource:
    if (file := Path(name_or_path)).is_file():
        scenario = _read_scenario(file, file.parent)
        scenario = msgspec.structs.replace(scenario, plan=rebase_plan_paths(scenario.plan, file.parent, Path()))
        return ReplaySource(file, validate_scenario(scenario, name_or_path))
    folder = find_run_folder(results_folder, name_or_path)
    stored = read_run_to_replay(folder)
    scenario_path = folder / SCENARIO_FILE
    if scenario_path.is_file():
        scenario = validate_scenario(_read_scenario(scenario_path, Path()), str(scenario_path))
        source = ReplaySource(scenario_path, scenario, stored.trace_hash or "", read_recorded_code_versions(stored))
    elif stored.cluster == "sim":
        raise UsageError(f"{folder} has no {SCENARIO_FILE}, so it cannot be repeated")
    else:
        source = ReplaySource(scenario_path, _rebuild_scenario_from_run(folder, stored))
    if has_scripted_faults(source.scenario):
        return msgspec.structs.replace(
            source, scenario=adapt_scripted_faults_for_replay(source.scenario, _read_reached_faults(folder))
        )
    return source


def _read_scenario(path: Path, base: Path) -> Scenario:
    problem = f"{path} cannot be replayed"
    try:
        return decode_scenario(read_user_text(path), base, problem)
    except (OSError, msgspec.DecodeError) as error:
        raise UsageError(f"{problem}: {error}") from error


def change_store_settings(source: ReplaySource, options: tuple[str, ...]) -> ReplaySource:
    """Applies `--set`. It overrides the run's settings of the same names, whether they were given or varied."""
    plan, names = source.scenario.plan, extract_option_names(options)
    given, varied = (
        tuple(option for option in earlier if option.partition("=")[0] not in names)
        for earlier in (plan.options, plan.varied_options)
    )
    scenario = replace_scenario_fields(source.scenario, options=(*given, *options), varied_options=varied)
    return msgspec.structs.replace(source, scenario=scenario, changed_options=options)


def decode_json_file(path: Path, expected_type: type[Decoded]) -> Decoded:
    try:
        return read_user_json(path, expected_type)
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} cannot be replayed: {error}") from error


def _read_reached_faults(run_folder: Path) -> set[str]:
    """Returns the ids of the faults that a run actually injected.

    Faults that were abandoned before they had any effect (logged as "not reached") are left out.
    """
    steps = read_json_lines(run_folder / "faults.jsonl")
    requested_ids = {step["fault"] for step in steps if step["phase"] == FaultPhase.REQUESTED}
    return requested_ids - {step["fault"] for step in steps if step["phase"] == FaultPhase.NOT_REACHED}


def _rebuild_scenario_from_run(run_folder: Path, stored: StoredRun) -> Scenario:
    """Rebuilds the scenario of a run on real nodes from the run's files.

    Raises `UsageError` if schedule.json is missing, or if one of the files is invalid.
    """
    plan = msgspec.structs.replace(stored.plan, job_key=None)
    try:
        history = read_json_lines(run_folder / "history.jsonl")
    except msgspec.DecodeError as error:
        raise UsageError(f"{run_folder} cannot be replayed: {error}") from error
    faults = decode_json_file(run_folder / "schedule.json", tuple[Fault, ...])
    scenario = Scenario(plan, Conditions(), faults, extract_operations_to_replay(history), failure=stored.failure)
    validate_scenario(scenario, str(run_folder))
    # The run's files do not store the nodes' Raft settings. Generate them again from the run's options and seed
    # (`plan`), which always gives the same values.
    generated = generate_scenario(plan)
    return replace_scenario_fields(
        scenario, conditions=generated.conditions, generator_version=generated.generator_version
    )


def read_recorded_code_versions(stored: StoredRun) -> dict[str, str]:
    """Returns the versions of Python, the node and the simulator, and the machine type, from a run.json.

    A replay is certain to be identical to the original run only if all of them are the same.
    """
    versions = {
        "Python": ".".join(stored.host.python.split(".")[:2]),
        "machine": stored.host.machine,
        "node": str(stored.build.digest),
        "simulator": stored.simulator,
    }
    return {name: version or UNKNOWN_VERSION for name, version in versions.items()}
