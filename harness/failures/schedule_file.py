"""Loads the schedule file of `run --schedule`, which an earlier run or the user has written; see docs/schedules.md."""

from __future__ import annotations

import math
from collections.abc import Collection
from pathlib import Path
from typing import Annotated, Any

import msgspec

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.declarations.varied_settings import extract_option_names
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.named_faults import build_fault_from_name
from splitbrain.harness.config.node_counts import MAX_NODES, parse_node_count_per_role
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import parse_cluster_type
from splitbrain.harness.config.store_defaults import apply_adapter_node_roles_to_plan
from splitbrain.harness.defaults import BUILTIN, MIN_RUN_SECONDS
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import read_run_to_replay
from splitbrain.harness.failures.scenario_validation import DAY_SECONDS, validate_scenario
from splitbrain.harness.failures.scripted_faults import extra_run_time_for_slow_faults_ns
from splitbrain.harness.faults.catalog import REPLACEABLE_TYPES
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text_files import read_user_json
from splitbrain.harness.util.units import SECOND

# If a scheduled fault would start too late in the run, the error message suggests a longer run: the start time of the
# last fault plus this margin.
SUGGESTED_SECONDS_AFTER_LAST_FAULT = 4


class NamedFaultEntry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An entry in a fault schedule file that gives the fault by its `--faults` name, such as `kill:leader`."""

    fault: str
    at_seconds: Annotated[float, msgspec.Meta(ge=0, le=DAY_SECONDS)]
    duration_seconds: Annotated[float, msgspec.Meta(gt=0, le=DAY_SECONDS)]


def load_fault_schedule_into_plan(plan: Plan, path: str, given_options: Collection[str] = ()) -> Plan:
    """Returns a copy of the plan that takes its faults from `path`, which is a schedule file or a run folder.

    A run's own schedule brings that run's nodes and duration, unless `given_options` has "nodes" or "seconds".

    Raises `UsageError` if the schedule is invalid, or needs a larger cluster.
    """
    file = Path(path, "schedule.json") if Path(path).is_dir() else Path(path)
    entries = _read_entries(file, path)
    earlier = _read_run_of_schedule(file)
    if earlier is not None:
        plan = _adopt_size_of_run(plan, earlier, given_options)
    elif not entries:
        raise UsageError(f"{path} has no faults; use --faults none to run without")
    if any(map(_may_depend_on_adapter, entries)):
        plan = _add_roles_of_adapter(plan)
    faults = tuple(_build_fault(entry, number, plan, path) for number, entry in enumerate(entries, start=1))
    orders = [fault.parameters.get("order") for fault in faults]
    node_count = max((len(order) for order in orders if isinstance(order, list | tuple)), default=0)
    if node_count > plan.nodes and not plan.roles:
        raise UsageError(f"{path} is for a cluster of {node_count} nodes: use --nodes {node_count}")
    plan = msgspec.structs.replace(
        plan,
        faults=tuple(dict.fromkeys(fault.family for fault in faults)),
        schedule=path,
        scheduled_faults=faults,
        varied_options=_select_varied_options(earlier, plan),
    )
    validate_scenario(generate_scenario(msgspec.structs.replace(plan, cluster=parse_cluster_type(plan.cluster))), path)
    last_start_ns = max((fault.at for fault in faults if isinstance(fault.at, int)), default=0)
    if "seconds" not in given_options:
        return _make_room_for_delays(plan, last_start_ns)
    if last_start_ns >= plan.faults_end_ns:
        needed_seconds = last_start_ns / SECOND + SUGGESTED_SECONDS_AFTER_LAST_FAULT
        raise UsageError(f"{path} has faults after the end of this run: use --time {needed_seconds:.0f} or more")
    return plan


def _make_room_for_delays(plan: Plan, last_start_ns: int) -> Plan:
    """Slow faults postpone later ones, and a postponed fault is skipped unless its end fits into the run too."""
    ends_ns = [fault.until for fault in plan.scheduled_faults if isinstance(fault.until, int)]
    needed_ns = max([last_start_ns, *(end_ns for end_ns in ends_ns if end_ns < plan.faults_end_ns)])
    needed_ns += extra_run_time_for_slow_faults_ns(plan.scheduled_faults)
    if needed_ns < plan.faults_end_ns:
        return plan
    seconds = math.ceil(needed_ns / SECOND + SUGGESTED_SECONDS_AFTER_LAST_FAULT)
    return msgspec.structs.replace(plan, seconds=float(seconds))


def _read_run_of_schedule(file: Path) -> Plan | None:
    """Returns the plan of the run in whose folder the schedule lies, if any."""
    return read_run_to_replay(file.parent).plan if file.with_name("run.json").is_file() else None


def _adopt_size_of_run(plan: Plan, earlier: Plan, given_options: Collection[str]) -> Plan:
    if "seconds" not in given_options:
        plan = msgspec.structs.replace(plan, seconds=max(MIN_RUN_SECONDS, earlier.seconds))
    if "nodes" in given_options or plan.at:
        return plan
    if not earlier.roles:
        return msgspec.structs.replace(plan, nodes=earlier.nodes)
    return msgspec.structs.replace(plan, role_counts=earlier.role_counts)


def _read_entries(file: Path, path: str) -> list[Fault | NamedFaultEntry]:
    problem = f"{path} is not a schedule, such as schedule.json in the folder of a run"
    try:
        documents = read_user_json(file, list[dict[str, Any]])
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{problem}: {error}") from error
    entries: list[Fault | NamedFaultEntry] = []
    for number, document in enumerate(documents, start=1):
        try:
            if "fault" in document:
                entries.append(msgspec.convert(document, NamedFaultEntry))
            else:
                entries.append(msgspec.convert(document, Fault))
        except msgspec.ValidationError as error:
            raise UsageError(f"{problem}: in entry {number}: {error}") from error
    return entries


def _may_depend_on_adapter(entry: Fault | NamedFaultEntry) -> bool:
    """Returns whether a schedule entry may refer to a role, or to a custom fault that replaces a built-in one.

    Both are defined by the adapter, which is slow to load. This check lets the caller skip loading the adapter.
    """
    if isinstance(entry, NamedFaultEntry) or ROLE_PARAMETER in entry.parameters or entry.family in REPLACEABLE_TYPES:
        return True
    order = entry.parameters.get("order")
    return not isinstance(order, list) or not all(node in generate_node_names(MAX_NODES) for node in order)


def _add_roles_of_adapter(plan: Plan) -> Plan:
    if plan.system == BUILTIN:
        return plan
    settings = {"cluster": parse_cluster_type(plan.cluster), "seed": plan.seed, "node_count": plan.nodes}
    print_message = make_progress_reporter().print_message
    role_counts = parse_node_count_per_role(plan.role_counts)
    adapter = find_and_set_up_adapter(
        plan.system, plan.build, settings, print_message, plan.options, role_counts=role_counts
    )
    return apply_adapter_node_roles_to_plan(plan, adapter.capabilities)


def _build_fault(entry: Fault | NamedFaultEntry, number: int, plan: Plan, path: str) -> Fault:
    if isinstance(entry, Fault):
        return entry
    at_ns = round(entry.at_seconds * SECOND)
    try:
        return build_fault_from_name(
            entry.fault,
            plan.topology,
            number,
            at_ns,
            at_ns + round(entry.duration_seconds * SECOND),
            plan.custom_faults,
        )
    except UsageError as error:
        raise UsageError(f"{path}, entry {number}: {error}") from error


def _select_varied_options(earlier_plan: Plan | None, plan: Plan) -> tuple[str, ...]:
    """Returns the store settings that an earlier run chose at random, so that this run can reuse them.

    Settings that the user has given with `--set` are left out. The result is empty if the earlier run tested another
    store.
    """
    if earlier_plan is None or earlier_plan.system != plan.system:
        return ()
    explicit_names = extract_option_names(plan.options)
    return tuple(option for option in earlier_plan.varied_options if option.partition("=")[0] not in explicit_names)
