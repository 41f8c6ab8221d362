"""A simulated run as data: cluster, load, world, operations and faults. The same scenario gives the same run.

It is made from a plan: the plan's own schedule under the usual conditions, or, for `chaos`, whatever the seed draws
(`harness/config/sim_chaos.py`). It is what a run keeps, what `replay` runs again and what `shrink` makes smaller.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.analysis.run_log import RunLog, schedule_as_run
from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.config.sim_chaos import draw_chaos
from splitbrain.harness.faults.catalog import fault_type_of
from splitbrain.harness.faults.membership import MEMBERS
from splitbrain.harness.faults.replace_node import REPLACE
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.faults.snapshot import SHORT_LOG_LIMITS, SNAPSHOT
from splitbrain.harness.faults.triggers import remove_dangling_references
from splitbrain.harness.search.memory import SearchMemory
from splitbrain.harness.search.planner import plan_chaos
from splitbrain.harness.sim.env.config import Conditions, HostConditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.raftnode.bodies import KEY_LIMIT
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.scripted import PlannedOp, planned_ops_from_events


class Scenario(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`operations` None: the workloads' generators draw them, as they do in a run that is not a replay."""

    plan: Plan
    conditions: Conditions
    faults: tuple[Fault, ...]
    operations: tuple[PlannedOp, ...] | None = None
    strategy: str = ""  # of chaos; "" elsewhere
    salt: int = 0  # another one is another world (delays, disks, clocks, timeouts) for the same operations and faults
    black_box: bool = msgspec.field(
        default=False, name="by_lines"
    )  # judged as on real clusters, by histories and what nodes tell, and not step by step
    failure: Failure | None = None  # what it is known to come to
    recurrence: tuple[int, int] = msgspec.field(
        default=(0, 0), name="recurs"
    )  # in how many of how many runs that played no part in choosing it, if known
    summary: tuple[str, ...] = msgspec.field(default=(), name="story")  # how, in words
    periods: tuple[int, int, int] = (0, 0, 0)  # calibration_end, faults_end and planned_end of a run that went on


DEFAULTS = Plan()
DEFAULT_LIMITS = Limits()
MAX_KEY_BYTES = KEY_LIMIT  # in bytes
# What chaos draws where the plan leaves it at its default.
DRAWN = ("nodes", "seconds", "rate", "concurrency", "workloads")


def generate_scenario(plan: Plan, memory: SearchMemory | None = None) -> Scenario:
    """Returns the run that a plan and its seed stand for. Chaos draws whatever the plan leaves at its default.

    On real nodes, chaos prefers the faults that were tried least according to `memory`.
    """
    if CHAOS not in plan.faults:
        faults = plan.scheduled_faults or generate_schedule(
            plan.seed, plan.faults, plan.node_ids, plan.baseline_ns, plan.faults_end_ns, plan.time_scale
        )
        return Scenario(plan, default_conditions(plan), faults)
    if plan.cluster != "sim":
        return Scenario(plan, default_conditions(plan), plan_chaos(plan, memory or SearchMemory()))
    wanted = {
        name: getattr(plan, name)
        for name in DRAWN
        if name in plan.explicit_fields or getattr(plan, name) != getattr(DEFAULTS, name)
    }
    bug = BUGS.get(plan.build.removeprefix("bug:"))
    if bug is not None and bug.build.limits.lease_drift:
        # Its clocks are to honour the bound: the bug is to be seen, not they.
        wanted["lease_drift"] = bug.build.limits.lease_drift
    if bug is not None and bug.build.limits.snapshot_entries != DEFAULT_LIMITS.snapshot_entries:
        wanted["compacts"] = True
    chaos = draw_chaos(plan.seed, plan.strategy, wanted)
    without = {name.removeprefix("-") for name in plan.faults}
    drawn = {name: wanted.get(name, getattr(chaos, name)) for name in DRAWN}
    plan = msgspec.structs.replace(plan, **drawn)
    faults = remove_dangling_references(
        [fault for fault in chaos.faults if fault.family not in without], plan.faults_end_ns
    )
    conditions = chaos.conditions
    if MEMBERS.name in without:
        # Else those who wait to be added would change it, too.
        conditions = msgspec.structs.replace(conditions, founders=0)
    return Scenario(plan, conditions, faults, strategy=chaos.strategy)


def default_conditions(plan: Plan) -> Conditions:
    """Returns the usual conditions, changed where a fault would show nothing. Simulated chaos draws its own."""
    families = set() if CHAOS in plan.faults else {fault_type_of(name) for name in plan.faults}
    limits = msgspec.convert(SHORT_LOG_LIMITS, Limits) if SNAPSHOT.name in families else Limits()
    return Conditions(limits=limits, host=HostConditions(incarnations=REPLACE.name in families))


def scenario_as_run(scenario: Scenario, log: RunLog, failure: Failure | None) -> Scenario:
    """The scenario of a run that was made: what its generators drew as data, and what it came to.

    A run that went on beyond its plan is a longer one, with all the faults that it had.
    """
    operations = scenario.operations
    if operations is None:
        operations = planned_ops_from_events(log.history)
    if log.extended_ns or log.faults_delayed or log.crash_visits:  # the schedule has changed during the run
        scenario = msgspec.structs.replace(scenario, faults=schedule_as_run(log))
    if log.extended_ns:
        plan = scenario.plan
        plan = msgspec.structs.replace(plan, seconds=(plan.end_ns + log.extended_ns) / NANOSECONDS)
        periods = log.baseline_end_ns, log.faults_end_ns, log.planned_faults_end_ns
        scenario = msgspec.structs.replace(scenario, plan=plan, periods=periods)
    return msgspec.structs.replace(scenario, operations=operations, failure=failure)


def encode_scenario(scenario: Scenario) -> bytes:
    """A scenario as a file that people read: JSON, one fault, operation or line of the story a line.

    What is at its default is not written: a scenario is about what is odd in it.
    """
    parts = []
    for name, value in _sparse(scenario).items():
        if isinstance(value, list) and value:
            lines = ",\n  ".join(_json(each) for each in value)
            parts.append(f" {_json(name)}: [\n  {lines}\n ]")
        else:
            parts.append(f" {_json(name)}: {_json(value)}")
    return ("{\n" + ",\n".join(parts) + "\n}\n").encode()


def _json(value: Any) -> str:
    return msgspec.json.format(msgspec.json.encode(value), indent=-1).decode()


def _sparse(value: Any) -> Any:
    """Builtins for structs, without the fields that are as they are by default."""
    if isinstance(value, msgspec.Struct):
        fields = msgspec.structs.fields(value)
        given = {field.name: getattr(value, field.name) for field in fields}
        return {field.encode_name: _sparse(given[field.name]) for field in fields if given[field.name] != field.default}
    if isinstance(value, tuple | list):
        return [_sparse(each) for each in value]
    return {name: _sparse(each) for name, each in value.items()} if isinstance(value, dict) else value


def decode_scenario(text: bytes) -> Scenario:
    """Reads what `as_text` or a run wrote. Raises UsageError, with the place, for what is no scenario."""
    try:
        return msgspec.json.decode(text, type=Scenario)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise UsageError(f"this is no scenario: {error}") from error
