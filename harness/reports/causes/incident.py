"""Finds where and when a run's primary violation happened: the facts that its story is told about."""

from __future__ import annotations

from enum import Enum, auto
from typing import Any

import msgspec

from splitbrain.checker import rules
from splitbrain.checker.fate.record import Anomaly, Event, Fate
from splitbrain.checker.leases.anomalies import EXPIRED_EARLY
from splitbrain.checker.watches.anomalies import ALGORITHM as WATCH_ALGORITHM
from splitbrain.harness.analysis.majority_outages import OUTAGE_RULE, READS_PART, UPDATES_PART
from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.event_kinds import EXIT_EVENTS
from splitbrain.harness.faults.crashes.records import FIRST_START_RULE
from splitbrain.harness.nodes.output import quote_exit
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.counterexample import (
    find_violating_operation,
    find_wrong_response,
    get_result,
    list_counterexample_operations,
)
from splitbrain.harness.reports.leader_history import MAX_POLL_DELAY_NS, find_latest_election
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.text.operations import was_refused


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
    rival: RecordedOperation | None = None  # a response that contradicts `first_wrong`, and may be wrong in its place
    exit_event: dict[str, Any] | None = None

    @property
    def is_outage(self) -> bool:
        return self.symptom is Symptom.NO_PROGRESS and self.finding is not None and self.finding.rule == OUTAGE_RULE

    def list_wrong_nodes(self) -> list[str]:
        """Returns the nodes that failed or may have responded wrongly. "" stands for an unknown node."""
        if self.symptom is Symptom.EXTRA_EFFECT and self.writer:
            return [self.writer]
        nodes = [self.witness]
        if self.fate and self.symptom is Symptom.WRONG_STATE:
            nodes += [last.event.node or "" for last in self.fate.last_responses if last.has_update is False]
        if self.rival:
            nodes.append(self.rival.node)
        return list(dict.fromkeys(nodes))


def find_incident(run: RunFiles) -> Incident | None:
    """Returns None if the run has no violation, or if nothing is known about its time."""
    finding = find_primary_violation(run.findings)
    if wrong := find_violating_operation(run):
        incident = _build_response_incident(run, finding, wrong)
        return msgspec.structs.replace(incident, writer=_find_writer(run, incident), rival=_find_rival(run, incident))
    if finding is None or finding.check == Check.HISTORY:
        return None
    if finding.rule == FIRST_START_RULE and not run.faults:  # Releases up to 1.4 did not record the crash.
        return None
    if finding.check == Check.LIVENESS and finding.rule == OUTAGE_RULE and finding.at_ns is not None:
        return _build_outage_incident(run, finding, finding.at_ns)
    if finding.check == Check.LIVENESS:
        return _build_liveness_incident(run, finding)
    if finding.at_ns is not None:
        return _build_node_incident(run, finding, finding.node, finding.at_ns)
    if broken := run.broken_invariant:
        return _build_node_incident(run, finding, broken.node or finding.node, broken.at_ns)
    return None


def list_conflicting_responses(run: RunFiles) -> list[RecordedOperation]:
    """Returns two responses if the history does not say which of them is wrong, and otherwise none."""
    incident = find_incident(run)
    return [incident.rival, incident.first_wrong] if incident and incident.rival and incident.first_wrong else []


def focus_on_finding(run: RunFiles, finding: Finding) -> RunFiles:
    """Returns the run as if `finding` were its only violation. The others become symptoms without an explanation."""
    symptoms = [*run.stored.symptoms, *(other for other in run.findings if other != finding)]
    stored = msgspec.structs.replace(run.stored, findings=[finding], symptoms=symptoms)
    return msgspec.structs.replace(run, stored=stored, checks=run.checks if finding.check == Check.HISTORY else [])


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
    result = get_result(operation)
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
        return Incident(symptom, renewal.start_ns, wrong.last_event_ns, wrong.node, finding, renewal, None, wrong)
    returned = get_result(wrong)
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
    return Incident(symptom, start_ns, end_ns, wrong.node, finding, update, last_good, wrong)


def _find_writer(run: RunFiles, incident: Incident) -> str:
    """An extra effect can come from any attempt. The first at a leader is more suspect than the last one."""
    update = incident.update
    if update is None:
        return ""
    if incident.symptom is Symptom.EXTRA_EFFECT and update.completion:
        times_ns = (update.start_ns, update.start_ns + MAX_POLL_DELAY_NS)
        elections = (find_latest_election(run, at_ns, run.role_of(update.node)) for at_ns in times_ns)
        leaders = {election.node for election in elections if election}
        tried = (str(attempt.get("node")) for attempt in update.completion.attempts)
        return next((node for node in tried if node in leaders), update.node)
    return update.node


def _find_rival(run: RunFiles, incident: Incident) -> RecordedOperation | None:
    """Returns the other response that the proof rests on. Acknowledged updates alone leave no doubt."""
    update, wrong = incident.update, incident.first_wrong
    if wrong is None or incident.symptom is Symptom.WATCH:
        return None
    if incident.symptom is Symptom.EXTRA_EFFECT:
        return update if update and was_refused(update) else None
    core = list_counterexample_operations(run)
    if incident.fate and update:
        if update.type != "ok" or update.last_event_ns > wrong.start_ns:
            return incident.last_good
        # An element must be there in any order of the updates. A write need not, if another one may have come later.
        others = [other for other in core if not other.is_read and other not in (update, wrong)]
        is_latest = all(other.type != "info" and other.last_event_ns < update.start_ns for other in others)
        if is_latest or update.invocation.f in {"append", "add", "txn"}:
            return None
    elif incident.fate and incident.last_good:
        return None  # A counter has fallen below a sum that was possible.
    if find_wrong_response(run) is not wrong:
        return None
    reads = [other for other in core if other.is_read and other.has_result and other is not wrong]
    return next((read for read in reversed(reads) if get_result(read) != get_result(wrong)), None)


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
    if last_good and last_good.last_event_ns > wrong.last_event_ns:
        last_good = None  # It was only sent earlier.
    symptom = SYMPTOM_BY_ANOMALY.get(fate.anomaly, Symptom.WRONG_STATE)
    start_ns = min(wrong.start_ns, (update or last_good or list_counterexample_operations(run)[0]).start_ns)
    return Incident(symptom, start_ns, wrong.last_event_ns, wrong.node, finding, update, last_good, wrong, fate)


def _build_node_incident(run: RunFiles, finding: Finding, node: str, at_ns: int) -> Incident:
    error = "\n".join(finding.lines[:2]) if finding.check == Check.LOG else ""
    if finding.check == Check.PROPERTY:
        error = finding.rule
    exits = [event for event in run.cluster_events if event.get("kind") in EXIT_EVENTS and event.get("node") == node]
    event = None
    if exits and finding.check in {Check.EXIT, Check.ASSERTION}:
        event = min(exits, key=lambda event: abs(event["t"] - at_ns))
        at_ns = event["t"]
        error = quote_exit(event)
    at_ns = max(0, at_ns)
    return Incident(Symptom.NODE_FAILURE, at_ns, at_ns, node, finding, error=error, exit_event=event)


def _build_outage_incident(run: RunFiles, finding: Finding, end_ns: int) -> Incident:
    if finding.window_ns:  # Some requests went on succeeding.
        return Incident(Symptom.NO_PROGRESS, *finding.window_ns, finding.node, finding)
    successes = (each for each in reversed(run.operations) if each.type == "ok" and each.last_event_ns < end_ns)
    if finding.part in {READS_PART, UPDATES_PART}:
        is_read = finding.part == READS_PART
        last_good = next((each for each in successes if each.is_read == is_read and each.node == finding.node), None)
    else:
        last_good = next((each for each in successes if not each.is_read), None)
    start_ns = last_good.start_ns if last_good else 0
    return Incident(Symptom.NO_PROGRESS, start_ns, end_ns, finding.node, finding, last_good=last_good)


def _build_liveness_incident(run: RunFiles, finding: Finding) -> Incident:
    """Starts at the last success of the kind that is missing at the end."""
    proof = [operation for operation in run.operations if operation.invocation.i in finding.proof]
    if proof:  # The store responds, but something does not happen, such as an expiry.
        return Incident(Symptom.NO_PROGRESS, proof[0].start_ns, proof[-1].last_event_ns, finding.node, finding)
    if finding.window_ns:  # Other requests went on succeeding.
        return Incident(Symptom.NO_PROGRESS, *finding.window_ns, finding.node, finding)
    successes = [
        operation
        for operation in run.operations
        if operation.type == "ok" and (operation.node == finding.node if finding.node else not operation.is_read)
    ]
    last_good = successes[-1] if successes else None
    start_ns = last_good.start_ns if last_good else 0
    return Incident(Symptom.NO_PROGRESS, start_ns, run.end_ns, finding.node, finding, last_good=last_good)
