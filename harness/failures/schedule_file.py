"""Loads the fault schedule of an earlier run into a new plan, for `run --schedule`."""

from __future__ import annotations

from pathlib import Path

import msgspec

from splitbrain.harness.adapters.randomized_settings import extract_option_names
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import decode_json_file
from splitbrain.harness.failures.validate_scenario import validate_scenario
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND

# If the faults do not fit into the run, the error message suggests a longer run. That run ends this many seconds after
# the last fault.
SUGGESTED_SECONDS_AFTER_LAST_FAULT = 4


class _StoredPlan(msgspec.Struct, frozen=True):
    """Decodes only the plan from run.json."""

    plan: Plan = Plan()


def load_fault_schedule_into_plan(plan: Plan, path: str) -> Plan:
    """Returns the plan with the faults of a schedule file or run folder instead of random ones. Raises `UsageError`."""
    file = Path(path, "schedule.json") if Path(path).is_dir() else Path(path)
    try:
        faults = msgspec.json.decode(file.read_bytes(), type=tuple[Fault, ...])
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} is not a schedule, such as schedule.json in the folder of a run: {error}") from error
    if not faults:
        raise UsageError(f"{path} has no faults; use --faults none to run without")
    node_count = max(len(fault.parameters.get("order", ())) for fault in faults)
    if node_count > plan.nodes:
        raise UsageError(f"{path} is for a cluster of {node_count} nodes: use --nodes {node_count}")
    plan = msgspec.structs.replace(
        plan,
        faults=tuple(dict.fromkeys(fault.family for fault in faults)),
        schedule=path,
        scheduled_faults=faults,
        varied_options=_read_varied_options(file.parent, plan),
    )
    validate_scenario(generate_scenario(plan), path)
    last_start_ns = max((fault.at for fault in faults if isinstance(fault.at, int)), default=0)
    if last_start_ns >= plan.faults_end_ns:
        needed_seconds = last_start_ns / SECOND + SUGGESTED_SECONDS_AFTER_LAST_FAULT
        raise UsageError(f"{path} has faults after the end of this run: use --time {needed_seconds:.0f} or more")
    return plan


def _read_varied_options(run_folder: Path, plan: Plan) -> tuple[str, ...]:
    """Returns the settings that an earlier run of the same store chose at random, unless `--set` overrides them."""
    if not (run_folder / "run.json").is_file():
        return ()
    earlier_plan = decode_json_file(run_folder / "run.json", _StoredPlan).plan
    if earlier_plan.system != plan.system:
        return ()
    explicit_names = extract_option_names(plan.options)
    return tuple(option for option in earlier_plan.varied_options if option.partition("=")[0] not in explicit_names)
