"""Defines the scenario, which describes a run completely as data: its plan, environment, faults and operations.

A scenario is generated from a plan and its seed. A run stores its scenario, `replay` runs it again, and `shrink` makes
it smaller. On a deterministic cluster, the same scenario always gives the same run.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.builds import sim_parameters_required_by_bug
from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.analysis.run_log import RunLog, actual_fault_schedule
from splitbrain.harness.cluster import Fault, cluster_capabilities
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.config.random_sim_run import generate_random_sim_run
from splitbrain.harness.faults.catalog import fault_type_of
from splitbrain.harness.faults.membership import MEMBERS
from splitbrain.harness.faults.replace_node import REPLACE
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.faults.snapshot import SHORT_LOG_LIMITS, SNAPSHOT
from splitbrain.harness.faults.triggers import remove_dangling_references
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.search_history import SearchHistory
from splitbrain.harness.sim.env.config import Conditions, HostConditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.bodies import KEY_LIMIT
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.scripted import PlannedOp, planned_ops_from_events

MAX_KEY_BYTES = KEY_LIMIT
DEFAULT_PLAN = Plan()
# With `--faults chaos`, the simulator chooses these settings at random, unless the user has set them.
FIELDS_DRAWN_BY_CHAOS = ("nodes", "seconds", "rate", "concurrency", "workloads")


class Scenario(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All inputs of a run, and for a stored failure also its expected result."""

    plan: Plan
    conditions: Conditions
    faults: tuple[Fault, ...]
    operations: tuple[PlannedOp, ...] | None = None  # With None, the workloads generate the operations during the run.
    strategy: str = ""  # `strategy` names the method by which `--faults chaos` generated the faults, or is empty.
    # The salt is an extra random seed. It varies delays, disks, clocks and timeouts, but not operations or faults.
    salt: int = 0
    # If `black_box` is set, the checks use only the history and the nodes' events, and not the nodes' internal state.
    black_box: bool = msgspec.field(default=False, name="by_lines")
    failure: Failure | None = None  # `failure` is the failure that this scenario is known to produce.
    # `recurrence` is (failed runs, all runs): how often the failure came back when the scenario was run again.
    # The runs that were used to choose this scenario are not counted.
    recurrence: tuple[int, int] = msgspec.field(default=(0, 0), name="recurs")
    # The lines of the summary explain how the failure happens.
    summary: tuple[str, ...] = msgspec.field(default=(), name="story")
    # For a run that lasted longer than planned, `periods` holds three times from its run log.
    # They are (baseline_end_ns, faults_end_ns, planned_faults_end_ns).
    periods: tuple[int, int, int] = (0, 0, 0)


def generate_scenario(plan: Plan, memory: SearchHistory | None = None) -> Scenario:
    """Generates the scenario for a plan from its seed.

    `memory` is the search history: the faults that earlier runs have tried. With `--faults chaos` on real nodes, the
    faults that were tried least are preferred.
    """
    if CHAOS not in plan.faults:
        faults = plan.scheduled_faults or generate_schedule(
            plan.seed, plan.faults, plan.node_ids, plan.baseline_ns, plan.faults_end_ns, plan.time_scale
        )
        return Scenario(plan, default_environment_parameters(plan), faults)
    if cluster_capabilities(plan.cluster).controls_environment:
        return _generate_chaos_with_environment(plan)
    return Scenario(plan, default_environment_parameters(plan), plan_chaos_schedule(plan, memory or SearchHistory()))


def _generate_chaos_with_environment(plan: Plan) -> Scenario:
    """Generates a random simulated scenario: faults, network, disk and clock parameters, and unset run settings."""
    overrides = {
        name: getattr(plan, name)
        for name in FIELDS_DRAWN_BY_CHAOS
        if name in plan.explicit_fields or getattr(plan, name) != getattr(DEFAULT_PLAN, name)
    }
    overrides |= sim_parameters_required_by_bug(plan.build)
    chaos = generate_random_sim_run(plan.seed, plan.strategy, overrides)
    excluded_types = {name.removeprefix("-") for name in plan.faults}
    plan_fields = {name: overrides.get(name, getattr(chaos, name)) for name in FIELDS_DRAWN_BY_CHAOS}
    plan = msgspec.structs.replace(plan, **plan_fields)
    allowed_faults = [fault for fault in chaos.faults if fault.family not in excluded_types]
    conditions = chaos.conditions
    if MEMBERS.name in excluded_types:
        # All nodes must be members from the start, because adding the other nodes would be a membership change too.
        conditions = msgspec.structs.replace(conditions, founders=0)
    faults = remove_dangling_references(allowed_faults, plan.faults_end_ns)
    return Scenario(plan, conditions, faults, strategy=chaos.strategy)


def default_environment_parameters(plan: Plan) -> Conditions:
    """Returns the default parameters of the simulated network, disks, clocks and nodes.

    They are adjusted if one of the plan's faults would otherwise have no effect. For example, snapshot faults need a
    short Raft log.
    """
    fault_types = set() if CHAOS in plan.faults else {fault_type_of(name) for name in plan.faults}
    limits = msgspec.convert(SHORT_LOG_LIMITS, Limits) if SNAPSHOT.name in fault_types else Limits()
    return Conditions(limits=limits, host=HostConditions(incarnations=REPLACE.name in fault_types))


def build_replay_scenario(scenario: Scenario, log: RunLog, failure: Failure | None) -> Scenario:
    """Returns the scenario that repeats a finished run, with its recorded operations and its failure.

    If the run was extended, the scenario has the run's actual length and all of its faults.
    """
    operations = scenario.operations
    if operations is None:
        operations = planned_ops_from_events(log.history)
    has_schedule_changed = log.extended_ns or log.faults_delayed or log.crash_visits
    if has_schedule_changed:
        scenario = msgspec.structs.replace(scenario, faults=actual_fault_schedule(log))
    if log.extended_ns:
        plan = msgspec.structs.replace(scenario.plan, seconds=(scenario.plan.end_ns + log.extended_ns) / SECOND)
        periods = log.baseline_end_ns, log.faults_end_ns, log.planned_faults_end_ns
        scenario = msgspec.structs.replace(scenario, plan=plan, periods=periods)
    return msgspec.structs.replace(scenario, operations=operations, failure=failure)


def encode_scenario(scenario: Scenario) -> bytes:
    """Encodes a scenario as readable JSON, with one fault, operation or line of the summary per line.

    Fields at their defaults are omitted, so that the file shows only what is unusual about the scenario.
    """
    entries = []
    for name, value in _to_builtins_without_defaults(scenario).items():
        if isinstance(value, list) and value:
            items = ",\n  ".join(_compact_json(item) for item in value)
            entries.append(f" {_compact_json(name)}: [\n  {items}\n ]")
        else:
            entries.append(f" {_compact_json(name)}: {_compact_json(value)}")
    return ("{\n" + ",\n".join(entries) + "\n}\n").encode()


def _compact_json(value: Any) -> str:
    return msgspec.json.format(msgspec.json.encode(value), indent=-1).decode()


def _to_builtins_without_defaults(value: Any) -> Any:
    """Converts structs to dicts recursively, and leaves out the fields that have their default values."""
    if isinstance(value, msgspec.Struct):
        return {
            field.encode_name: _to_builtins_without_defaults(getattr(value, field.name))
            for field in msgspec.structs.fields(value)
            if getattr(value, field.name) != field.default
        }
    if isinstance(value, tuple | list):
        return [_to_builtins_without_defaults(item) for item in value]
    if isinstance(value, dict):
        return {key: _to_builtins_without_defaults(item) for key, item in value.items()}
    return value


def decode_scenario(text: bytes) -> Scenario:
    """Decodes a scenario file. Raises `UsageError`, with the position of the error, if the file is not valid."""
    try:
        return msgspec.json.decode(text, type=Scenario)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise UsageError(f"this is not a valid scenario: {error}") from error
