"""Names the faults of an experiment's trial with a noun phrase, such as "a power cut of all nodes"."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import SERVING_PHASES, NodePhase
from splitbrain.harness.failures.fault_times import scheduled_start_time_ns
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.crashes.records import parse_crashes_from_fault_parameters
from splitbrain.harness.faults.process.hold_records import describe_places, is_hold_with_kill, list_held_places
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.faults.scheduling.rounds import split_round_from_id
from splitbrain.harness.faults.storage.power import OPT_IN_LABELS
from splitbrain.harness.util.text import join_with_and

# Other fault types are called by their name and label.
PHRASES = {
    "kill": "a kill and restart of {nodes}",
    "stop": "a stop and restart of {nodes}",
    "power": "a power cut of {nodes}",
    "pause": "a pause of {nodes}",
    "partition": "a partition ({label})",
}


def name_faults(faults: Sequence[Fault], plan: Plan, recorded_faults: Sequence[RecordedFault] = ()) -> str:
    """Returns a phrase in the singular. `recorded_faults` say which nodes the faults have hit."""
    recorded_by_id = {split_round_from_id(recorded.id)[0]: recorded for recorded in recorded_faults if recorded.nodes}
    if all(isinstance(fault.at, int) for fault in faults):
        faults = sorted(faults, key=scheduled_start_time_ns)
    first, *others = (_name_fault(fault, plan, recorded_by_id.get(fault.id)) for fault in faults)
    return f"{first} combined with {join_with_and(others)}" if others else first


def name_holds(fault: Fault) -> str | None:
    """Returns None unless the fault holds threads at given places."""
    places = list_held_places([fault])
    if not places:
        return None
    where = describe_places(places)
    if is_hold_with_kill(fault):
        return f"killing a node while a thread is held {where}"
    return f"holding a thread {where}"


def _name_fault(fault: Fault, plan: Plan, recorded: RecordedFault | None) -> str:
    if phrase := name_holds(fault):
        return phrase
    label = describe_fault(fault, has_leader=plan.has_leader)
    if recorded and (point := _describe_simple_crash(fault)):
        return f"a crash and restart of {_name_nodes(fault, plan, recorded.nodes)} ({point})"
    if recorded and fault.family in PHRASES and fault.kind not in OPT_IN_LABELS:
        return PHRASES[fault.family].format(label=label, nodes=_name_nodes(fault, plan, recorded.nodes))
    return f'the fault "{label}"' if fault.family in label else f'the {fault.family} fault "{label}"'


def _describe_simple_crash(fault: Fault) -> str | None:
    """Returns None unless only a serving node dies. To reach other phases, a crash takes further nodes down."""
    if fault.family != "crash" or fault.kind not in {"kill", "power"}:
        return None
    crashes = parse_crashes_from_fault_parameters(fault.parameters)
    if not crashes or any(crash.phase not in {*SERVING_PHASES, NodePhase.RESTART} for crash in crashes):
        return None
    first, *further = crashes
    description = f"{first.method} `{first.point}`"
    if first.phase == NodePhase.RESTART:
        description += " during a restart"
    return f"{description}, then {len(further)} more" if further else description


def _name_nodes(fault: Fault, plan: Plan, nodes: Sequence[str]) -> str:
    """Avoids the name of a replica, because the fault may hit another one in the next run."""
    if len(nodes) == plan.nodes:
        return "all nodes" if plan.nodes > 1 else "the node"
    role = next((role for role in plan.roles if set(nodes) <= set(role.nodes)), None)
    if role and len(nodes) == len(role.nodes):
        return join_with_and(nodes)
    prefix = f"{role.name} " if role else ""
    if len(nodes) > 1:
        return f"{len(nodes)} {prefix}nodes"
    if tuple(fault.targets) == ("leader",) and (role or plan).has_leader:
        return f"the {prefix}leader"
    return f"one {prefix}node"
