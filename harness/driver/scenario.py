"""Defines the scenario, which describes a run completely as data: its plan, environment, faults and operations.

A scenario is generated from a plan and its seed. A run stores its scenario, `replay` runs it again, and `shrink` makes
it smaller. On a deterministic cluster, the same scenario always gives the same run.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

import msgspec

from splitbrain.harness.adapters.builtin.builds import get_simulator_overrides_for_bug
from splitbrain.harness.cluster import Fault, cluster_capabilities
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.random_sim_run import generate_random_sim_run
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.failure import Failure, identify_primary
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.faults.admin.members import MEMBERS
from splitbrain.harness.faults.admin.replace import REPLACE
from splitbrain.harness.faults.admin.snapshot import SHORT_LOG_LIMITS, SNAPSHOT
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.scheduling.rounds import repeat_faults
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.faults.scheduling.triggers import drop_references_to_removed_faults
from splitbrain.harness.record.fault_history import build_fault_schedule_for_replay
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.follow_ups import prepare_follow_ups
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.simenv.environment_parameters import Conditions, HostConditions
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.bodies import KEY_LIMIT
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.generator import GENERATOR_VERSION
from splitbrain.workloads.scripted_load import PlannedOp, extract_operations_to_replay

SCENARIO_VERSION = 2
MAX_KEY_BYTES = KEY_LIMIT
DEFAULT_PLAN = Plan()
# In the simulator, `--faults chaos` picks random values for these settings, unless the user has set them.
FIELDS_DRAWN_BY_CHAOS = ("nodes", "seconds", "rate", "concurrency", "workloads")


class Scenario(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Holds all inputs of a run. A scenario that was saved from a failed run also holds the expected failure."""

    plan: Plan
    conditions: Conditions
    faults: tuple[Fault, ...]
    operations: tuple[PlannedOp, ...] | None = None  # With None, the workloads generate the operations during the run.
    strategy: str = ""  # `strategy` names the method by which `--faults chaos` generated the faults, or is empty.
    # `salt` is a second random seed. It changes simulated timing and disk behavior, but not operations or faults.
    salt: int = 0
    # If `black_box` is set, the checks use only the history and the nodes' events, and not the nodes' internal state.
    black_box: bool = msgspec.field(default=False, name="by_lines")
    failure: FailedCheck | None = None  # `failure` is the failure that this scenario is known to produce.
    # How reliably the scenario fails: (3, 5) means that 3 of 5 reruns failed. The reruns take place after shrinking has
    # finished. Runs during shrinking would inflate the rate, because the shrinker keeps the scenarios that happened to
    # fail.
    recurrence: tuple[int, int] = msgspec.field(default=(0, 0), name="recurs")
    # `summary` explains the failure to a human reader, line by line.
    summary: tuple[str, ...] = msgspec.field(default=(), name="story")
    # A run can last longer than planned. So that a replay can follow the same timeline, this holds three timestamps of
    # the original run: the start of its period of faults, the actual end of that period, and the planned end. The
    # planned end is 0 unless the period was extended.
    periods: tuple[int, int, int] = (0, 0, 0)
    # The version of the generators that create the operations, unless `operations` lists them.
    generator_version: Annotated[int, msgspec.Meta(ge=1, le=GENERATOR_VERSION)] = 1
    round_ns: int = 0  # If this is set, the faults repeat with this period.
    signature: str = ""  # of the failure, if it is known
    version: Annotated[int, msgspec.Meta(ge=1, le=SCENARIO_VERSION)] = SCENARIO_VERSION


def unroll_rounds(scenario: Scenario) -> Scenario:
    """Returns an equivalent scenario that lists the faults of every round."""
    if not scenario.round_ns:
        return scenario
    plan = scenario.plan
    faults = repeat_faults(scenario.faults, scenario.round_ns, scenario.periods[1] or plan.faults_end_ns)
    if CHAOS not in plan.faults:
        plan = msgspec.structs.replace(plan, scheduled_faults=faults)
    return msgspec.structs.replace(scenario, plan=plan, faults=faults, round_ns=0)


def generate_scenario(plan: Plan, search_history: SearchHistory | None = None) -> Scenario:
    """Generates the scenario for a plan from its seed.

    `search_history` lists the faults that earlier runs have tried. With `--faults chaos` on real nodes, the
    faults that were tried least are preferred.
    """
    capabilities = cluster_capabilities(plan.cluster)
    if CHAOS not in plan.faults:
        faults = plan.scheduled_faults or generate_schedule(
            plan.seed,
            plan.faults,
            plan.topology,
            plan.baseline_ns,
            plan.faults_end_ns,
            plan.time_scale,
            on_real_nodes=not capabilities.runs_nodes_in_process,
            version=plan.schedule_version,
        )
    elif capabilities.controls_environment:
        return _generate_chaos_with_environment(plan)
    else:
        faults = prepare_follow_ups(plan, plan_chaos_schedule(plan, search_history or SearchHistory()))
    return Scenario(plan, default_simulator_parameters(plan), faults, generator_version=GENERATOR_VERSION)


def _generate_chaos_with_environment(plan: Plan) -> Scenario:
    """Generates a random scenario for the simulator, including the behavior of its network, disks and clocks.

    Settings such as the number of nodes are random too, unless the user has set them.
    """
    overrides = {
        name: getattr(plan, name)
        for name in FIELDS_DRAWN_BY_CHAOS
        if name in plan.explicit_fields or getattr(plan, name) != getattr(DEFAULT_PLAN, name)
    }
    overrides |= get_simulator_overrides_for_bug(plan.build)
    chaos = generate_random_sim_run(plan.seed, plan.strategy, overrides)
    excluded_types = {name.removeprefix("-") for name in plan.faults}
    plan_fields = {name: overrides.get(name, getattr(chaos, name)) for name in FIELDS_DRAWN_BY_CHAOS}
    plan = msgspec.structs.replace(plan, **plan_fields)
    allowed_faults = [fault for fault in chaos.faults if fault.family not in excluded_types]
    conditions = chaos.conditions
    if MEMBERS.name in excluded_types:
        # Membership changes are turned off, so all nodes must be members from the start. `founders` is the number of
        # initial members, and 0 is a special value for "all nodes".
        conditions = msgspec.structs.replace(conditions, founders=0)
    faults = drop_references_to_removed_faults(allowed_faults, plan.faults_end_ns)
    return Scenario(plan, conditions, faults, strategy=chaos.strategy, generator_version=GENERATOR_VERSION)


def default_simulator_parameters(plan: Plan) -> Conditions:
    """Returns the default parameters of the simulated network, disks, clocks and nodes.

    They are adjusted to the planned faults where necessary. For example, with snapshot faults the nodes keep only a few
    log entries after a snapshot, so that a lagging node needs the snapshot to catch up.
    """
    fault_types = set() if CHAOS in plan.faults else {parse_fault_type_from_name(name) for name in plan.faults}
    limits = msgspec.convert(SHORT_LOG_LIMITS, Limits) if SNAPSHOT.name in fault_types else Limits()
    return Conditions(limits=limits, host=HostConditions(incarnations=REPLACE.name in fault_types))


def build_replay_scenario(
    scenario: Scenario, log: RunLog, failure: FailedCheck | None, findings: Sequence[Finding] = ()
) -> Scenario:
    """Returns a scenario that replays a finished run, with the same operations and the expected failure.

    The scenario describes what actually happened. If the run was extended beyond its planned end, the extra time and
    the extra faults are included.
    """
    operations = scenario.operations
    if operations is None:
        operations = extract_operations_to_replay(log.history)
    has_schedule_changed = log.times.extended_ns or log.faults.were_delayed or log.faults.crash_visits
    if has_schedule_changed:
        scenario = msgspec.structs.replace(scenario, faults=build_fault_schedule_for_replay(log))
    if log.times.extended_ns:
        plan = msgspec.structs.replace(scenario.plan, seconds=(scenario.plan.end_ns + log.times.extended_ns) / SECOND)
        periods = log.times.baseline_end_ns, log.times.faults_end_ns, log.times.planned_faults_end_ns
        scenario = msgspec.structs.replace(scenario, plan=plan, periods=periods)
    plan = msgspec.structs.replace(scenario.plan, job_key=None, alias_namings=())
    return record_failure(msgspec.structs.replace(scenario, plan=plan, operations=operations), failure, findings)


def record_failure(scenario: Scenario, failure: FailedCheck | None, findings: Sequence[Finding]) -> Scenario:
    primary = identify_primary(findings) or Failure("")
    return msgspec.structs.replace(scenario, failure=failure, signature=primary.signature)


def encode_scenario(scenario: Scenario) -> bytes:
    """Encodes a scenario as readable JSON, with one fault, operation or line of the summary per line.

    Fields at their defaults are omitted, so that the file shows only what is unusual about the scenario.
    """
    entries = []
    for name, value in (_to_builtins_without_defaults(scenario) | {"version": scenario.version}).items():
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
