"""Validates a scenario that a user has written or edited.

A well-formed file can still ask for zero nodes, an unknown fault, or an event that never occurs. In that case `replay`,
`shrink` and `export` print which value is invalid, and what is expected instead.

This module also detects faults that would break even a correct Raft implementation.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from splitbrain.harness.adapters.builtin.builds import is_valid_build_option_value
from splitbrain.harness.adapters.builtin.operation_http_requests import TRANSACTION_STEPS
from splitbrain.harness.adapters.clients.results import ACCOUNTS
from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.config.custom_fault_names import may_be_custom_fault
from splitbrain.harness.config.node_counts import MAX_NODES
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.random_sim_faults import TRIGGER_EVENT_STRIDES
from splitbrain.harness.config.spec import (
    CHAOS,
    CLUSTER_TYPES,
    FOLDER_NAME_PATTERN,
    MAX_CONCURRENCY,
    register_user_workloads,
)
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.disk.damage_targets import ANY_FILE
from splitbrain.harness.disk.file_damage import DamageKind
from splitbrain.harness.driver.loop_state import RECOVERY_PROBE_KEY
from splitbrain.harness.driver.recorder import TIMELINE_EVENT_KINDS
from splitbrain.harness.driver.scenario import MAX_KEY_BYTES, Scenario
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.failures.fault_times import has_fixed_times
from splitbrain.harness.faults.catalog import FAULT_TYPES, parse_fault_type_from_name, yield_names_to_custom_faults
from splitbrain.harness.faults.fault_type import FaultType, NumberParameter
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.scheduling.rounds import FORMER_LEADER_PARAMETER, ROUND_SUFFIX
from splitbrain.harness.faults.scheduling.triggers import (
    CLIENT_EVENT_KINDS,
    FINAL_READS_EVENT,
    OWN_START_EVENT,
    TRIGGERING_FAULT_PHASES,
)
from splitbrain.harness.faults.storage.rot import BIT_ROT, can_corrupt_arbitrary_file
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.topology import MULTI_NODE_TARGETS, SYMBOLIC_TARGETS
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.scripted_load import PlannedOp

DAY_SECONDS = 86_400
DAY_MS = DAY_SECONDS * 1_000
DAY_NS = DAY_SECONDS * SECOND
PARTS_PER_MILLION = 1_000_000
MAX_DRIFT_PPM = 900_000
MAX_INTEGER = 2**62

TRIGGER_EVENTS = TIMELINE_EVENT_KINDS | CLIENT_EVENT_KINDS | set(TRIGGER_EVENT_STRIDES) | {EventKind.DURABLE}
# If a fault has one of these optional parameters, its value must be an integer in the range (minimum, maximum).
INTEGER_PARAMETER_RANGES = {
    "effects": (0, MAX_INTEGER),
    "stagger_ns": (0, DAY_NS),
    "grace_ns": (0, DAY_NS),
    "seed": (0, MAX_INTEGER),
    "rate_ppm": (-1_000_000, 1_000_000_000),
    "times": (1, 1_000),
    "survives": (0, 2**31),
    "torn_bytes": (0, MAX_INTEGER),
    "wall_ns": (-MAX_INTEGER, MAX_INTEGER),
}
PROBABILITY_CONDITIONS = frozenset({"late", "loss", "double"})
DRIFT_CONDITIONS = frozenset({"drift_ppm", "lease_drift"})
POSITIVE_CONDITIONS = frozenset(
    {"election_min", "election_max", "heartbeat", "entries_per_message", "bytes_per_message", "window", "sector"}
    | {"uncommitted_bytes", "sessions", "request_timeout", "apply_entries"}
)


class ScenarioProblem(NamedTuple):
    """Describes one invalid value, with its path in the scenario, such as `faults[0].at`."""

    path: str
    value: object
    expected: str


def validate_scenario(scenario: Scenario, source_name: str) -> Scenario:
    """Validates the scenario, loads the workload files that it names, and returns the scenario.

    Raises `UsageError` at the first invalid value.
    """
    register_user_workloads(scenario.plan)
    yield_names_to_custom_faults(scenario.plan.custom_faults)
    if problem := next(find_scenario_problems(scenario), None):
        raise UsageError(
            f"{source_name} is not valid: {problem.path} is {problem.value!r}; expected: {problem.expected}"
        )
    return scenario


def require_builtin_store(scenario: Scenario, source_name: str) -> None:
    """Raises `UsageError` unless the scenario tests the built-in store, which is the only one that can be simulated."""
    plan = scenario.plan
    if plan.system != BUILTIN:
        raise UsageError(
            f"{source_name} tested {plan.system}, and only the built-in Raft store runs in simulated time:"
            f" `{PROGRAM} replay {source_name} --cluster {plan.cluster}` repeats it on real nodes"
        )


# --- Faults that Raft does not have to survive ---


def explain_unsurvivable_faults(scenario: Scenario) -> str | None:
    """Returns the reason why the scenario's faults could break even a correct Raft, or None if they cannot.

    For example, Raft survives bit rot only if it hits one node out of at least three; see
    `harness/simenv/file_system.py`.

    One such fault is deliberately not reported: a disk that lies about fsync. Its very purpose is to break the store,
    to show that the checks detect lost data.
    """
    if not _are_clocks_safe_for_leases(scenario):
        return "lease reads are on, and clocks jump, stop or drift by more than lease_drift"
    rot_faults = [fault for fault in scenario.faults if FAULT_TYPES[fault.family].damages_files]
    if rot_faults and scenario.plan.nodes < 3:
        return f"bits rot on one of {format_count(scenario.plan.nodes, 'node')}, which is not a minority"
    rot_targets = [target for fault in rot_faults for target in fault.targets or ("all",)]
    if len(rot_targets) > 1 or MULTI_NODE_TARGETS.intersection(rot_targets):
        return f"bits rot on more than one node ({', '.join(rot_targets)})"
    return None


def _are_clocks_safe_for_leases(scenario: Scenario) -> bool:
    """Returns whether the scenario's clocks are accurate enough for lease reads. Always True without leases.

    A lease is safe only if all nodes measure its duration about equally. So no clock may jump or stop, and the rates of
    the slowest and the fastest clock may differ by at most the Raft setting `lease_drift`.
    """
    conditions = scenario.conditions
    node_limits = conditions.own_limits or (conditions.limits,)
    allowed_drifts_ppm = [limits.lease_drift for limits in node_limits if limits.lease_drift]
    if not allowed_drifts_ppm:
        return True
    clock_faults = [fault for fault in scenario.faults if FAULT_TYPES[fault.family].skews_clocks]
    if any(fault.kind != "rate" for fault in clock_faults):
        return False
    drifts_ppm = [-conditions.host.drift_ppm, conditions.host.drift_ppm]
    drifts_ppm += [int(fault.parameters.get("rate_ppm", 0)) for fault in clock_faults]
    slowest_rate = PARTS_PER_MILLION + min(drifts_ppm)
    fastest_rate = PARTS_PER_MILLION + max(drifts_ppm)
    return slowest_rate * PARTS_PER_MILLION >= fastest_rate * (PARTS_PER_MILLION - min(allowed_drifts_ppm))


# --- Invalid values ---


def find_scenario_problems(scenario: Scenario) -> Iterator[ScenarioProblem]:
    """Yields all invalid values of the scenario, in the order in which they appear in its file."""
    yield from _find_plan_problems(scenario.plan)
    yield from _find_condition_problems(scenario)
    fault_ids = [fault.id for fault in scenario.faults]
    for index, fault in enumerate(scenario.faults):
        if fault_ids.index(fault.id) != index:
            yield ScenarioProblem(f"faults[{index}].id", fault.id, "a unique id")
        if not may_be_custom_fault(fault.family, scenario.plan.system):
            yield from _expect_one_of(f"faults[{index}].family", fault.family, FAULT_TYPES)
        yield from _find_fault_problems(f"faults[{index}]", fault, scenario.plan.node_ids, fault_ids)
        yield from _find_role_problems(f"faults[{index}].parameters", fault, scenario.plan)
    yield from _find_round_problems(scenario)
    # Two workloads must not share a key, because all operations on a key are checked against a single data model.
    workload_by_key: dict[str, str] = {}
    for index, operation in enumerate(scenario.operations or ()):
        yield from _find_operation_problems(f"operations[{index}]", operation, scenario.plan)
        key_owner = workload_by_key.setdefault(operation.key, operation.workload)
        if key_owner != operation.workload:
            yield ScenarioProblem(f"operations[{index}].key", operation.key, f"a key that {key_owner} does not use")


def _find_round_problems(scenario: Scenario) -> Iterator[ScenarioProblem]:
    if not scenario.round_ns:
        return
    yield from _expect_in_range("round_ns", scenario.round_ns, SECOND, DAY_NS)
    yield from _expect_in_range("periods[1]", scenario.periods[1], 0, DAY_NS)
    for index, fault in enumerate(scenario.faults):
        if not has_fixed_times(fault):
            yield ScenarioProblem("round_ns", scenario.round_ns, f"0, because faults[{index}] has a trigger")
        if ROUND_SUFFIX.search(fault.id):
            yield ScenarioProblem(f"faults[{index}].id", fault.id, "an id without the number of a round")


def _find_plan_problems(plan: Plan) -> Iterator[ScenarioProblem]:
    yield from _expect_one_of("plan.cluster", plan.cluster, CLUSTER_TYPES)
    yield from _expect_in_range("plan.nodes", plan.nodes, 1, MAX_NODES)
    if not plan.workloads:
        yield ScenarioProblem("plan.workloads", plan.workloads, f"at least one of {', '.join(WORKLOADS)}")
    for workload in plan.workloads:
        yield from _expect_one_of("plan.workloads", workload, WORKLOADS)
    for fault_name in plan.faults:
        fault_type = parse_fault_type_from_name(fault_name).removeprefix("-")
        if not may_be_custom_fault(fault_type, plan.system):
            yield from _expect_one_of("plan.faults", fault_type, (*FAULT_TYPES, CHAOS))
    yield from _expect_in_range("plan.seconds", plan.seconds, 0.001, DAY_SECONDS)
    yield from _expect_in_range("plan.rate", plan.rate, 0, 100_000)
    yield from _expect_in_range("plan.concurrency", plan.concurrency, 1, MAX_CONCURRENCY)
    yield from _expect_in_range("plan.seed", plan.seed, 0, 2**63 - 1)
    yield from _expect_in_range("plan.operation_timeout_ms", plan.operation_timeout_ms, 1, DAY_MS)
    yield from _expect_in_range("plan.attempt_timeout_ms", plan.attempt_timeout_ms, 1, DAY_MS)
    yield from _expect_in_range("plan.recovery_seconds", plan.recovery_seconds, 0.001, DAY_SECONDS)
    yield from _expect_in_range("plan.check_seconds", plan.check_seconds, 0.001, DAY_SECONDS)
    if not FOLDER_NAME_PATTERN.fullmatch(plan.name):
        yield ScenarioProblem("plan.name", plan.name, "a folder name without slashes and without a leading dot")
    if plan.system == BUILTIN and not is_valid_build_option_value(plan.build):
        yield ScenarioProblem("plan.build", plan.build, "current, bug:<one of `list bugs`>, git:<rev> or image:<tag>")


def _find_condition_problems(scenario: Scenario) -> Iterator[ScenarioProblem]:
    conditions, node_count = scenario.conditions, scenario.plan.nodes
    if conditions.own_limits and len(conditions.own_limits) != node_count:
        yield ScenarioProblem(
            "conditions.own_limits",
            f"limits of {len(conditions.own_limits)} nodes",
            f"limits for each of the {node_count} nodes, or none",
        )
    for section in ("limits", "network", "disk", "host"):
        yield from _find_condition_section_problems(f"conditions.{section}", getattr(conditions, section))
    for index, limits in enumerate(conditions.own_limits):
        yield from _find_condition_section_problems(f"conditions.own_limits[{index}]", limits)
    yield from _expect_in_range("conditions.founders", conditions.founders, 0, node_count)
    yield from _expect_in_range("conditions.lost_disks", conditions.lost_disks, 0, node_count)


def _find_condition_section_problems(path: str, section: Any) -> Iterator[ScenarioProblem]:
    """Checks that all numbers in one group of simulator settings, such as the network settings, are in range."""
    for name in section.__struct_fields__:
        value = getattr(section, name)
        if not isinstance(value, bool):
            yield from _expect_in_range(f"{path}.{name}", value, *_allowed_condition_range(name))
    if "election_min" in section.__struct_fields__ and section.election_min > section.election_max:
        expected = f"at most election_max, {section.election_max}"
        yield ScenarioProblem(f"{path}.election_min", section.election_min, expected)


def _allowed_condition_range(name: str) -> tuple[int, int]:
    if name in PROBABILITY_CONDITIONS:
        return 0, 1
    if name in DRIFT_CONDITIONS:
        return 0, MAX_DRIFT_PPM
    if name in POSITIVE_CONDITIONS:
        return 1, DAY_NS
    return 0, DAY_NS


def _find_fault_problems(
    path: str, fault: Fault, nodes: Collection[str], fault_ids: Collection[str]
) -> Iterator[ScenarioProblem]:
    fault_type = FAULT_TYPES.get(fault.family)
    if fault_type and fault_type.valid_kinds:
        yield from _expect_one_of(f"{path}.kind", fault.kind, fault_type.valid_kinds)
    for target in fault.targets:
        if target.startswith("$"):
            yield from _expect_one_of(f"{path}.targets", target, [f"${fault_id}" for fault_id in fault_ids])
        else:
            yield from _expect_one_of(f"{path}.targets", target, (*nodes, *SYMBOLIC_TARGETS))
    yield from _find_common_parameter_problems(f"{path}.parameters", fault, nodes)
    if fault_type is BIT_ROT and can_corrupt_arbitrary_file(fault):
        yield from _find_file_damage_problems(path, fault)
    if fault_type:
        yield from _find_type_specific_parameter_problems(f"{path}.parameters", fault, fault_type)
    start_events = TRIGGER_EVENTS | {FINAL_READS_EVENT} if fault_type is KILL else TRIGGER_EVENTS
    yield from _find_fault_time_problems(f"{path}.at", fault.at, nodes, fault_ids, start_events)
    end_events = TRIGGER_EVENTS | {OWN_START_EVENT}
    yield from _find_fault_time_problems(f"{path}.until", fault.until, nodes, fault_ids, end_events)


def _find_role_problems(path: str, fault: Fault, plan: Plan) -> Iterator[ScenarioProblem]:
    if ROLE_PARAMETER not in fault.parameters:
        return
    name, order = fault.parameters[ROLE_PARAMETER], fault.parameters.get("order")
    yield from _expect_one_of(f"{path}.{ROLE_PARAMETER}", name, [role.name for role in plan.roles])
    role_nodes = [node for role in plan.roles if role.name == name for node in role.nodes]
    if isinstance(order, list | tuple) and not any(node in order for node in role_nodes):
        yield ScenarioProblem(f"{path}.order", order, f"a list that includes a node of the role {name}")


def _find_common_parameter_problems(path: str, fault: Fault, nodes: Collection[str]) -> Iterator[ScenarioProblem]:
    """Validates a fault's optional parameters, and the parameters that are common to several fault types."""
    parameters, node_list = fault.parameters, ", ".join(nodes)
    order = parameters.get("order")
    min_count, quantity = (2, "at least two") if fault.kind == "leaders-apart" else (1, "some")
    if not _is_list_of_distinct_nodes(order, nodes) or len(order or ()) < min_count:
        expected = f"{quantity} of {node_list}, each once, in the order in which they are chosen"
        yield ScenarioProblem(f"{path}.order", order, expected)
    for name in ("voters", "learners"):
        if name in parameters and not _is_list_of_distinct_nodes(parameters[name], nodes):
            yield ScenarioProblem(f"{path}.{name}", parameters[name], f"a list of some of {node_list}, each once")
    for name, (minimum, maximum) in INTEGER_PARAMETER_RANGES.items():
        if name not in parameters:
            continue
        if not isinstance(parameters[name], int):
            yield ScenarioProblem(f"{path}.{name}", parameters[name], f"an integer from {minimum:g} to {maximum:g}")
        yield from _expect_in_range(f"{path}.{name}", parameters[name], minimum, maximum)
    if not isinstance(parameters.get("hold", False), bool):
        yield ScenarioProblem(f"{path}.hold", parameters["hold"], "true or false")
    for name in ("heir", FORMER_LEADER_PARAMETER):
        yield from _expect_one_of(f"{path}.{name}", parameters.get(name, ""), ("", *nodes))


def _find_type_specific_parameter_problems(path: str, fault: Fault, fault_type: FaultType) -> Iterator[ScenarioProblem]:
    for name, value, expected in fault_type.find_invalid_parameters(fault):
        yield ScenarioProblem(f"{path}.{name}", value, expected)
    for parameter in fault_type.parameters:
        if parameter.kind and parameter.kind != fault.kind:
            continue
        value = fault.parameters.get(parameter.name)
        if isinstance(parameter, NumberParameter):
            yield from _expect_in_range(f"{path}.{parameter.name}", value, parameter.minimum, parameter.maximum)
        else:
            yield from _expect_one_of(f"{path}.{parameter.name}", value, parameter.allowed_values)


def _find_file_damage_problems(path: str, fault: Fault) -> Iterator[ScenarioProblem]:
    yield from _expect_one_of(f"{path}.kind", fault.kind, [kind.value for kind in DamageKind])
    yield from _expect_in_range(f"{path}.parameters.place", fault.parameters.get("place", 0), 0, 1)
    pattern = fault.parameters.get("file", ANY_FILE)
    if not isinstance(pattern, str) or not PurePosixPath(pattern).parts or pattern.startswith("/"):
        expected = f"a pattern for paths in the data folder, such as *.wal, or {ANY_FILE} for any file"
        yield ScenarioProblem(f"{path}.parameters.file", pattern, expected)


def _is_list_of_distinct_nodes(value: Any, nodes: Collection[str]) -> bool:
    return isinstance(value, list | tuple) and all(value.count(node) == 1 and node in nodes for node in value)


def _find_fault_time_problems(
    path: str, time: FaultTime, nodes: Collection[str], fault_ids: Collection[str], allowed_events: Collection[str]
) -> Iterator[ScenarioProblem]:
    if not isinstance(time, Trigger):
        yield from _expect_in_range(path, time, 0, DAY_NS)
        return
    fault_id, colon, phase = time.on.rpartition(":")
    if colon:
        yield from _expect_one_of(f"{path}.on", phase, TRIGGERING_FAULT_PHASES)
        yield from _expect_one_of(f"{path}.on", fault_id, fault_ids)
    else:
        yield from _expect_one_of(f"{path}.on", time.on, allowed_events)
    if time.node:
        yield from _expect_one_of(f"{path}.node", time.node, nodes)
    yield from _expect_in_range(f"{path}.nth", time.nth, 1, MAX_INTEGER)
    yield from _expect_in_range(f"{path}.after", time.after, 0, DAY_NS)
    yield from _expect_in_range(f"{path}.within", time.within, 0, DAY_NS)


def _is_cas_value(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2


def _is_transfer_value(value: Any) -> bool:
    if not isinstance(value, dict) or value.keys() != {"from", "to", "amount"}:
        return False
    has_known_accounts = value["from"] in ACCOUNTS and value["to"] in ACCOUNTS
    return has_known_accounts and isinstance(value["amount"], int) and value["amount"] >= 0


def _is_transaction_value(value: Any) -> bool:
    return isinstance(value, list) and all(
        isinstance(step, list) and len(step) == 3 and step[0] in tuple(TRANSACTION_STEPS) and isinstance(step[1], str)
        for step in value
    )


VALUE_FORMATS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "cas": (_is_cas_value, "[the expected value, the new one]"),
    "transfer": (
        _is_transfer_value,
        '{"from": account, "to": account, "amount": integer}; accounts: ' + ", ".join(ACCOUNTS),
    ),
    "txn": (_is_transaction_value, f"a list of steps, each [{' or '.join(TRANSACTION_STEPS)}, key, value]"),
}
"""Maps an operation's name to a function that validates its value, and to the format that error messages show."""


def _find_operation_problems(path: str, operation: PlannedOp, plan: Plan) -> Iterator[ScenarioProblem]:
    yield from _expect_in_range(f"{path}.at", operation.at, 0, DAY_NS)
    yield from _expect_in_range(f"{path}.worker", operation.worker, 0, plan.concurrency - 1)
    yield from _expect_one_of(f"{path}.workload", operation.workload, plan.workloads)
    if operation.workload in WORKLOADS:
        yield from _expect_one_of(f"{path}.f", operation.f, WORKLOADS[operation.workload].kinds)
    if not 1 <= len(operation.key.encode()) <= MAX_KEY_BYTES or operation.key == RECOVERY_PROBE_KEY:
        expected = f"a key of 1 to {MAX_KEY_BYTES} bytes that is not {RECOVERY_PROBE_KEY!r}"
        yield ScenarioProblem(f"{path}.key", operation.key, expected)
    if operation.f in VALUE_FORMATS:
        is_valid_value, expected = VALUE_FORMATS[operation.f]
        if not is_valid_value(operation.value):
            yield ScenarioProblem(f"{path}.value", operation.value, expected)
    yield from _expect_in_range(f"{path}.deadline_ms", operation.deadline_ms, 0, DAY_MS)
    yield from _expect_in_range(f"{path}.attempt_ms", operation.attempt_ms, 0, DAY_MS)


def _expect_one_of(path: str, value: Any, allowed_values: Collection[str]) -> Iterator[ScenarioProblem]:
    if value not in allowed_values:
        expected = f"one of {', '.join(sorted(allowed_values))}" if allowed_values else "nothing: there is none"
        yield ScenarioProblem(path, value, expected)


def _expect_in_range(path: str, value: Any, minimum: float, maximum: float) -> Iterator[ScenarioProblem]:
    """Yields a problem unless the value is a finite number in the range. Booleans do not count as numbers."""
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if not is_number or not math.isfinite(value) or not minimum <= value <= maximum:
        yield ScenarioProblem(path, value, f"a number from {minimum:g} to {maximum:g}")
