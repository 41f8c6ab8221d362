"""Reads the step of a fault that reports no steps of its own, such as a partition."""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_MECHANISM
from splitbrain.harness.faults.network.request import describe_faulty_requests
from splitbrain.harness.faults.step import Effect, FaultStep, find_most_affected_nodes, format_clause
from splitbrain.harness.reports.records import RecordedFault
from splitbrain.harness.reports.text.faults import format_fault_targets
from splitbrain.harness.util.text import join_with_and

PARTIAL_PARTITIONS = frozenset({"flapping", "clients-cut"})  # These do not keep the nodes apart throughout.


def read_simple_steps(fault: RecordedFault) -> list[FaultStep]:
    if fault.phase_time_ns(FaultPhase.INSTALLED) is None or fault.phase_time_ns(FaultPhase.NOT_REACHED) is not None:
        return []
    nodes = tuple(fault.nodes)
    step = FaultStep(fault.id, Effect.CUSTOM, nodes, fault.start_ns, fault.end_ns, "")
    if fault.phase_evidence(FaultPhase.INSTALLED).get("mechanism") == CUSTOM_FAULT_MECHANISM:
        return [replace(step, text=_describe_custom_fault(fault))]
    if fault.phase_time_ns(FaultPhase.NO_EFFECT) is not None and not fault.took_effect:
        return []
    if links := tuple(fault.affected_links):
        return [_classify_network_step(fault, replace(step, nodes=find_most_affected_nodes(links), links=links))]
    if fault.type.damages_files:
        return _list_damage_steps(fault, step)
    effect, text = _classify_node_fault(fault)
    steps = [replace(step, effect=effect, text=text)]
    healed_ns = fault.phase_time_ns(FaultPhase.HEALED)
    # On real nodes, failing syncs end with a power cut.
    if "failed_syncs" in fault.phase_evidence(FaultPhase.TOOK_EFFECT) and healed_ns is not None:
        text = format_clause(nodes, "lost power after the failed syncs")
        steps.append(FaultStep(fault.id, Effect.POWER_CUT, nodes, healed_ns, healed_ns, text))
    return steps


def _list_damage_steps(fault: RecordedFault, step: FaultStep) -> list[FaultStep]:
    """Returns the kill, and the damage unless it was undone because the node did not run with it."""
    kill = replace(step, effect=Effect.KILL, text=format_clause(step.nodes, "was killed"))
    heal_evidence = fault.phase_evidence(FaultPhase.HEALED)
    if heal_evidence.get("reaction") == "the node did not start" and heal_evidence.get("repair") != "none":
        return [kill]
    file = fault.phase_evidence(FaultPhase.TOOK_EFFECT).get("file")
    text = format_clause(step.nodes, f"was restarted with damage in {f'`{file}`' if file else 'a file'}")
    if file:  # A real node is started as soon as the damage is done.
        kill = replace(kill, end_ns=fault.phase_time_ns(FaultPhase.TOOK_EFFECT))
    return [kill, replace(step, effect=Effect.DAMAGE, text=text)]


def _classify_network_step(fault: RecordedFault, step: FaultStep) -> FaultStep:
    text = f"{fault.display_name} began on the links of {join_with_and(step.nodes)}"
    if not fault.type.stops_messages or fault.kind in PARTIAL_PARTITIONS:
        return replace(step, effect=Effect.BAD_LINKS, text=text)
    peers = step.list_affected_peers(step.nodes[0])
    crossing = {link for node in step.nodes for peer in peers for link in ((node, peer), (peer, node))}
    if crossing == set(step.links):
        text = format_clause(step.nodes, f"was cut off from {join_with_and(peers)}")
    else:
        text = f"links were cut ({format_fault_targets(fault)})"
    return replace(step, effect=Effect.CUT_OFF, text=text)


def _classify_node_fault(fault: RecordedFault) -> tuple[Effect, str]:
    fault_type, nodes = fault.type, fault.nodes
    names = join_with_and(sorted(nodes) or ["the cluster"])
    generic = f"{fault.display_name} began on {names}"
    if fault_type.hits_requests:
        return Effect.BAD_REQUESTS, describe_faulty_requests(fault.kind, nodes, fault.resolved, "were")
    if fault_type.rolling:
        return Effect.RESTARTS, generic
    if fault_type.kills_nodes:
        effect = Effect.POWER_CUT if fault_type.cuts_power else Effect.KILL
        return effect, format_clause(nodes, fault_type.down_phrase or f"went down ({fault.display_name})")
    candidates = (
        (fault_type.wipes_nodes, Effect.DAMAGE, format_clause(nodes, "was replaced, with an empty disk")),
        (fault_type.pauses_nodes, Effect.PAUSE, format_clause(nodes, "was paused")),
        (fault_type.fails_disks, Effect.DISK_ERROR, f"the syncs of {names} began to fail"),
        (fault_type.is_control, Effect.DISK_ERROR, generic),
        (fault_type.skews_clocks, Effect.CLOCK, f"the clock of {names} was skewed ({fault.description})"),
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
