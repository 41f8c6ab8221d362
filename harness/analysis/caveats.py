"""Lists the caveats of a run: what it did not test or check, and the checker's warnings. They stand next to a pass."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from splitbrain.checker import Verdict
from splitbrain.harness.adapters.protocol_clients.base import NOT_IN_CLIENT
from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.adapters.store_specific_checks import ExtraCheck
from splitbrain.harness.analysis.durability import describe_untested_durability
from splitbrain.harness.analysis.missed_cuts import describe_idle_cuts
from splitbrain.harness.analysis.oddities import describe_oddities
from splitbrain.harness.analysis.pass_criteria import describe_unread_nodes
from splitbrain.harness.analysis.slumps import SlumpDetector
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import OMISSION_REASON
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.conditions import ConditionKind, ConditionSet
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_fault_kind, get_named_kind
from splitbrain.harness.faults.compound.records import SKIPPED_STEPS_EVIDENCE
from splitbrain.harness.faults.compound.simple_steps import STEPS_MOVE
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import CrashEvidence
from splitbrain.harness.record.fault_history import list_started_faults
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND


def list_caveats_for_any_outcome(log: RunLog) -> list[str]:
    return [*log.caveats, *_describe_failed_faults(log), *_describe_clock_steps(log)]


def list_caveats(log: RunLog, verdicts: Mapping[str, Verdict], slumps: SlumpDetector | None = None) -> list[str]:
    caveats = [*list_caveats_for_any_outcome(log), *_describe_unread_roles(log), *_describe_missing_faults(log)]
    caveats += [*_describe_unfinished_moves(log), *_describe_skipped_steps(log)]
    if reason := log.ending.missed_demand:
        caveats.append(f"the load ended early, since {reason}")
    caveats += _describe_unread_replicas(log)
    caveats += (caveat for _, caveat in _describe_disabled_requests(log))
    caveats += describe_untested_durability(log)
    caveats += describe_idle_cuts(log)
    caveats += describe_oddities(log, slumps or SlumpDetector.from_log(log))
    for workload, verdict in verdicts.items():
        caveats += [f"{workload}: {warning}" for warning in verdict.warnings]
    return list(dict.fromkeys(caveats))


def _describe_failed_faults(log: RunLog) -> Iterator[str]:
    for step in log.faults.steps:
        if step.phase == FaultPhase.FAILED and not step.evidence.get("targets_down"):
            yield f"{step.fault} failed, and was undone: {step.evidence.get('reason')}"


def _describe_clock_steps(log: RunLog) -> Iterator[str]:
    if steps := log.machine.clock_steps:
        first = f"{steps[0].size_ns / SECOND:+.2f} s at {steps[0].at_ns / SECOND:.1f} s"
        more = f", and {format_count(len(steps) - 1, 'more time')}" if len(steps) > 1 else ""
        yield f"the host's clock stepped by {first}{more}; that counts as a clock fault"


def list_search_caveats(log: RunLog) -> list[str]:
    """Returns those caveats of a pass that only say what the search has left out in this run."""
    return [caveat for reason, caveat in _describe_disabled_requests(log) if reason == OMISSION_REASON]


def _describe_disabled_requests(log: RunLog) -> Iterator[tuple[str, str]]:
    """Yields each reason with its caveat."""
    sent = {f for _, f in log.operation_kinds}
    kinds_by_reason: dict[str, list[str]] = {}
    disabled, declared = log.plan.disabled_requests, log.plan.list_request_kinds()
    for kind, reason in disabled.items():
        operation, _, variant = kind.partition(":")
        if variant and (kind not in declared or operation in disabled.keys() - sent):
            continue
        if kind not in sent:  # Another workload may need an operation of the same name.
            kinds_by_reason.setdefault(reason, []).append(kind)
    if kinds_by_reason.pop(NOT_IN_CLIENT, None):
        yield NOT_IN_CLIENT, f"not tested: the kinds of request {NOT_IN_CLIENT}; see `list requests --system ADAPTER`"
    for reason, kinds in kinds_by_reason.items():
        yield reason, f"kinds of request not tested ({reason}): {join_with_and(kinds)}"


def _describe_unread_roles(log: RunLog) -> Iterator[str]:
    if not log.plan.roles:
        return
    responders = {
        log.operations.responders.get(event["op"], event["node"]) for event in log.history if event["type"] == "ok"
    }
    has_unknown_responders = "" in responders
    for role in log.plan.roles:
        may_have_responded = responders.intersection(role.nodes) or (role.serves_clients and has_unknown_responders)
        if role.durable and not may_have_responded:
            yield f"no client read from {role.name}: its data was checked only as far as other roles serve it"


def _describe_unread_replicas(log: RunLog) -> Iterator[str]:
    nodes = [node for node in log.plan.topology.client_nodes if node not in log.final.compared_replicas]
    if ExtraCheck.RAFT_DISKS in get_store_specific_checks(log.plan.system).extra_checks:
        nodes = [node for node in nodes if node in log.nodes.refused_starts]
    if log.final.readers and (description := describe_unread_nodes(log, nodes)):
        yield f"not tested: what each node holds at the end, since {description}"


def _describe_missing_faults(log: RunLog) -> Iterator[str]:
    types_by_reason: dict[str, list[str]] = {}
    for name, reason in log.faults.unsupported_types.items():
        if name not in log.faults.inapplicable_types:
            types_by_reason.setdefault(reason, []).append(name)
    for reason, types in types_by_reason.items():
        yield f"not tested: {join_with_and(types)} faults, which do not work here: {reason}"
    if (refusal := log.faults.disks.refused_access) and not any(refusal in reason for reason in types_by_reason):
        yield f"not tested: some crash points, since {refusal}"
    if avoided := ConditionSet(faults=tuple(name for kind, name in log.plan.avoided if kind == ConditionKind.FAULT)):
        yield f"not tested, to get past earlier failures: {avoided.describe()}"
    if not log.plan.scheduled_faults:
        started_kinds = {get_fault_kind(fault.family, fault.kind) for fault in list_started_faults(log)}
        for name in log.plan.faults:
            if (kind := get_named_kind(name)).fails_writes and kind not in started_kinds:
                yield f"not tested: {name}, which this run did not get to"
        return  # A generated schedule has spare faults, and the coverage says which ones were tried.
    if missed := [fault.id for fault in log.schedule if not _has_taken_effect(log, fault)]:
        faults = format_count(len(log.schedule), "fault")
        yield f"not tested: {len(missed)} of the schedule's {faults} took no effect ({', '.join(missed)})"


def _describe_unfinished_moves(log: RunLog) -> Iterator[str]:
    if CHAOS in log.plan.faults:
        return  # The coverage does not count them as tried.
    ends = [step for step in log.faults.steps if "completed" in step.evidence]
    finished = {log.fault_by_id(step.fault).kind for step in ends if step.evidence["completed"]}
    for move in sorted({log.fault_by_id(step.fault).kind for step in ends} - finished - {STEPS_MOVE}):
        yield f"not tested: the state that compound:{move} aims at, which it never reached"


def _describe_skipped_steps(log: RunLog) -> Iterator[str]:
    for step in log.faults.steps:
        if skipped := [f"`{each}`" for each in step.evidence.get(SKIPPED_STEPS_EVIDENCE, ())]:
            yield f"not tested: the steps of {step.fault} that the cluster's state ruled out: {join_with_and(skipped)}"


def _has_taken_effect(log: RunLog, fault: Fault) -> bool:
    """A crash that only restarted its node, and missed its crash point, does not count."""
    needs_point = FAULT_TYPES[fault.family] is CRASH and log.capabilities.has_crash_points
    step = log.steps_by_phase(fault.id).get(FaultPhase.TOOK_EFFECT)
    return step is not None and (not needs_point or CrashEvidence.from_step(fault, step) is not None)
