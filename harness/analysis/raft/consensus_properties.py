"""Summarizes which textbook properties of consensus a run has shown, such as agreement and validity.

The summary is saved as `checks/promises.json` for people to read. It mostly repeats what stricter checks have found.

Only one of the properties can make a run fail: a node that is cut off from the majority must not acknowledge new
updates. If the built-in store does so, the run fails even if the history is linearizable. Other stores only get a note,
because they may accept such updates by design, for example with a fixed primary.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.checker import rules as anomalies
from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.analysis.raft.invariants import RaftCheck
from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.diagnosis.anomalies import REMOVED_TWICE
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.network.partition import PARTITION, SYMMETRIC_PARTITION_KINDS
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import REGISTER_MODELS

PROPERTIES_FILE = "checks/promises.json"
MINORITY_WRITE_RULE = "consistency-over-availability"
# The built-in store's longest election timeout. For a slower store, it is multiplied by that store's `time_scale`.
ELECTION_TIMEOUT_SECONDS = 0.6
LIST_MODELS = frozenset({"append"})
UPDATE_FUNCTIONS = frozenset({"write", "put", "cas", "append", "delete"})
TERM_AND_LOG_RULES = frozenset(
    {"election-safety", "log-matching", "leader-completeness", "leader-append-only", "vote-quorum", "one-vote-a-term"}
)
# The rules, or else the checks, whose violation breaks a property.
VIOLATIONS_BY_PROPERTY = {
    "agreement": {anomalies.DIVERGED, anomalies.REORDERED, "state-machine-safety", "same-state", Check.REPLICAS},
    "validity": {anomalies.INVENTED},
    "durability": {anomalies.LOST, anomalies.LOST_WRITE, "lost", "durability"},
    "exactly-once": {anomalies.TWICE, "exactly-once"},
}
# The checks whose violation leaves a property open. The simple tests here cannot tell a stale read from a loss, for
# example, and see only some of the keys.
DOUBTS_BY_PROPERTY = {
    "agreement": {Check.HISTORY},
    "durability": {Check.HISTORY},
    "bounded-recovery": {Check.EXIT, Check.LIVENESS},
}


class ConsensusProperty(msgspec.Struct, frozen=True):
    """Holds the result for one property.

    Attributes:
        holds: Whether the property held, or None if the run has no evidence either way.
        evidence: How much was checked, or what violated the property.
    """

    name: str
    description: str = msgspec.field(name="says")
    holds: bool | None
    evidence: str = msgspec.field(name="seen")


class PairedOperation(msgspec.Struct, frozen=True):
    """Pairs the invocation of an operation with its completion. `node` is the node that responded."""

    workload: str
    f: str
    key: str
    argument: Any
    result: Any
    type: str
    node: str
    start_ns: int
    end_ns: int
    attempt_count: int

    @property
    def is_update(self) -> bool:
        return self.f in UPDATE_FUNCTIONS

    @property
    def is_successful_read(self) -> bool:
        return self.f in {"read", "get"} and self.type == "ok"


OperationsByObject = dict[tuple[str, str], list[PairedOperation]]
"""Maps each (workload, key) to the operations on that object."""


def evaluate_consensus_properties(log: RunLog, raft: RaftCheck, *, requires_majority: bool) -> list[ConsensusProperty]:
    """Checks the consensus properties, such as agreement and validity, for one run.

    `requires_majority` is true if the store must replicate each update to a majority before acknowledging it.
    """
    operations = list(_pair_operations(log.history))
    objects: OperationsByObject = {}
    for operation in operations:
        objects.setdefault((operation.workload, operation.key), []).append(operation)
    registers_and_lists = _select_objects_by_model(objects, REGISTER_MODELS | LIST_MODELS)
    lists = _select_objects_by_model(objects, LIST_MODELS)
    results = [
        _evaluate_agreement(registers_and_lists if log.plan.promises == LINEARIZABLE else {}, raft),
        _evaluate_validity(registers_and_lists),
        _evaluate_termination(log, operations),
        _evaluate_minority_writes(log, operations, requires_majority=requires_majority),
        _evaluate_durability(log, lists),
        _evaluate_exactly_once(lists, operations),
        _evaluate_terms_and_logs(raft),
        _evaluate_bounded_recovery(log),
    ]
    violations = [finding for finding in log.findings if finding.is_store_failure]
    return [_defer_to_violations(result, violations) for result in results]


def _defer_to_violations(result: ConsensusProperty, violations: Sequence[Finding]) -> ConsensusProperty:
    """Corrects a result that would contradict what the stricter checks have found."""
    for violation in violations:
        if violation.part == REMOVED_TWICE and result.name == "exactly-once" and result.holds is not False:
            result = msgspec.structs.replace(result, holds=None, evidence=violation.headline)
        elif not {violation.rule, violation.check}.isdisjoint(VIOLATIONS_BY_PROPERTY.get(result.name, ())):
            evidence = result.evidence if result.holds is False else violation.lines[0]
            return msgspec.structs.replace(result, holds=False, evidence=evidence)
    if any(violation.check in DOUBTS_BY_PROPERTY.get(result.name, ()) for violation in violations):
        return msgspec.structs.replace(result, holds=None, evidence="the violation of this run leaves it open")
    return result


def find_write_acked_by_minority(log: RunLog) -> str | None:
    """Describes the first update that a node acknowledged while it was in a minority, or returns None."""
    if next(_find_minority_periods(log), None) is None:
        return None
    result = _evaluate_minority_writes(log, list(_pair_operations(log.history)), requires_majority=True)
    return result.evidence if result.holds is False else None


def _pair_operations(history: Iterable[Mapping[str, Any]]) -> Iterator[PairedOperation]:
    """Pairs the invocations in a history with their completions, and yields the resulting operations.

    An operation that never completed gets the type `info`, because it may have taken effect.
    """
    open_invocations: dict[int, Mapping[str, Any]] = {}
    for event in history:
        if event["type"] == "invoke":
            open_invocations[event["process"]] = event
        elif (invocation := open_invocations.pop(event["process"], None)) is not None:
            yield PairedOperation(
                workload=event["workload"],
                f=event["f"],
                key=event["key"],
                argument=invocation["value"],
                result=event["value"],
                type=event["type"],
                node=event.get("node", ""),
                start_ns=invocation["t"],
                end_ns=event["t"],
                attempt_count=max(1, len(event.get("attempts", ()))),
            )
    for invocation in open_invocations.values():
        yield PairedOperation(
            workload=invocation["workload"],
            f=invocation["f"],
            key=invocation["key"],
            argument=invocation["value"],
            result=invocation["value"],
            type="info",
            node="",
            start_ns=invocation["t"],
            end_ns=invocation["t"],
            attempt_count=1,
        )


def _select_objects_by_model(objects: OperationsByObject, models: Collection[str]) -> OperationsByObject:
    """Returns the operations of the workloads that are checked against one of `models`, grouped by key.

    Workloads that promise only a weak guarantee, such as eventual consistency, are left out.
    """
    selected: OperationsByObject = {}
    for (workload_name, key), operations in objects.items():
        workload = WORKLOADS[workload_name]
        if workload.model in models and not workload.eventual and not workload.promise:
            selected[workload_name, key] = operations
    return selected


def _build_property_result(
    name: str, description: str, *, checked_count: int, violation: str | None, summary: str
) -> ConsensusProperty:
    """Returns the result for one property of consensus: violated, held, or unknown if nothing was checked."""
    if violation:
        return ConsensusProperty(name, description, holds=False, evidence=violation)
    return ConsensusProperty(name, description, holds=True if checked_count else None, evidence=summary)


def _describe_first_violation(raft: RaftCheck, rules: Collection[str]) -> str | None:
    return next((f"{finding.rule}: {finding.evidence}" for finding in raft.findings if finding.rule in rules), None)


def _list_elements(result: Any) -> list[Any]:
    """Returns the result of a read if it is a list, or [] if a faulty store has returned something else."""
    return result if isinstance(result, list) else []


# --- The properties ---
# Values are compared by their repr, because they may be unhashable.


def _evaluate_agreement(objects: OperationsByObject, raft: RaftCheck) -> ConsensusProperty:
    """Checks that all nodes return the same value for a key after its last update."""
    compared_key_count = 0
    violation = None
    for (_, key), operations in objects.items():
        updates = [operation for operation in operations if operation.is_update]
        if any(update.type == "info" for update in updates):
            # Skip this key. An update with an unknown outcome could take effect between two reads, so even correct
            # nodes might disagree.
            continue
        last_update_ns = max((update.end_ns for update in updates), default=0)
        results_by_node = {
            read.node: read.result for read in operations if read.is_successful_read and read.start_ns > last_update_ns
        }
        if len(results_by_node) > 1:
            compared_key_count += 1
        results = list(results_by_node.values())
        if violation is None and any(result != results[0] for result in results):
            violation = f"{key} was read differently at {join_with_and(sorted(results_by_node))} after its last update"
    summary = f"{format_count(compared_key_count, 'key')} read with the same value from several nodes at the end"
    if raft.commits:
        summary += f"; the logs agree at {format_count(raft.commits, 'commit')}"
    return _build_property_result(
        "agreement",
        "all nodes decide the same",
        checked_count=compared_key_count + raft.commits,
        violation=violation or _describe_first_violation(raft, {"state-machine-safety"}),
        summary=summary,
    )


def _evaluate_validity(objects: OperationsByObject) -> ConsensusProperty:
    """Checks that reads return only values that some client has written."""
    read_count = 0
    violation = None
    for (_, key), operations in objects.items():
        written_values = {
            repr(update.argument[1] if update.f == "cas" else update.argument)
            for update in operations
            if update.is_update
        }
        for read in operations:
            if not read.is_successful_read or read.result is None:
                continue
            read_count += 1
            values = read.result if isinstance(read.result, list) else [read.result]
            invented_values = [value for value in values if repr(value) not in written_values]
            if invented_values and violation is None:
                violation = f"{key} was read as {invented_values[0]!r}, which nobody had written"
    return _build_property_result(
        "validity",
        "only values that a client has proposed are decided",
        checked_count=read_count,
        violation=violation,
        summary=f"{format_count(read_count, 'read')} of values that clients wrote",
    )


def _evaluate_termination(log: RunLog, operations: Sequence[PairedOperation]) -> ConsensusProperty:
    """Checks that every node responds after the last fault has healed.

    For the reads at the end of the run, a redirect to another node counts as a response.
    """
    name, description = "termination", "once the faults are over, every node responds"
    # A simulated run stops as soon as an invariant is violated. So it is unknown whether the nodes would have responded
    # after the last fault.
    if log.capabilities.is_deterministic and log.findings_of_checks(Check.INVARIANT):
        return ConsensusProperty(name, description, holds=None, evidence="the run ended when a node broke a rule")
    healed_ns = max((step.at for step in log.faults.steps if step.phase == FaultPhase.HEALED), default=0)
    if not log.ending.completed:
        return ConsensusProperty(name, description, holds=None, evidence="the run stopped before its end")
    if not healed_ns:
        return ConsensusProperty(name, description, holds=None, evidence="no fault ended in this run")

    operations_after_heal = [operation for operation in operations if operation.end_ns > healed_ns]
    first_response_ns: dict[str, int] = {}
    for operation in operations_after_heal:
        if operation.type != "info":
            first_response_ns.setdefault(operation.node, operation.end_ns)
    if log.final.read_count:
        silent_nodes = {node for _, node in log.final.unresponsive_nodes}
    else:
        # The final reads were skipped, because the cluster never recovered. So use the ordinary operations to find the
        # unresponsive nodes: those that got requests after the last fault had healed, and responded to none.
        contacted_nodes = {operation.node for operation in operations_after_heal if operation.node}
        silent_nodes = contacted_nodes - first_response_ns.keys()
    violation = None
    if silent_nodes:
        violation = f"{', '.join(sorted(silent_nodes))} did not respond after the last fault"

    delay_seconds = (max(first_response_ns.values(), default=healed_ns) - healed_ns) / SECOND
    timeouts = delay_seconds / (ELECTION_TIMEOUT_SECONDS * log.plan.time_scale)
    summary = f"all responded within {delay_seconds:.2f} s of the last fault, {timeouts:.1f} election timeouts"
    redirecting_nodes = [
        node for node in log.plan.node_ids if node not in {*first_response_ns, *log.nodes.refused_starts}
    ]
    if log.final.read_count and redirecting_nodes:
        summary += f"; {join_with_and(redirecting_nodes)} sent clients to other nodes"
    return _build_property_result(
        name, description, checked_count=len(first_response_ns), violation=violation, summary=summary
    )


def _evaluate_minority_writes(
    log: RunLog, operations: Sequence[PairedOperation], *, requires_majority: bool
) -> ConsensusProperty:
    """Checks that no node both received and acknowledged an update while it was cut off from the majority."""
    description = "a node without a majority refuses updates rather than diverge"
    updates = [update for update in operations if update.is_update and not WORKLOADS[update.workload].eventual]
    rejected_count = 0
    violation = None
    for start_ns, end_ns, minority in _find_minority_periods(log):
        for update in updates:
            if update.node not in minority or update.start_ns < start_ns or update.end_ns > end_ns:
                continue
            if update.type != "ok":
                rejected_count += 1
            elif violation is None:
                violation = (
                    f"{update.node} acknowledged {update.f} of {update.key} at {update.end_ns / SECOND:.3f} s,"
                    f" cut off with {format_nodes(sorted(minority - {update.node}))}"
                    f" from the majority since {start_ns / SECOND:.3f} s"
                )
    if violation and not requires_majority:
        evidence = f"this store works in another way, or is broken: {violation}"
        return ConsensusProperty(MINORITY_WRITE_RULE, description, holds=None, evidence=evidence)
    return _build_property_result(
        MINORITY_WRITE_RULE,
        description,
        checked_count=rejected_count,
        violation=violation,
        summary=f"{format_count(rejected_count, 'update')} refused or unanswered where there was no majority",
    )


def _find_minority_periods(log: RunLog) -> Iterator[tuple[int, int, frozenset[str]]]:
    """Yields (start, end, nodes) for each period in which a group of nodes was certainly cut off from a majority.

    Yields nothing for runs in which the cluster's membership may change, including all runs with `--faults chaos`. It
    is then unknown which nodes form a majority.
    """
    if not log.times.baseline_end_ns or any(FAULT_TYPES[fault.family].changes_membership for fault in log.schedule):
        return
    # On a real cluster, a partition takes time to install. So count it only from the moment at which connectivity
    # checks confirmed it.
    start_phase = FaultPhase.INSTALLED if log.capabilities.installs_faults_instantly else FaultPhase.TOOK_EFFECT
    for fault in log.schedule:
        if fault.family != PARTITION.name or fault.kind not in SYMMETRIC_PARTITION_KINDS:
            continue
        steps = {step.phase: step for step in log.faults.steps if step.fault == fault.id}
        if start_phase not in steps or FaultPhase.HEALED not in steps:
            continue
        nodes = fault.parameters["order"]
        end_ns = _earliest_heal_start_ns(fault, steps[FaultPhase.HEALED].at)
        for component in _find_connected_components(nodes, steps[FaultPhase.INSTALLED].resolved.get("edges", ())):
            if len(component) * 2 <= len(nodes):
                yield steps[start_phase].at, end_ns, component


def _earliest_heal_start_ns(fault: Fault, healed_ns: int) -> int:
    """Returns the earliest time at which the harness may have begun to heal a fault.

    Healing finished at `healed_ns`, and is assumed to take at most one second. The result is therefore one second
    before `healed_ns`, or the fault's planned end, whichever comes first.
    """
    if isinstance(fault.until, int):
        return min(healed_ns - SECOND, fault.until)
    return healed_ns - SECOND


def _find_connected_components(nodes: Iterable[str], blocked_edges: Iterable[Edge]) -> Iterator[frozenset[str]]:
    """Yields the groups of nodes that can reach each other, directly or not, over links that are open both ways."""
    blocked = {(source, to) for source, to in blocked_edges}
    unvisited = set(nodes)
    while unvisited:
        component = set[str]()
        stack = [min(unvisited)]
        while stack:
            node = stack.pop()
            component.add(node)
            stack += [
                peer
                for peer in sorted(unvisited - component)
                if (node, peer) not in blocked and (peer, node) not in blocked
            ]
        unvisited -= component
        yield frozenset(component)


def _evaluate_durability(log: RunLog, lists: OperationsByObject) -> ConsensusProperty:
    """Checks that the last read of each list contains all appends that were acknowledged before it."""
    kept_count = 0
    violation = None
    for (_, key), operations in lists.items():
        reads = [operation for operation in operations if operation.is_successful_read]
        if not reads:
            continue
        last_read = max(reads, key=lambda read: read.start_ns)
        final_elements = {repr(element) for element in _list_elements(last_read.result)}
        for append in operations:
            if append.f != "append" or append.type != "ok" or append.end_ns >= last_read.start_ns:
                continue
            if repr(append.argument) in final_elements:
                kept_count += 1
            elif violation is None:
                violation = f"{append.argument} was acknowledged in {key}, and the last read of it lacks it"
    summary = f"{format_count(kept_count, 'acknowledged append')} in the last reads"
    if outage_count := _count_total_outages(log):
        summary += f", through {format_count(outage_count, 'moment')} with all nodes down"
    return _build_property_result(
        "durability",
        "what was acknowledged is never lost",
        checked_count=kept_count,
        violation=violation,
        summary=summary,
    )


def _count_total_outages(log: RunLog) -> int:
    """Counts the faults that took down all nodes at once. Returns 0 for a single-node cluster."""
    node_count = len(log.plan.node_ids)
    if node_count <= 1:
        return 0
    outage_ids = {fault.id for fault in log.schedule if FAULT_TYPES[fault.family].keeps_nodes_down}
    return sum(
        len(step.resolved.get("nodes", ())) == node_count
        for step in log.faults.steps
        if step.phase == FaultPhase.INSTALLED and step.fault in outage_ids
    )


def _evaluate_exactly_once(lists: OperationsByObject, operations: Sequence[PairedOperation]) -> ConsensusProperty:
    """Checks that no read of a list contains an element twice."""
    read_count = 0
    violation = None
    for (_, key), list_operations in lists.items():
        for read in list_operations:
            if not read.is_successful_read or not read.result:
                continue
            read_count += 1
            elements = _list_elements(read.result)
            if violation is None and len({repr(element) for element in elements}) < len(elements):
                violation = f"{key} was read with an element twice"
    retried_count = sum(update.is_update and update.type == "ok" and update.attempt_count > 1 for update in operations)
    summary = (
        f"{format_count(read_count, 'read')} of lists without an element twice;"
        f" {format_count(retried_count, 'update')} sent more than once"
    )
    return _build_property_result(
        "exactly-once",
        "a repeated request takes effect once",
        checked_count=read_count,
        violation=violation,
        summary=summary,
    )


def _evaluate_terms_and_logs(raft: RaftCheck) -> ConsensusProperty:
    summary = "the nodes write no protocol events"
    if raft.leaders:
        summary = (
            f"{format_count(raft.leaders, 'leader')} elected, no two in one term;"
            f" {format_count(raft.commits, 'commit')} compared"
        )
        if raft.disks:
            disks = format_count(raft.disks, "disk")
            summary += f"; at the end {disks} had the same log up to index {raft.committed[0]:,}"
    return _build_property_result(
        "terms-and-logs",
        "one leader per term, and logs that agree wherever they have the same entry",
        checked_count=raft.leaders,
        violation=_describe_first_violation(raft, TERM_AND_LOG_RULES),
        summary=summary,
    )


def _evaluate_bounded_recovery(log: RunLog) -> ConsensusProperty:
    """Reports how long killed nodes took to serve again after their restart."""
    name, description = "bounded-recovery", "a node that was down soon serves again"
    recovery_seconds = []
    for fault in log.schedule:
        times_ns = {step.phase: step.at for step in log.faults.steps if step.fault == fault.id}
        if FAULT_TYPES[fault.family].kills_nodes and {FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED} <= times_ns.keys():
            recovery_seconds.append((times_ns[FaultPhase.HEAL_CONFIRMED] - times_ns[FaultPhase.HEALED]) / SECOND)
    if not recovery_seconds:
        return ConsensusProperty(name, description, holds=None, evidence="no recovery of a killed node was measured")
    evidence = f"after {format_count(len(recovery_seconds), 'outage')}"
    # Mention the recovery time only if it is above 0. In a simulated run it is always 0, because a node counts as
    # recovered as soon as its fault heals.
    if max(recovery_seconds):
        evidence += f", within {max(recovery_seconds):.1f} s"
    return ConsensusProperty(name, description, holds=True, evidence=evidence)
