"""Finds where and when a run's primary violation happened: the facts that its story is told about."""

from __future__ import annotations

from enum import Enum, auto

import msgspec

from splitbrain.checker import rules
from splitbrain.checker.fate.record import Anomaly, Event, Fate
from splitbrain.checker.leases.anomalies import EXPIRED_EARLY
from splitbrain.checker.watches.anomalies import ALGORITHM as WATCH_ALGORITHM
from splitbrain.harness.analysis.divergence import is_ambiguous_revision
from splitbrain.harness.analysis.liveness import FIRST_START_RULE
from splitbrain.harness.analysis.symptoms import SAME_TIME_NS
from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.event_kinds import EXIT_EVENTS
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.counterexample import find_violating_operation, list_counterexample_operations
from splitbrain.harness.reports.leader_history import find_latest_election
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections


class Symptom(Enum):
    WRONG_STATE = auto()  # lost or diverged data, and all anomalies that are not listed here
    STALE_READ = auto()
    EXTRA_EFFECT = auto()  # An update took effect twice, or although it had failed.
    WATCH = auto()
    NODE_FAILURE = auto()  # an exit, a logged error, a broken invariant of the protocol, or a replica that differs
    NO_PROGRESS = auto()


SYMPTOM_BY_ANOMALY = {
    Anomaly.STALE: Symptom.STALE_READ,
    Anomaly.DUPLICATED: Symptom.EXTRA_EFFECT,
    Anomaly.FAILED_UPDATE: Symptom.EXTRA_EFFECT,
}


class Incident(msgspec.Struct, frozen=True):
    """A violation that came about between `start_ns` and `end_ns`, and showed at the node `witness`, if known."""

    symptom: Symptom
    start_ns: int
    end_ns: int
    witness: str
    finding: Finding | None = None
    update: RecordedOperation | None = None  # the update whose effect is missing, or should be
    last_good: RecordedOperation | None = None
    first_wrong: RecordedOperation | None = None
    fate: Fate | None = None
    error: str = ""  # what a failed node has said about its failure
    writer: str = ""  # the node that took the update, if known

    @property
    def intact_until_ns(self) -> int:
        """Returns until when the witness is known to have had the value, or else the start."""
        if self.last_good and self.last_good.node == self.witness:
            return max(self.start_ns, self.last_good.start_ns)
        return self.start_ns


def find_incident(run: RunFiles) -> Incident | None:
    """Returns None if the run has no violation, or if nothing is known about its time."""
    finding = find_primary_violation(run.findings)
    if wrong := find_violating_operation(run):
        return _build_response_incident(run, finding, wrong)
    if finding is None or finding.check == Check.HISTORY or finding.rule == FIRST_START_RULE:
        return None
    if finding.check == Check.LIVENESS:
        return _build_liveness_incident(run, finding)
    if finding.at_ns is not None:
        return build_node_incident(run, finding, finding.node, finding.at_ns)
    if broken := run.broken_invariant:
        return build_node_incident(run, finding, broken.node or finding.node, broken.at_ns)
    return None


def focus_on_finding(run: RunFiles, finding: Finding) -> RunFiles:
    """Returns the run as if `finding` were its only violation."""
    metadata = {**run.metadata, "findings": msgspec.to_builtins([finding])}
    return msgspec.structs.replace(run, metadata=metadata, checks=run.checks if finding.check == Check.HISTORY else [])


def find_onset(run: RunFiles, incident: Incident) -> Incident | None:
    """Returns the earlier moment at which the revisions of diverged replicas first disagreed, if there is one."""
    symptoms = run.symptoms
    finding = incident.finding
    differing_keys = {symptom.key for symptom in symptoms if symptom.check == Check.REPLICAS}
    if finding is None:
        return None
    if finding.rule != rules.DIVERGED and not (finding.rule == rules.REFUSED and finding.key in differing_keys):
        return None
    times_ns = [symptom.at_ns for symptom in symptoms if is_ambiguous_revision(symptom) and symptom.at_ns is not None]
    onset_ns = min(times_ns, default=incident.end_ns)
    if onset_ns >= incident.end_ns:
        return None
    start_ns = max(0, min(incident.start_ns, onset_ns - SAME_TIME_NS))
    return msgspec.structs.replace(incident, start_ns=start_ns, end_ns=onset_ns, update=None, last_good=None)


def list_possible_forwarders(run: RunFiles, incident: Incident) -> list[str]:
    """Returns the writer and the witness, as far as nothing shows that they did more than pass a request on."""
    role = run.role_of(incident.witness)
    if incident.first_wrong is None or incident.symptom is Symptom.WATCH or list_elections(run, role):
        return []
    if sum(run.role_of(node) == role for node in run.nodes) < 2:
        return []
    nodes = {incident.writer, incident.witness} - {""}
    has_diverged = incident.fate is not None and incident.fate.anomaly is Anomaly.DIVERGED
    if has_diverged or incident.symptom is Symptom.STALE_READ:
        nodes.discard(incident.witness)  # It responded differently from the others.
    return sorted(nodes)


def get_watch_name(operation: RecordedOperation) -> str | None:
    result = operation.completion.value if operation.completion else None
    if isinstance(result, dict) and "stream" in result:
        return str(result["stream"])
    return None


def _build_response_incident(run: RunFiles, finding: Finding | None, wrong: RecordedOperation) -> Incident:
    verdict = run.invalid_verdict or {}
    if verdict.get("way") == WATCH_ALGORITHM and (watch := get_watch_name(wrong)):
        opened_ns = min(operation.start_ns for operation in run.operations if get_watch_name(operation) == watch)
        return Incident(Symptom.WATCH, opened_ns, wrong.last_event_ns, wrong.node, finding, first_wrong=wrong)
    if verdict.get("fate"):
        return _build_incident_from_fate(run, finding, msgspec.convert(verdict["fate"], Fate), wrong)
    # The violation is not about one update, or an earlier release has checked the run.
    symptom = Symptom.STALE_READ if verdict.get("rule") in {rules.STALE, rules.STALE_VALUE} else Symptom.WRONG_STATE
    core = list_counterexample_operations(run)
    earlier = [operation for operation in core if operation.type == "ok" and operation.last_event_ns <= wrong.start_ns]
    if verdict.get("rule") == EXPIRED_EARLY and earlier:  # The promise runs from the last grant or renewal.
        renewal = earlier[-1]
        incident = Incident(symptom, renewal.start_ns, wrong.last_event_ns, wrong.node, finding, renewal, None, wrong)
        return _add_writer(run, incident)
    returned = wrong.completion.value if wrong.completion else None
    updates = [operation for operation in earlier if not operation.is_read and operation.invocation.value != returned]
    if not updates and verdict.get("rule") == rules.TWICE:  # The two removals of an element overlapped.
        updates = [operation for operation in earlier if not operation.is_read]
    # A cycle of transactions leads back to its oldest update. Other counterexamples end with the missing update.
    update = updates[0 if wrong.invocation.f == "txn" else -1] if updates else None
    last_good = next((operation for operation in earlier[-1:] if operation.is_read), None)
    first = update or last_good
    start_ns = first.start_ns if first else min(core[0].start_ns, _find_previous_success_ns(run, wrong))
    if not start_ns and verdict.get("anomalies") and verdict.get("rule") != rules.BROKEN_INVARIANT:
        start_ns = _find_first_use_ns(run, core)
    # A response may have been possible until a later one contradicted it. Faults in between are suspects too.
    later = [operation for operation in core if operation.type == "ok" and operation.start_ns > wrong.last_event_ns]
    end_ns = max(operation.last_event_ns for operation in (wrong, *later))
    incident = Incident(symptom, start_ns, end_ns, wrong.node, finding, update, last_good, wrong)
    return _add_writer(run, incident)


def _add_writer(run: RunFiles, incident: Incident) -> Incident:
    """An extra effect can come from any attempt. That at the leader is more suspect than the last one."""
    update = incident.update
    if update is None:
        return incident
    writer = update.node
    if incident.symptom is Symptom.EXTRA_EFFECT and update.completion:
        election = find_latest_election(run, update.start_ns, run.role_of(writer))
        if election and any(attempt.get("node") == election.node for attempt in update.completion.attempts):
            writer = election.node
    return msgspec.structs.replace(incident, writer=writer)


def _find_previous_success_ns(run: RunFiles, wrong: RecordedOperation) -> int:
    """Returns when the same question last got a response that the checker did not object to, or 0."""
    question = (wrong.invocation.workload, wrong.invocation.f, wrong.invocation.key)
    for operation in reversed(run.operations):
        invocation = operation.invocation
        is_earlier_success = operation.type == "ok" and operation.last_event_ns < wrong.start_ns
        if is_earlier_success and (invocation.workload, invocation.f, invocation.key) == question:
            return operation.start_ns
    return 0


def _find_first_use_ns(run: RunFiles, core: list[RecordedOperation]) -> int:
    """Returns when the keys of a counterexample were first used. Earlier faults cannot have hit their values."""
    keys = {key for operation in core for key in _list_keys(operation)}
    own = (operation for operation in run.operations if operation.invocation.workload == core[0].invocation.workload)
    return next((operation.start_ns for operation in own if not keys.isdisjoint(_list_keys(operation))), 0)


def _list_keys(operation: RecordedOperation) -> list[str]:
    invocation = operation.invocation
    if invocation.f == "txn" and isinstance(invocation.value, list):
        return [str(step[1:2]) for step in invocation.value if isinstance(step, list)]
    return [str(invocation.key)]


def _build_incident_from_fate(
    run: RunFiles, finding: Finding | None, fate: Fate, violating: RecordedOperation
) -> Incident:
    operation_by_index = {operation.invocation.i: operation for operation in run.operations}

    def find_operation(event: Event | None) -> RecordedOperation | None:
        return operation_by_index.get(event.invoke_index) if event and event.invoke_index is not None else None

    update, last_good = find_operation(fate.update), find_operation(fate.last_good)
    wrong = find_operation(fate.first_wrong) or violating
    symptom = SYMPTOM_BY_ANOMALY.get(fate.anomaly, Symptom.WRONG_STATE)
    start_ns = min(wrong.start_ns, (update or last_good or list_counterexample_operations(run)[0]).start_ns)
    incident = Incident(symptom, start_ns, wrong.last_event_ns, wrong.node, finding, update, last_good, wrong, fate)
    return _add_writer(run, incident)


def build_node_incident(run: RunFiles, finding: Finding, node: str, at_ns: int) -> Incident:
    error = "\n".join(finding.lines[:2]) if finding.check == Check.LOG else ""
    exits = [event for event in run.cluster_events if event.get("kind") in EXIT_EVENTS and event.get("node") == node]
    if exits and finding.check in {Check.EXIT, Check.ASSERTION}:
        event = min(exits, key=lambda event: abs(event["t"] - at_ns))
        at_ns = event["t"]
        error = "\n".join([event.get("first_error") or "", *event.get("last_lines", [])[-1:]])
    at_ns = max(0, at_ns)
    return Incident(Symptom.NODE_FAILURE, at_ns, at_ns, node, finding, error=error)


def _build_liveness_incident(run: RunFiles, finding: Finding) -> Incident:
    """Starts at the last success of the kind that is missing at the end."""
    successes = [
        operation
        for operation in run.operations
        if operation.type == "ok" and (operation.node == finding.node if finding.node else not operation.is_read)
    ]
    last_good = successes[-1] if successes else None
    start_ns = last_good.start_ns if last_good else 0
    return Incident(Symptom.NO_PROGRESS, start_ns, run.end_ns, finding.node, finding, last_good=last_good)
