"""Whether a scenario that somebody wrote or changed makes sense, and whether Raft must survive it. Pure.

A file can have the right form and still ask for no nodes, an unknown fault, or a moment that never comes. `replay`,
`shrink` and `export` then name the wrong value and what is expected there.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator
from typing import Any

from splitbrain.harness.adapters.builtin.builds import is_valid_build_name
from splitbrain.harness.adapters.builtin.requests import TRANSACTION_STEPS
from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.adapters.return_values import ACCOUNTS
from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.config.plan import (
    CHAOS,
    CLUSTER_TYPES,
    FOLDER_NAME_PATTERN,
    MAX_CONCURRENCY,
    MAX_NODES,
    Plan,
    register_user_workloads,
)
from splitbrain.harness.config.sim_chaos import TRIGGER_EVENT_STRIDES
from splitbrain.harness.driver.loop import RECOVERY_PROBE_KEY
from splitbrain.harness.driver.recorder import TIMELINE_EVENT_KINDS
from splitbrain.harness.driver.scenario import MAX_KEY_BYTES, Scenario
from splitbrain.harness.faults.catalog import FAULT_TYPES, fault_type_of
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.crash_parameters import find_invalid_crash_parameters
from splitbrain.harness.faults.fault_type import NumberParameter
from splitbrain.harness.faults.triggers import CLIENT_EVENT_KINDS, OWN_START_EVENT, TRIGGERING_FAULT_PHASES
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.scripted import PlannedOp

EVENTS = TIMELINE_EVENT_KINDS | CLIENT_EVENT_KINDS | set(TRIGGER_EVENT_STRIDES) | {"durable"}
SYMBOLS = frozenset({"leader", "followers", "one", "minority", "majority", "all", "actor"})
WHOLE = {  # parameters that may be there, whole numbers with (least, most)
    "effects": (0, 2**62),
    "stagger_ns": (0, 86_400_000_000_000),
    "rate_ppm": (-1_000_000, 1_000_000_000),
    "times": (1, 1_000),
    "survives": (0, 2**31),
    "wall_ns": (-(2**62), 2**62),
}
DAY = 86_400
MILLION = 1_000_000
NANOSECONDS_OF_A_DAY = DAY * 1_000_000_000
SHARES = frozenset({"late", "loss", "double"})  # of the conditions
AT_LEAST_ONE = frozenset(
    {"election_min", "election_max", "heartbeat", "entries_per_message", "bytes_per_message", "window", "sector"}
    | {"uncommitted_bytes", "sessions", "request_timeout", "apply_entries"}
)
MOST = 2**62


def _is_transfer(value: Any) -> bool:
    if not isinstance(value, dict) or value.keys() != {"from", "to", "amount"}:
        return False
    return (
        value["from"] in ACCOUNTS
        and value["to"] in ACCOUNTS
        and isinstance(value["amount"], int)
        and value["amount"] >= 0
    )


def _are_steps(value: Any) -> bool:
    return isinstance(value, list) and all(
        isinstance(step, list) and len(step) == 3 and step[0] in tuple(TRANSACTION_STEPS) and isinstance(step[1], str)
        for step in value
    )


VALUES: dict[str, tuple[Callable[[Any], bool], str]] = {
    "cas": (lambda value: isinstance(value, list) and len(value) == 2, "[the expected value, the new one]"),
    "transfer": (
        _is_transfer,
        '{"from": account, "to": account, "amount": whole number}; accounts: ' + ", ".join(ACCOUNTS),
    ),
    "txn": (_are_steps, f"a list of steps, each [{' or '.join(TRANSACTION_STEPS)}, key, value]"),
}
"""Operations whose value has a form, which is expected."""

Problem = tuple[str, object, str]  # where in the scenario, what is there, what is expected


def validate_scenario(scenario: Scenario, name: str) -> Scenario:
    """The scenario itself. Raises UsageError, with the first place that makes no sense, for one that cannot be run."""
    register_user_workloads(scenario.plan)
    for place, value, expected in find_scenario_problems(scenario):
        raise UsageError(f"{name} is not valid: {place} is {value!r}; expected: {expected}")
    return scenario


def require_builtin_store(scenario: Scenario, name: str) -> None:
    """Raises UsageError for a run of another store, which no simulator knows."""
    if scenario.plan.system != BUILTIN:
        raise UsageError(
            f"{name} tested {scenario.plan.system}, and only the built-in Raft store runs in simulated time:"
            f" `{PROGRAM} replay {name} --cluster {scenario.plan.cluster}` repeats it on real nodes"
        )


def find_scenario_problems(scenario: Scenario) -> Iterator[Problem]:
    """Everything that makes no sense, in the order of the file."""
    yield from _of_plan(scenario.plan)
    yield from _of_conditions(scenario)
    faults = [fault.id for fault in scenario.faults]
    for place, fault in enumerate(scenario.faults):
        where = f"faults[{place}]"
        if faults.index(fault.id) != place:
            yield f"{where}.id", fault.id, "an id of its own"
        yield from _of_fault(where, fault, scenario.plan.node_ids, faults)
    owners: dict[str, str] = {}  # of keys: a model judges all that was done to one
    for place, operation in enumerate(scenario.operations or ()):
        yield from _of_operation(f"operations[{place}]", operation, scenario.plan)
        if owners.setdefault(operation.key, operation.workload) != operation.workload:
            yield f"operations[{place}].key", operation.key, f"a key that {owners[operation.key]} does not use"


def explain_unsurvivable_faults(scenario: Scenario) -> str:
    """Why no Raft needs to survive these faults, in a sentence; "" if it must. A disk that lies is a control of its own.

    Rot costs a copy: of three and more, one may go. `harness/sim/env/file_system.py` says why.
    """
    if not _clocks_within(scenario):
        return "lease reads are on, and clocks jump, stop or drift by more than lease_drift"
    rotten = [fault for fault in scenario.faults if fault.family == "rot"]
    if rotten and scenario.plan.nodes < 3:
        return f"bits rot on one of {format_count(scenario.plan.nodes, 'node')}, which is not a minority"
    hit = [target for fault in rotten for target in fault.targets or ("all",)]
    if len(hit) > 1 or set(hit) & {"minority", "majority", "all", "followers"}:
        return f"bits rot on more than one node ({', '.join(hit)})"
    return ""


def _clocks_within(scenario: Scenario) -> bool:
    """Whether any two clocks run alike as far as leases need it: the slower one at no less than so much of the other's rate."""
    conditions = scenario.conditions
    bounds = [each.lease_drift for each in conditions.own_limits or (conditions.limits,) if each.lease_drift]
    drift, bound = conditions.host.drift_ppm, min(bounds, default=MILLION)
    clocks = [fault for fault in scenario.faults if fault.family == "clock"]
    rates = [-drift, drift, *(int(fault.parameters.get("rate_ppm", 0)) for fault in clocks)]
    slowest, fastest = MILLION + min(rates), MILLION + max(rates)
    return not bounds or (
        all(fault.kind == "rate" for fault in clocks) and slowest * MILLION >= fastest * (MILLION - bound)
    )


def _of_plan(plan: Plan) -> Iterator[Problem]:
    yield from _one_of("plan.cluster", plan.cluster, CLUSTER_TYPES)
    yield from _between("plan.nodes", plan.nodes, 1, MAX_NODES)
    if not plan.workloads:
        yield "plan.workloads", plan.workloads, f"at least one of {', '.join(WORKLOADS)}"
    for name in plan.workloads:
        yield from _one_of("plan.workloads", name, WORKLOADS)
    for family in plan.faults:
        yield from _one_of("plan.faults", fault_type_of(family).removeprefix("-"), (*FAULT_TYPES, CHAOS))
    yield from _between("plan.seconds", plan.seconds, 0.001, DAY)
    yield from _between("plan.rate", plan.rate, 0, 100_000)
    yield from _between("plan.concurrency", plan.concurrency, 1, MAX_CONCURRENCY)
    yield from _between("plan.seed", plan.seed, 0, 2**63 - 1)
    yield from _between("plan.operation_timeout_ms", plan.operation_timeout_ms, 1, DAY * 1000)
    yield from _between("plan.attempt_timeout_ms", plan.attempt_timeout_ms, 1, DAY * 1000)
    yield from _between("plan.recovery_seconds", plan.recovery_seconds, 0.001, DAY)
    yield from _between("plan.check_seconds", plan.check_seconds, 0.001, DAY)
    if not FOLDER_NAME_PATTERN.fullmatch(plan.name):
        yield "plan.name", plan.name, "the name of a folder, without slashes and without a dot in front"
    if plan.system == BUILTIN and not is_valid_build_name(plan.build):
        yield "plan.build", plan.build, "current, bug:<one of `list bugs`>, git:<rev> or image:<tag>"


def _of_conditions(scenario: Scenario) -> Iterator[Problem]:
    conditions, nodes = scenario.conditions, scenario.plan.nodes
    if conditions.own_limits and len(conditions.own_limits) != nodes:
        yield (
            "conditions.own_limits",
            f"limits of {len(conditions.own_limits)} nodes",
            f"those of each of the {nodes}, or none",
        )
    parts = [(part, getattr(conditions, part)) for part in ("limits", "network", "disk", "host")]
    parts += [(f"own_limits[{place}]", limits) for place, limits in enumerate(conditions.own_limits)]
    for part, values in parts:
        for name in values.__struct_fields__:
            value, where = getattr(values, name), f"conditions.{part}.{name}"
            if isinstance(value, bool):
                continue
            if name in SHARES:
                yield from _between(where, value, 0, 1)
            else:
                most = 900_000 if name in {"drift_ppm", "lease_drift"} else NANOSECONDS_OF_A_DAY
                yield from _between(where, value, 1 if name in AT_LEAST_ONE else 0, most)
        if "election_min" in values.__struct_fields__ and values.election_min > values.election_max:
            yield f"conditions.{part}.election_min", values.election_min, f"at most election_max, {values.election_max}"
    yield from _between("conditions.founders", conditions.founders, 0, nodes)
    yield from _between("conditions.lost_disks", conditions.lost_disks, 0, nodes)


def _of_fault(where: str, fault: Fault, nodes: Collection[str], faults: Collection[str]) -> Iterator[Problem]:
    yield from _one_of(f"{where}.family", fault.family, FAULT_TYPES)
    family = FAULT_TYPES.get(fault.family)
    if family and family.valid_kinds:
        yield from _one_of(f"{where}.kind", fault.kind, family.valid_kinds)
    for target in fault.targets:
        if target.startswith("$"):
            yield from _one_of(f"{where}.targets", target, [f"${each}" for each in faults])
        else:
            yield from _one_of(f"{where}.targets", target, (*nodes, *sorted(SYMBOLS)))
    yield from _of_parameters(f"{where}.parameters", fault, nodes)
    if family is CRASH:
        for name, value, expected in find_invalid_crash_parameters(fault):
            yield f"{where}.parameters.{name}", value, expected
    for needed in family.parameters if family else ():
        place, value = f"{where}.parameters.{needed.name}", fault.parameters.get(needed.name)
        if needed.kind not in {"", fault.kind}:
            continue
        if isinstance(needed, NumberParameter):
            yield from _between(place, value, needed.minimum, needed.maximum)
        else:
            yield from _one_of(place, value, needed.allowed_values)
    for name, moment in (("at", fault.at), ("until", fault.until)):
        yield from _of_moment(f"{where}.{name}", moment, nodes, faults, own=name == "until")


def _of_parameters(where: str, fault: Fault, nodes: Collection[str]) -> Iterator[Problem]:
    """Those that several families have, or that may be missing."""
    parameters = fault.parameters
    order, least = parameters.get("order"), 2 if fault.kind == "leaders-apart" else 1
    if not _some_of(order, nodes) or len(order or ()) < least:
        some = "at least two" if least == 2 else "some"
        yield f"{where}.order", order, f"{some} of {', '.join(nodes)}, each once, in the order in which they are chosen"
    for name in ("voters", "learners"):
        if name in parameters and not _some_of(parameters[name], nodes):
            yield f"{where}.{name}", parameters[name], f"a list of some of {', '.join(nodes)}, each once"
    for name, (low, high) in WHOLE.items():
        if name in parameters and not isinstance(parameters[name], int):
            yield f"{where}.{name}", parameters[name], f"a whole number from {low:g} to {high:g}"
        yield from _between(f"{where}.{name}", parameters.get(name, low), low, high)
    if not isinstance(parameters.get("hold", False), bool):
        yield f"{where}.hold", parameters["hold"], "true or false"
    yield from _one_of(f"{where}.heir", parameters.get("heir", ""), ("", *nodes))


def _some_of(value: Any, nodes: Collection[str]) -> bool:
    """Whether it is a list of nodes without repeats."""
    return isinstance(value, list | tuple) and all(value.count(node) == 1 and node in nodes for node in value)


def _of_moment(
    where: str, moment: FaultTime, nodes: Collection[str], faults: Collection[str], *, own: bool
) -> Iterator[Problem]:
    if not isinstance(moment, Trigger):
        yield from _between(where, moment, 0, NANOSECONDS_OF_A_DAY)
        return
    fault, colon, phase = moment.on.rpartition(":")
    if colon:
        yield from _one_of(f"{where}.on", phase, TRIGGERING_FAULT_PHASES)
        yield from _one_of(f"{where}.on", fault, faults)
    else:
        yield from _one_of(f"{where}.on", moment.on, EVENTS | ({OWN_START_EVENT} if own else frozenset()))
    if moment.node:
        yield from _one_of(f"{where}.node", moment.node, nodes)
    yield from _between(f"{where}.nth", moment.nth, 1, MOST)
    yield from _between(f"{where}.after", moment.after, 0, NANOSECONDS_OF_A_DAY)
    yield from _between(f"{where}.within", moment.within, 0, NANOSECONDS_OF_A_DAY)


def _of_operation(where: str, operation: PlannedOp, plan: Plan) -> Iterator[Problem]:
    yield from _between(f"{where}.at", operation.at, 0, NANOSECONDS_OF_A_DAY)
    yield from _between(f"{where}.worker", operation.worker, 0, plan.concurrency - 1)
    yield from _one_of(f"{where}.workload", operation.workload, plan.workloads)
    if operation.workload in WORKLOADS:
        yield from _one_of(f"{where}.f", operation.f, WORKLOADS[operation.workload].kinds)
    if not 1 <= len(operation.key.encode()) <= MAX_KEY_BYTES or operation.key == RECOVERY_PROBE_KEY:
        yield f"{where}.key", operation.key, f"a key of 1 to {MAX_KEY_BYTES} bytes that is not {RECOVERY_PROBE_KEY!r}"
    fits, expected = VALUES.get(operation.f, (lambda _: True, ""))
    if not fits(operation.value):
        yield f"{where}.value", operation.value, expected
    for name in ("deadline_ms", "attempt_ms"):
        yield from _between(f"{where}.{name}", getattr(operation, name), 0, DAY * 1000)


def _one_of(where: str, value: Any, known: Collection[str]) -> Iterator[Problem]:
    if value not in known:
        yield where, value, f"one of {', '.join(sorted(known))}" if known else "nothing: there is none"


def _between(where: str, value: Any, least: float, most: float) -> Iterator[Problem]:
    """A number; NaN is between nothing."""
    number = isinstance(value, int | float) and not isinstance(value, bool)
    if not number or not math.isfinite(value) or not least <= value <= most:
        yield where, value, f"a number from {least:g} to {most:g}"
