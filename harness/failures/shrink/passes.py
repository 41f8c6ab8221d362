"""Generates smaller or simpler variants of a scenario, as pure functions.

`simulated.py` decides whether a variant still fails. Everything in a scenario is data, and each
simulated link, disk and client has its own random stream. So removing one part changes the rest of the run as little as
possible.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import combinations, islice
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.scripted_load import PlannedOp

ScenarioEdit = Callable[[Scenario], Scenario]
FaultEdit = Callable[[Fault], Fault]

DEFAULT_PLAN = Plan()
MAX_NODE_SUBSETS_PER_SIZE = 12
RUN_LENGTH_FRACTIONS = (0.05, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95)
SHORTER_DURATIONS_NS = tuple(ms * MILLISECOND for ms in (1, 20, 200, 1_000))
ROUNDING_STEPS_NS = tuple(ms * MILLISECOND for ms in (500, 100, 10, 1))
# Ways to make a fault start earlier, if it waits for the n-th event of some kind, such as the 3rd election. Each
# function maps n to a smaller number for the shrinker to try.
EVENT_COUNT_REDUCTIONS: tuple[Callable[[int], int], ...] = (lambda _nth: 1, lambda nth: nth // 2, lambda nth: nth - 1)
OPTIONAL_FAULT_PARAMETERS = ("effects", "stagger_ns", "hold", "room")
IMPAIRMENT_PARAMETERS = ("loss", "double", "late", "jitter_ms")
MULTI_NODE_TARGETS = frozenset({"minority", "majority", "all", "followers"})
SINGLE_NODE_TARGETS = ("one", "leader")

# The kinds of events that can start a fault, rarest first. They are tried in this order, because "after the 2nd
# election" tells a reader more about a failure than "after the 93rd append".
TRIGGER_EVENT_KINDS = (
    *(EventKind.LEADER_ELECTED, EventKind.RESIGNED, EventKind.STARTED, EventKind.TRUNCATED, EventKind.VOTE_GRANTED),
    *(EventKind.COMMITTED, EventKind.APPENDED, EventKind.OP_OK, EventKind.OP_INVOKED),
)
# The shrinker may replace a fault's fixed start time with a delay after an event, such as "3 ms after the 2nd
# election". This is the longest such delay. Earlier events are considered unrelated to the fault.
MAX_TRIGGER_DELAY_NS = SECOND


def planned_operations(scenario: Scenario) -> tuple[PlannedOp, ...]:
    return scenario.operations or ()


def list_workers_with_operations(scenario: Scenario) -> list[int]:
    """Returns the numbers of the workers that have at least one operation."""
    return sorted({operation.worker for operation in planned_operations(scenario)})


def sort_fault_types_by_frequency(scenario: Scenario) -> list[str]:
    """Returns the scenario's fault types, sorted from the rarest to the most frequent."""
    names = [fault.family for fault in scenario.faults]
    return sorted(dict.fromkeys(names), key=names.count)


def replace_scenario_fields(scenario: Scenario, **changes: Any) -> Scenario:
    """Returns a copy of the scenario with the given fields replaced. Fields of `scenario.plan` can be given too."""
    scenario_changes = {name: value for name, value in changes.items() if name in Scenario.__struct_fields__}
    plan_changes = {name: value for name, value in changes.items() if name not in scenario_changes}
    if plan_changes:
        scenario_changes["plan"] = replace(scenario.plan, **plan_changes)
    return replace(scenario, **scenario_changes)


def prune_unused_scenario_data(scenario: Scenario) -> Scenario:
    """Cleans up a scenario by removing the parts that have no effect.

    These are operations and faults that are scheduled too late to run, and unused parameters, workloads and clients.
    """
    plan = scenario.plan
    operations = tuple(operation for operation in planned_operations(scenario) if operation.at < plan.end_ns)
    faults = []
    for fault in scenario.faults:
        if isinstance(fault.at, int) and fault.at >= plan.faults_end_ns:
            continue
        if isinstance(fault.until, int) and fault.until > plan.faults_end_ns:
            fault = replace(fault, until=plan.faults_end_ns)
        for name in OPTIONAL_FAULT_PARAMETERS:
            if not fault.parameters.get(name):
                fault = _remove_parameter(name, fault)
        faults.append(fault)
    used_workloads = {operation.workload for operation in operations}
    workloads = tuple(name for name in plan.workloads if name in used_workloads) or plan.workloads[:1]
    reduced = replace_scenario_fields(
        scenario, operations=operations, faults=tuple(faults), workloads=workloads, rate=DEFAULT_PLAN.rate, strategy=""
    )
    return _renumber_workers(reduced, {worker: worker % plan.nodes for worker in list_workers_with_operations(reduced)})


def _renumber_workers(scenario: Scenario, node_index_by_worker: dict[int, int]) -> Scenario:
    """Renumbers the clients so that each one connects to the node that `node_index_by_worker` gives for it.

    A client's number determines its node: with N nodes, client W connects to node W mod N. The smallest possible
    numbers are used. For example, with 3 nodes, two clients of node 1 get the numbers 1 and 4.
    """
    new_numbers: dict[int, int] = {}
    for worker, node_index in node_index_by_worker.items():
        number = node_index
        while number in new_numbers.values():
            number += scenario.plan.nodes
        new_numbers[worker] = number
    operations = tuple(replace(op, worker=new_numbers[op.worker]) for op in planned_operations(scenario))
    concurrency = max(new_numbers.values(), default=0) + 1
    return replace_scenario_fields(scenario, operations=operations, concurrency=concurrency)


# --- Removing time, faults, operations, clients and nodes ---


def generate_shorter_scenarios(scenario: Scenario) -> Iterator[Scenario]:
    """Yields shorter runs, starting with the shortest. Their durations are rounded to tenths of a second."""
    current_seconds = scenario.plan.seconds
    for fraction in RUN_LENGTH_FRACTIONS:
        seconds = max(0.2, round(current_seconds * fraction, 1))
        if seconds < current_seconds:
            yield prune_unused_scenario_data(replace_scenario_fields(scenario, seconds=seconds))
    if current_seconds != round(current_seconds, 1):
        yield prune_unused_scenario_data(replace_scenario_fields(scenario, seconds=round(current_seconds + 0.05, 1)))


def restrict_scenario_to_fault_types(scenario: Scenario, fault_types: Sequence[str]) -> Scenario:
    return restrict_scenario_to_faults(scenario, [fault for fault in scenario.faults if fault.family in fault_types])


def restrict_scenario_to_faults(scenario: Scenario, faults: Sequence[Fault]) -> Scenario:
    return replace_scenario_fields(scenario, faults=tuple(faults))


def restrict_scenario_to_operations(scenario: Scenario, operations: Sequence[PlannedOp]) -> Scenario:
    return prune_unused_scenario_data(replace_scenario_fields(scenario, operations=tuple(operations)))


def restrict_scenario_to_workers(scenario: Scenario, workers: Sequence[int]) -> Scenario:
    return restrict_scenario_to_operations(
        scenario, [op for op in planned_operations(scenario) if op.worker in workers]
    )


def generate_scenarios_with_merged_clients(scenario: Scenario) -> Iterator[Scenario]:
    """Yields a scenario for each pair of clients, in which one client takes over the operations of the other."""
    workers = list_workers_with_operations(scenario)
    for removed_worker in reversed(workers):
        for receiving_worker in workers:
            if receiving_worker == removed_worker:
                continue
            operations = [
                replace(op, worker=receiving_worker) if op.worker == removed_worker else op
                for op in planned_operations(scenario)
            ]
            yield restrict_scenario_to_operations(scenario, operations)


def generate_scenarios_with_fewer_nodes(scenario: Scenario) -> Iterator[Scenario]:
    """Yields copies of the scenario with fewer nodes, smallest cluster first.

    The copies cover all ways to remove one node, but only some ways to remove several nodes.
    """
    node_ids = scenario.plan.node_ids
    for size in range(1, len(node_ids)):
        subset_limit = len(node_ids) if size == len(node_ids) - 1 else MAX_NODE_SUBSETS_PER_SIZE
        for kept_nodes in islice(combinations(node_ids, size), subset_limit):
            yield restrict_scenario_to_nodes(scenario, kept_nodes)


def restrict_scenario_to_nodes(scenario: Scenario, kept_nodes: Sequence[str]) -> Scenario:
    """Returns the scenario with only these nodes, renamed to n1, n2 and so on.

    The kept nodes keep their clients. The clients of the removed nodes are distributed over the kept nodes.
    """
    node_ids = scenario.plan.node_ids
    new_names = {node: f"n{number}" for number, node in enumerate(kept_nodes, start=1)}
    adapted_faults = [_restrict_fault_to_nodes(fault, node_ids, new_names) for fault in scenario.faults]
    faults = tuple(fault for fault in adapted_faults if fault is not None)
    node_index_by_worker = {}
    for worker in list_workers_with_operations(scenario):
        node = node_ids[worker % len(node_ids)]
        node_index_by_worker[worker] = kept_nodes.index(node) if node in new_names else worker % len(kept_nodes)
    conditions = scenario.conditions
    if conditions.own_limits:
        kept_limits = tuple(conditions.own_limits[node_ids.index(node)] for node in kept_nodes)
        conditions = replace(conditions, own_limits=kept_limits)
    reduced = replace_scenario_fields(scenario, nodes=len(kept_nodes), faults=faults, conditions=conditions)
    return prune_unused_scenario_data(_renumber_workers(reduced, node_index_by_worker))


def _restrict_fault_to_nodes(fault: Fault, old_node_ids: Sequence[str], new_names: dict[str, str]) -> Fault | None:
    """Adapts a fault to a smaller cluster by renaming the nodes that it refers to.

    Returns None if all of the fault's targets were removed, or if the fault waits for an event on a removed node.
    """
    targets = tuple(
        new_names.get(target, target) for target in fault.targets if target in new_names or target not in old_node_ids
    )
    trigger_nodes = [time.node for time in (fault.at, fault.until) if isinstance(time, Trigger) and time.node]
    if (fault.targets and not targets) or any(node not in new_names for node in trigger_nodes):
        return None
    order = tuple(new_names[node] for node in fault.parameters["order"] if node in new_names)
    return replace(
        fault,
        targets=targets,
        parameters={**fault.parameters, "order": order},
        at=_rename_trigger_node(fault.at, new_names),
        until=_rename_trigger_node(fault.until, new_names),
    )


def _rename_trigger_node(time: FaultTime, new_names: dict[str, str]) -> FaultTime:
    if isinstance(time, Trigger) and time.node:
        return replace(time, node=new_names[time.node])
    return time


# --- Simplifying the simulated network, disk and clock parameters ---


def propose_default_sim_parameters(scenario: Scenario) -> list[ScenarioEdit]:
    """Returns functions that each reset one simulator setting, such as the network delay, to its default."""
    defaults, conditions = Conditions(), scenario.conditions
    edits: list[ScenarioEdit] = []
    for name in ("founders", "lost_disks", "own_limits", "by_turns"):
        if getattr(conditions, name):
            edits.append(partial(_replace_conditions, **{name: getattr(defaults, name)}))
    edits += [partial(_use_shared_limits_for_node, index) for index in range(len(conditions.own_limits))]
    sections = ["limits"]
    # A `black_box` scenario imitates a real cluster, so its network, disks and hosts must stay as they are.
    if not scenario.black_box:
        sections += ["network", "disk", "host"]
    for section in sections:
        default_values, values = getattr(defaults, section), getattr(conditions, section)
        changed = [name for name in values.__struct_fields__ if getattr(values, name) != getattr(default_values, name)]
        field_groups = [[name] for name in changed if not name.startswith("election_")]
        # The minimum and the maximum of the election timeout are reset together.
        if election_fields := [name for name in changed if name.startswith("election_")]:
            field_groups.append(election_fields)
        for fields in field_groups:
            resets = {name: getattr(default_values, name) for name in fields}
            edits.append(partial(_replace_in_conditions_section, section, resets))
    return edits


def _replace_conditions(scenario: Scenario, **changes: Any) -> Scenario:
    return replace_scenario_fields(scenario, conditions=replace(scenario.conditions, **changes))


def _use_shared_limits_for_node(node_index: int, scenario: Scenario) -> Scenario:
    node_limits = list(scenario.conditions.own_limits)
    # `node_limits` is empty if the shrinker has already removed all per-node Raft settings.
    if node_limits:
        node_limits[node_index] = scenario.conditions.limits
    return _replace_conditions(scenario, own_limits=tuple(node_limits))


def _replace_in_conditions_section(section: str, changes: dict[str, Any], scenario: Scenario) -> Scenario:
    return _replace_conditions(scenario, **{section: replace(getattr(scenario.conditions, section), **changes)})


# --- Simplifying faults ---


def propose_edits_to_simplify_faults(scenario: Scenario) -> list[ScenarioEdit]:
    """Returns edits that each simplify one aspect of one fault, such as its targets or an optional parameter."""
    fault_edits: list[FaultEdit] = [
        # Remove the deadline (`within`) for the event that triggers the fault. With a deadline, the fault is skipped if
        # the event comes too late.
        partial(_replace_in_start_trigger, within=0),
        _sort_node_order,
        _replace_power_cut_with_kill,
        *(partial(_set_parameter_to_zero, name) for name in IMPAIRMENT_PARAMETERS),
        *(partial(_narrow_to_single_target, target) for target in SINGLE_NODE_TARGETS),
        *(partial(_remove_parameter, name) for name in OPTIONAL_FAULT_PARAMETERS),
    ]
    return _edits_for_each_fault(scenario, fault_edits)


def propose_edits_to_shorten_faults(scenario: Scenario) -> list[list[ScenarioEdit]]:
    """Returns functions that each make one fault of the scenario start earlier or end sooner.

    There is one list for each kind of change, such as "last at most 20 ms". More drastic changes come first.
    """
    fault_edits: list[FaultEdit] = [
        *(partial(_trigger_on_earlier_event, reduce_count) for reduce_count in EVENT_COUNT_REDUCTIONS),
        partial(_replace_in_start_trigger, after=0),
        *(partial(_limit_fault_duration, duration_ns) for duration_ns in SHORTER_DURATIONS_NS),
    ]
    return [_edits_for_each_fault(scenario, [fault_edit]) for fault_edit in fault_edits]


def _edits_for_each_fault(scenario: Scenario, fault_edits: Sequence[FaultEdit]) -> list[ScenarioEdit]:
    """Returns functions that each apply one of `fault_edits` to one fault of a scenario.

    All combinations are included, except those that would leave the fault unchanged.
    """
    return [
        partial(_apply_edit_to_fault, fault.id, fault_edit)
        for fault in scenario.faults
        for fault_edit in fault_edits
        if fault_edit(fault) != fault
    ]


def _apply_edit_to_fault(fault_id: str, fault_edit: FaultEdit, scenario: Scenario) -> Scenario:
    return restrict_scenario_to_faults(
        scenario, [fault_edit(fault) if fault.id == fault_id else fault for fault in scenario.faults]
    )


def _remove_parameter(name: str, fault: Fault) -> Fault:
    if name == "room" and fault.kind == "full":
        # Keep `room`, the number of bytes that still fit on the disk, because a full-disk fault requires it.
        return fault
    return replace(fault, parameters={key: value for key, value in fault.parameters.items() if key != name})


def _replace_power_cut_with_kill(fault: Fault) -> Fault:
    if not FAULT_TYPES[fault.family].cuts_power:
        return fault
    return replace(fault, family="kill", kind="kill")


def _sort_node_order(fault: Fault) -> Fault:
    return replace(fault, parameters={**fault.parameters, "order": tuple(sorted(fault.parameters["order"]))})


def _set_parameter_to_zero(name: str, fault: Fault) -> Fault:
    if not fault.parameters.get(name):
        return fault
    return replace(fault, parameters={**fault.parameters, name: 0})


def _narrow_to_single_target(target: str, fault: Fault) -> Fault:
    if MULTI_NODE_TARGETS.isdisjoint(fault.targets):
        return fault
    return replace(fault, targets=(target,))


def _replace_in_start_trigger(fault: Fault, **changes: int) -> Fault:
    """Returns a copy of the fault in which the given fields of its start trigger are replaced.

    A fault that starts at a fixed time has no trigger, and is returned unchanged.
    """
    if not isinstance(fault.at, Trigger):
        return fault
    return replace(fault, at=replace(fault.at, **changes))


def _trigger_on_earlier_event(reduce_count: Callable[[int], int], fault: Fault) -> Fault:
    if not isinstance(fault.at, Trigger):
        return fault
    return _replace_in_start_trigger(fault, nth=max(1, reduce_count(fault.at.nth)))


def fault_duration_ns(fault: Fault) -> int:
    """Returns the fault's planned duration, or 0 if the duration depends on when an event happens."""
    if isinstance(fault.until, Trigger):
        return fault.until.after if fault.until.on == "installed" else 0
    return fault.until - fault.at if isinstance(fault.at, int) else 0


def _limit_fault_duration(max_duration_ns: int, fault: Fault) -> Fault:
    if fault_duration_ns(fault) <= max_duration_ns:
        return fault
    if isinstance(fault.at, int) and not isinstance(fault.until, Trigger):
        return replace(fault, until=fault.at + max_duration_ns)
    return replace(fault, until=Trigger(on="installed", after=max_duration_ns))


# --- Simplifying times and timeouts ---


def propose_rounding_of_times(scenario: Scenario) -> list[list[ScenarioEdit]]:
    """Returns functions that round the times of a scenario's operations and faults.

    There is one list of functions for each precision, starting with the coarsest.
    """
    rounds: list[list[ScenarioEdit]] = []
    for step_ns in ROUNDING_STEPS_NS:
        operation_edits = [
            partial(_round_operation_time, index, step_ns)
            for index, operation in enumerate(planned_operations(scenario))
            if operation.at % step_ns
        ]
        fault_edits = [partial(_round_fault_time, field, step_ns) for field in ("at", "until")]
        rounds.append([*operation_edits, *_edits_for_each_fault(scenario, fault_edits)])
    return rounds


def _replace_in_operation(index: int, scenario: Scenario, **changes: int) -> Scenario:
    operations = list(planned_operations(scenario))
    operations[index] = replace(operations[index], **changes)
    return replace_scenario_fields(scenario, operations=tuple(operations))


def _round_operation_time(index: int, step_ns: int, scenario: Scenario) -> Scenario:
    rounded_ns = _round_to_multiple(planned_operations(scenario)[index].at, step_ns)
    return _replace_in_operation(index, scenario, at=rounded_ns)


def _round_to_multiple(time_ns: int, step_ns: int) -> int:
    return (time_ns + step_ns // 2) // step_ns * step_ns


def _round_fault_time(field: str, step_ns: int, fault: Fault) -> Fault:
    """Rounds the fault's start ("at") or end ("until") to a multiple of `step_ns`.

    The fault stays unchanged if rounding would leave it no duration.
    """
    time = getattr(fault, field)
    if isinstance(time, Trigger):
        delay_ns = _round_to_multiple(time.after, step_ns)
        # This time is a delay after an event, as in "3 ms after the election". Never round such a delay to zero. A
        # fault that starts at the election and ends 3 ms later would then have no duration.
        if not delay_ns:
            return fault
        rounded = replace(fault, **{field: replace(time, after=delay_ns)})
    else:
        rounded = replace(fault, **{field: _round_to_multiple(time, step_ns)})
    if isinstance(rounded.at, int) and isinstance(rounded.until, int) and rounded.at >= rounded.until:
        return fault
    return rounded


def propose_edits_to_reset_timeouts(scenario: Scenario) -> list[ScenarioEdit]:
    """Returns one function for each operation with custom timeouts. The function resets them to the defaults."""
    deadline_ms, attempt_ms = DEFAULT_PLAN.operation_timeout_ms, DEFAULT_PLAN.attempt_timeout_ms
    return [
        partial(_replace_in_operation, index, deadline_ms=deadline_ms, attempt_ms=attempt_ms)
        for index, operation in enumerate(planned_operations(scenario))
        if (operation.deadline_ms, operation.attempt_ms) != (deadline_ms, attempt_ms)
    ]


# --- Replacing fixed times with event triggers ---


def select_faults_starting_at_fixed_time(scenario: Scenario) -> list[Fault]:
    """Returns the faults that start at a fixed time later than 0."""
    return [fault for fault in scenario.faults if isinstance(fault.at, int) and fault.at > 0]


def generate_scenarios_with_event_trigger(
    scenario: Scenario, fault: Fault, events: Sequence[tuple[int, str]]
) -> Iterator[Scenario]:
    """Yields variants of the scenario in which the fault waits for an event instead of a fixed time.

    Each variant uses one kind of event, such as an election, and picks the last such event shortly before the fault.
    `events` comes from one run of the scenario. It lists (nanoseconds since the start, kind) in time order.
    """
    assert isinstance(fault.at, int), "the fault must start at a fixed time"
    until: FaultTime = fault.until
    if isinstance(until, int):
        until = Trigger(on="installed", after=until - fault.at)
    for kind in TRIGGER_EVENT_KINDS:
        times_ns = [at_ns for at_ns, event_kind in events if event_kind == kind and at_ns <= fault.at]
        if times_ns and fault.at - times_ns[-1] <= MAX_TRIGGER_DELAY_NS:
            trigger = Trigger(on=kind, nth=len(times_ns), after=fault.at - times_ns[-1])
            triggered = replace(fault, at=trigger, until=until)
            yield restrict_scenario_to_faults(
                scenario, [triggered if other.id == fault.id else other for other in scenario.faults]
            )
