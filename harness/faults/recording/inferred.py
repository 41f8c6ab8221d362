"""Infers steps from the type and the phases of a fault that does one thing, such as a partition."""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import get_fault_kind
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.crashes.records import CRASH_TYPE_NAME, describe_crashes
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_MECHANISM
from splitbrain.harness.faults.descriptions import format_links
from splitbrain.harness.faults.network.request import describe_faulty_requests
from splitbrain.harness.faults.process.stop import STOP
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.faults.step import (
    PREDICATES,
    RECORDING_DELAY_NS,
    Effect,
    FaultStep,
    find_most_affected_nodes,
    format_clause,
)
from splitbrain.harness.util.text import join_with_and

# On real nodes, these may have done something even if Splitbrain could not confirm it. Counters rule out the others.
UNCOUNTED_EFFECTS = frozenset({Effect.CUT_OFF, Effect.PAUSE, Effect.CLOCK, Effect.ADMIN, Effect.CUSTOM})


def infer_steps(fault: RecordedFault) -> list[FaultStep]:
    """A fault that was shown to have no effect has no steps."""
    if fault.family == COMPOUND.name or fault.phase_time_ns(FaultPhase.NOT_REACHED) is not None:
        return []
    if fault.family == CRASH_TYPE_NAME and "parameters" in fault.resolved:  # In the simulator, it is a plain kill.
        return _list_first_start_crashes(fault)
    if fault.phase_time_ns(FaultPhase.INSTALLED) is None or get_fault_kind(fault.family, fault.kind).records_steps:
        return []
    steps = _list_installed_steps(fault)
    if fault.phase_time_ns(FaultPhase.NO_EFFECT) is not None and not fault.took_effect:
        is_real = "mechanism" in fault.phase_evidence(FaultPhase.INSTALLED)
        return [step for step in steps if is_real and step.effect in UNCOUNTED_EFFECTS]
    return steps


def _list_first_start_crashes(fault: RecordedFault) -> list[FaultStep]:
    """Such a crash comes before the run's clock starts, and has the time 0."""
    parameters = fault.resolved["parameters"]
    if parameters.get("phase") != NodePhase.FIRST_START or not fault.took_effect:
        return []
    victim = fault.nodes[0]
    text = str(describe_crashes(victim, parameters))
    return [FaultStep(fault.id, Effect.KILL, (victim,), 0, 0, text, crash_point=parameters.get("point"))]


def _list_installed_steps(fault: RecordedFault) -> list[FaultStep]:
    nodes, evidence = tuple(fault.nodes), fault.phase_evidence(FaultPhase.TOOK_EFFECT)
    # A fault acts before its installation is complete. But one that kills may prepare for seconds.
    requested_ns = fault.phase_time_ns(FaultPhase.REQUESTED)
    start_ns = fault.start_ns if requested_ns is None or fault.type.kills_nodes else requested_ns
    if fault.type.pauses_nodes:  # It waits for a node that is down, and then acts at once.
        start_ns = max(start_ns, fault.start_ns - RECORDING_DELAY_NS)
    step = FaultStep(fault.id, Effect.CUSTOM, nodes, start_ns, fault.end_ns, "")
    if fault.phase_evidence(FaultPhase.INSTALLED).get("mechanism") == CUSTOM_FAULT_MECHANISM:
        return [replace(step, text=_describe_custom_fault(fault))]
    if links := tuple(fault.affected_links):
        return [_classify_network_step(fault, replace(step, nodes=find_most_affected_nodes(links), links=links))]
    if fault.type.damages_files:
        return _list_damage_steps(fault, step)
    effect, text = _classify_node_fault(fault)
    return [replace(step, effect=effect, text=text, is_graceful=fault.type is STOP and "sigkill" not in evidence)]


def _list_damage_steps(fault: RecordedFault, step: FaultStep) -> list[FaultStep]:
    """Returns the kill, and the damage unless it was undone because the node did not run with it."""
    heal_evidence = fault.phase_evidence(FaultPhase.HEALED)
    effect = Effect.POWER_CUT if "flipped" in heal_evidence else Effect.KILL  # The simulator cuts the power.
    kill = replace(step, effect=effect, text=format_clause(step.nodes, PREDICATES[effect]))
    if heal_evidence.get("reaction") == "the node did not start" and heal_evidence.get("repair") != "none":
        return [kill]
    file = fault.phase_evidence(FaultPhase.TOOK_EFFECT).get("file")
    text = format_clause(step.nodes, f"was restarted with damage in {f'`{file}`' if file else 'a file'}")
    if file:  # A real node is started as soon as the damage is done.
        kill = replace(kill, end_ns=fault.phase_time_ns(FaultPhase.TOOK_EFFECT))
    return [kill, replace(step, effect=Effect.DAMAGE, text=text)]


def _classify_network_step(fault: RecordedFault, step: FaultStep) -> FaultStep:
    text = f"{fault.display_name} began on the links of {join_with_and(step.nodes)}"
    if not fault.type.stops_messages or get_fault_kind(fault.family, fault.kind).is_partial:
        return replace(step, effect=Effect.BAD_LINKS, text=text)
    peers = step.list_affected_peers(step.nodes[0])
    crossing = {link for node in step.nodes for peer in peers for link in ((node, peer), (peer, node))}
    if crossing == set(step.links):
        text = format_clause(step.nodes, f"was cut off from {join_with_and(peers)}")
    else:
        text = f"links were cut ({format_links(set(step.links))})"
    return replace(step, effect=Effect.CUT_OFF, text=text)


def _classify_node_fault(fault: RecordedFault) -> tuple[Effect, str]:
    fault_type, nodes = fault.type, fault.nodes
    names = join_with_and(sorted(nodes) or ["the cluster"])
    generic = f"{fault.display_name} began on {names}"
    if fault_type.hits_requests:
        return Effect.BAD_REQUESTS, describe_faulty_requests(fault.kind, nodes, fault.resolved, "were")
    if fault_type.rolling:
        return Effect.RESTARTS, generic
    if fault.phase_evidence(FaultPhase.INSTALLED).get("act") == "stall":  # at a failpoint
        return Effect.SLOWDOWN, generic
    if fault_type.kills_nodes:
        effect = Effect.POWER_CUT if fault_type.cuts_power else Effect.KILL
        return effect, format_clause(nodes, fault_type.down_phrase or f"went down ({fault.display_name})")
    shift = fault.phase_evidence(FaultPhase.INSTALLED).get("shift", fault.description)
    candidates = (
        (
            fault_type.wipes_nodes and fault.took_effect,
            Effect.DAMAGE,
            format_clause(nodes, "was replaced, with an empty disk"),
        ),
        (fault_type.pauses_nodes, Effect.PAUSE, format_clause(nodes, "was paused")),
        (fault_type.fails_disks, Effect.DISK_ERROR, f"the syncs of {names} began to fail"),
        (fault_type.is_control, Effect.DISK_ERROR, generic),
        (fault_type.skews_clocks, Effect.CLOCK, f"the clock of {names} was skewed ({shift})"),
        (fault_type.slows_nodes, Effect.SLOWDOWN, generic),
        (fault_type.select_edges, Effect.BAD_LINKS, generic),
    )
    return next(((effect, text) for applies, effect, text in candidates if applies), (Effect.ADMIN, generic))


def _describe_custom_fault(fault: RecordedFault) -> str:
    text = f"the fault {fault.family} started on {', '.join(fault.nodes)}"
    if observed := fault.phase_evidence(FaultPhase.TOOK_EFFECT).get("observed"):
        return f"{text} ({observed.removesuffix('.')})"
    if reason := fault.phase_evidence(FaultPhase.NO_EFFECT).get("reason"):
        return f"{text}, and did not complete ({reason.removesuffix('.')})"
    return text
