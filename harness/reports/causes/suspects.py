"""Ranks the steps of a run's faults by how directly they touched what went wrong.

The writer is the node that acknowledged the update, and the witness is the node at which the violation showed. The
holders of the value are these two, the node that last returned it, their leaders, and all backends. A backend, such as
a database, serves only other nodes. A node is the owner if it is both writer and witness, keeps data itself, and no
other node led in between: then its own copy was wrong. If no leader is known and several nodes lack the update in the
end, it is chance which of them showed that first: then all its peers count as witnesses.

The ranking is a guess from observations. Only an experiment (`experiment.py`) shows a cause.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum, auto
from pathlib import PurePath
from typing import NamedTuple

from splitbrain.checker.fate.record import Anomaly
from splitbrain.checker.leases.anomalies import EXPIRED_EARLY
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.causes.dependencies import list_backend_nodes, list_unreachable_required_peers
from splitbrain.harness.reports.causes.experiment import Conclusion, read_experiment
from splitbrain.harness.reports.causes.incident import (
    Incident,
    Symptom,
    find_incident,
    focus_on_finding,
    list_possible_forwarders,
)
from splitbrain.harness.reports.leader_history import find_latest_election
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.steps.step import Effect, FaultStep
from splitbrain.harness.util.units import MILLISECOND, SECOND

RECENT_NS = 10 * SECOND
RIGHT_AFTER_NS = 200 * MILLISECOND
RECORDING_DELAY_NS = 100 * MILLISECOND  # A resumed node may respond before the end of its pause is recorded.


class Reason(IntEnum):
    """Why a step is suspect. The strongest reason comes first."""

    DAMAGED_FILE_IN_ERROR = auto()
    SYNCS_FAILED_AT_UPDATE = auto()
    WITNESS_ABSENT_BEFORE_READ = auto()
    OWNER_LOST_DATA = auto()
    OWNER_RESTARTED = auto()
    TIMER_KEEPER_HELD_UP = auto()
    WRITER_ABSENT_AT_UPDATE = auto()
    WRITER_DEPOSED_AFTER_UPDATE = auto()
    WITNESS_CLOCK_SKEWED = auto()
    HOLDER_LOST_DATA = auto()
    PEER_LOST_DATA = auto()
    RAN_WITH_DAMAGE = auto()
    DIVERGED_NODE_CRASHED = auto()
    WITNESS_MISSED_UPDATE = auto()
    TIMER_KEEPER_CLOCK_SKEWED = auto()
    TIMER_KEEPER_REPLACED = auto()
    REQUESTS_HIT = auto()
    WITNESS_CRASHED = auto()
    WITNESS_RESTARTED = auto()
    CUSTOM_FAULT = auto()
    WITNESS_SLOWED = auto()
    HOLDER_ABSENT = auto()
    STILL_DAMAGED = auto()
    HOLDER_DISTURBED = auto()
    PEER_ABSENT = auto()
    # The step ended before the incident began, so it did not touch the value. It may have left a node in a bad state.
    EARLIER = auto()


class Suspect(NamedTuple):
    step: FaultStep
    reason: Reason


def list_suspect_steps(run: RunFiles, finding: Finding, steps: Sequence[FaultStep]) -> list[FaultStep]:
    """Returns the steps in the window of any violation of the run, the most suspect first."""
    incident = find_incident(focus_on_finding(run, finding))
    suspects = rank_suspects(run, incident, steps) if incident else []
    return [step for step, reason in suspects if reason is not Reason.EARLIER]


def rank_suspects(run: RunFiles, incident: Incident, steps: Sequence[FaultStep]) -> list[Suspect]:
    """Returns the suspect steps, the most suspect first. `steps` are all steps of the run, in order."""
    experiment = read_experiment(run.folder)
    if experiment and experiment.conclusion == Conclusion.NEEDS_NO_FAULT:
        return []
    sufficient_ids = experiment.sufficient_fault_ids if experiment else ()
    steps = [step for step in steps if _is_before_violation(step, incident)]
    if incident.symptom is Symptom.NODE_FAILURE:
        suspects = list(_judge_node_failure(run, incident, steps))
    elif incident.symptom is Symptom.NO_PROGRESS:
        suspects = list(_judge_missing_progress(incident, steps))
    else:
        suspects = _ValueJudge(run, incident, steps).judge_steps()
    return sorted(suspects, key=lambda suspect: (suspect.step.fault_id not in sufficient_ids, suspect.reason))


def _is_before_violation(step: FaultStep, incident: Incident) -> bool:
    """A response can reach its client after the node that sent it has been killed or paused."""
    wrong = incident.first_wrong
    stops_witness = incident.witness in step.nodes and (step.takes_nodes_down or step.effect is Effect.PAUSE)
    if wrong and stops_witness and step.start_ns > wrong.start_ns:
        return step.start_ns <= incident.end_ns and not step.spans(
            incident.end_ns, incident.end_ns + RECORDING_DELAY_NS
        )
    return step.start_ns <= incident.end_ns


def _is_absent(run: RunFiles, step: FaultStep, node: str) -> bool:
    """Returns whether the node was down, paused, or cut off from the peers that it needs during the step."""
    if step.effect is Effect.CUT_OFF:
        return bool(list_unreachable_required_peers(run, node, step.list_affected_peers(node)))
    return node in step.nodes and (step.takes_nodes_down or step.effect in {Effect.PAUSE, Effect.RESTARTS})


def _list_data_losers(step: FaultStep) -> set[str]:
    """Returns the nodes of a power cut, except those that are known to have lost nothing."""
    if step.effect is not Effect.POWER_CUT:
        return set()
    return {node for node in step.nodes if step.lost_files.get(node) != []}


def _is_shared_loss(run: RunFiles, incident: Incident) -> bool:
    lasts = incident.fate.last_responses if incident.fate else []
    lacking = [last for last in lasts if last.is_final and last.has_update is False]
    return len(lacking) > 1 and incident.witness in list_possible_forwarders(run, incident)


class _ValueJudge:
    """Judges the steps before a wrong response."""

    def __init__(self, run: RunFiles, incident: Incident, steps: Sequence[FaultStep]) -> None:
        self._run, self._incident, self._steps = run, incident, steps
        update, last_good = incident.update, incident.last_good
        self._update_ns = (update.start_ns, update.last_event_ns) if update else None
        # A node may only pass requests on to its leader. If clients name no node, any may have responded.
        self._writers = self._add_leader(incident.writer, incident.start_ns)
        self._witnesses = {incident.witness} if incident.witness else set(run.nodes)
        self._is_shared_loss = _is_shared_loss(run, incident)
        if self._is_shared_loss:
            self._witnesses = {node for node in run.nodes if run.role_of(node) == run.role_of(incident.witness)}
        self._backends = list_backend_nodes(run)
        self._holders = self._writers | self._witnesses | self._backends
        self._holders |= self._add_leader(incident.witness, incident.end_ns)
        if last_good:
            self._holders.add(last_good.node)
        roles = {run.role_of(node) for node in self._holders}
        self._peers = {node for node in run.nodes if run.role_of(node) in roles} - self._holders
        self._owner = self._find_owner()

    def judge_steps(self) -> list[Suspect]:
        """Returns the suspects in the order that breaks ties."""
        incident, steps = self._incident, self._steps
        if incident.symptom in {Symptom.STALE_READ, Symptom.WATCH}:
            ordered = list(reversed(steps))
        elif self._is_shared_loss:
            ordered = sorted(steps, key=lambda step: (self._has_value_survived(step), -len(step.nodes)))
        else:
            ordered = sorted(steps, key=self._has_value_survived)
        replacement = self._find_timer_keeper_replacement()
        suspects, earlier = [], []
        for step in ordered:
            reason = None
            if step.overlaps(incident.start_ns, incident.end_ns):
                reason = min(self._list_reasons(step), default=None)
            # A weak reason does not count if the witness returned the value afterwards.
            if reason and (reason < Reason.HOLDER_ABSENT or step.overlaps(incident.intact_until_ns, incident.end_ns)):
                suspects.append(Suspect(step, reason))
            elif step is replacement:
                suspects.append(Suspect(step, Reason.TIMER_KEEPER_REPLACED))
            elif step.effect is Effect.DAMAGE and self._holders.intersection(step.nodes):
                suspects.append(Suspect(step, Reason.STILL_DAMAGED))
            elif step.effect is Effect.CUSTOM or self._removes_any(step, self._holders):
                earlier.append(Suspect(step, Reason.EARLIER))
        return suspects + sorted(earlier, key=lambda suspect: -suspect.step.start_ns)

    def _list_reasons(self, step: FaultStep) -> Iterator[Reason]:
        if self._incident.symptom in {Symptom.STALE_READ, Symptom.WATCH}:
            yield from self._list_reasons_for_lag(step)
        else:
            yield from self._list_reasons_for_wrong_state(step)
        if self._has_held_up_timers(step):
            yield Reason.TIMER_KEEPER_HELD_UP
        if step.effect is Effect.CLOCK and self._find_timer_keeper(self._incident.start_ns) in step.nodes:
            yield Reason.TIMER_KEEPER_CLOCK_SKEWED
        if step.effect is Effect.CUSTOM:
            yield Reason.CUSTOM_FAULT
        if step.effect is Effect.BAD_REQUESTS and self._holders.intersection(step.nodes):
            yield Reason.REQUESTS_HIT
        if self._removes_any(step, self._holders):
            yield Reason.HOLDER_ABSENT
        if self._holders.intersection(step.nodes):
            yield Reason.RAN_WITH_DAMAGE if step.effect is Effect.DAMAGE else Reason.HOLDER_DISTURBED
        is_harmless_cut = step.effect is Effect.POWER_CUT and not _list_data_losers(step)
        if self._removes_any(step, self._peers) and not is_harmless_cut:
            yield Reason.PEER_ABSENT

    def _list_reasons_for_lag(self, step: FaultStep) -> Iterator[Reason]:
        if self._removes_any(step, self._witnesses):
            yield Reason.WITNESS_ABSENT_BEFORE_READ
        if step.effect is Effect.CLOCK and self._witnesses.intersection(step.nodes):
            yield Reason.WITNESS_CLOCK_SKEWED
        if self._cuts_witness_off_from_writer(step):
            yield Reason.WITNESS_MISSED_UPDATE
        if step.effect in {Effect.BAD_LINKS, Effect.SLOWDOWN} and self._witnesses.issuperset(step.nodes):
            yield Reason.WITNESS_SLOWED

    def _list_reasons_for_wrong_state(self, step: FaultStep) -> Iterator[Reason]:
        incident = self._incident
        if self._update_ns and step.overlaps(*self._update_ns):
            if step.effect is Effect.DISK_ERROR and (self._writers | self._backends).intersection(step.nodes):
                yield Reason.SYNCS_FAILED_AT_UPDATE
            # A node that acknowledged was up, so a kill can only have interrupted an earlier attempt.
            can_interrupt = not step.takes_nodes_down or incident.symptom is Symptom.EXTRA_EFFECT
            if can_interrupt and self._removes_any(step, self._writers):
                yield Reason.WRITER_ABSENT_AT_UPDATE
            is_witness_absent = self._removes_any(step, self._witnesses - self._writers)
            if not self._is_shared_loss and (is_witness_absent or self._cuts_witness_off_from_writer(step)):
                yield Reason.WITNESS_MISSED_UPDATE
        if step.start_ns < incident.start_ns or self._has_value_survived(step):
            return
        if self._has_deposed_writer(step):
            yield Reason.WRITER_DEPOSED_AFTER_UPDATE
        if step.takes_nodes_down and self._owner in step.nodes:
            yield Reason.OWNER_LOST_DATA if self._owner in _list_data_losers(step) else Reason.OWNER_RESTARTED
        if losers := _list_data_losers(step) & (self._holders | self._peers):
            yield Reason.HOLDER_LOST_DATA if losers & self._holders else Reason.PEER_LOST_DATA
        if step.takes_nodes_down and (self._witnesses | self._backends).intersection(step.nodes):
            yield Reason.WITNESS_CRASHED if step.crash_point else Reason.WITNESS_RESTARTED
            if step.crash_point and incident.fate and incident.fate.anomaly is Anomaly.DIVERGED:
                yield Reason.DIVERGED_NODE_CRASHED

    def _find_timer_keeper(self, at_ns: int) -> str | None:
        """Returns the leader, which times the leases, or None if the violation is not an early expiry."""
        run, incident = self._run, self._incident
        if incident.finding is None or incident.finding.rule != EXPIRED_EARLY:
            return None
        election = find_latest_election(run, at_ns, run.role_of(incident.witness))
        return election.node if election else None

    def _has_held_up_timers(self, step: FaultStep) -> bool:
        """A leader that is held up misses renewals, and may still act on its old timers after it has been replaced."""
        keeper = self._find_timer_keeper(step.start_ns)
        if keeper is None or keeper not in step.nodes or step.takes_nodes_down:
            return False
        return step.effect is Effect.SLOWDOWN or _is_absent(self._run, step, keeper)

    def _find_timer_keeper_replacement(self) -> FaultStep | None:
        """Returns the latest recent step that held up a leader which has been replaced since.

        Its revocations can arrive after further renewals, so the step may have ended before the incident began.
        """
        end_ns = self._incident.end_ns
        keeper = self._find_timer_keeper(end_ns)
        for step in reversed(self._steps):
            is_recent = step.overlaps(end_ns - RECENT_NS, end_ns)
            if is_recent and self._has_held_up_timers(step) and self._find_timer_keeper(step.start_ns) != keeper:
                return step
        return None

    def _has_deposed_writer(self, step: FaultStep) -> bool:
        """Returns whether the step caused a failover right after the update, which no response has shown since.

        If the successor is the witness, or if data was lost before its election, other reasons say more.
        """
        run, incident = self._run, self._incident
        if not self._update_ns or not 0 <= step.start_ns - self._update_ns[1] <= RIGHT_AFTER_NS:
            return False
        if not _is_absent(run, step, incident.writer):
            return False
        for election in list_elections(run, run.role_of(incident.writer)):
            at_ns = election.start_ns
            if election.node != incident.writer and step.spans(at_ns, at_ns):
                is_seen = incident.last_good is not None and incident.last_good.start_ns > at_ns
                meanwhile = (other for other in self._steps if other.overlaps(incident.start_ns, at_ns))
                return election.node != incident.witness and not is_seen and not any(map(_list_data_losers, meanwhile))
        return False

    def _find_owner(self) -> str | None:
        run, incident, node = self._run, self._incident, self._incident.witness
        if self._writers != {node} or any(node in role.nodes and not role.durable for role in run.roles):
            return None
        for election in list_elections(run, run.role_of(node)):
            if election.node != node and incident.start_ns < election.start_ns < incident.end_ns:
                return None
        # Several equal nodes without a leader, such as web servers or the members of a quorum, rely on others' copies.
        has_leader = find_latest_election(run, incident.start_ns, run.role_of(node)) is not None
        is_alone = all(other == node or run.role_of(other) != run.role_of(node) for other in run.nodes)
        return node if has_leader or is_alone else None

    def _has_value_survived(self, step: FaultStep) -> bool:
        """Returns whether the witness, or a node of the step, had the value after the step had ended."""
        update, last_good = self._incident.update, self._incident.last_good
        if step.end_ns is None:
            return False
        if update and update.type == "ok" and update.node in step.nodes and step.end_ns < update.last_event_ns:
            return True
        if last_good is None or last_good.start_ns < step.end_ns:
            return False
        return last_good.node in {*step.nodes, self._incident.witness}

    def _cuts_witness_off_from_writer(self, step: FaultStep) -> bool:
        witness = self._incident.witness
        return step.effect is Effect.CUT_OFF and any((writer, witness) in step.links for writer in self._writers)

    def _removes_any(self, step: FaultStep, nodes: set[str]) -> bool:
        return any(_is_absent(self._run, step, node) for node in nodes)

    def _add_leader(self, node: str, at_ns: int) -> set[str]:
        election = find_latest_election(self._run, at_ns, self._run.role_of(node))
        nodes = {node} - {""}
        if election is None:
            return nodes
        # If the last known leader was absent, the node has responded without it.
        if node and any(
            step.spans(at_ns, at_ns) and _is_absent(self._run, step, election.node) for step in self._steps
        ):
            return nodes
        return nodes | {election.node}


def _judge_node_failure(run: RunFiles, incident: Incident, steps: Sequence[FaultStep]) -> Iterator[Suspect]:
    """Yields the latest step first. The steps of the last fault that hit the node go before those of earlier faults."""
    nodes = {incident.witness} if incident.witness else set(run.nodes)
    own_steps = [step for step in steps if nodes.intersection(step.nodes)]
    absences = [step for step in own_steps if any(_is_absent(run, step, node) for node in nodes)]
    recent_ids = {
        step.fault_id
        for step in (*absences[-1:], *own_steps[-1:])
        if step.overlaps(incident.end_ns - RECENT_NS, incident.end_ns)
    }
    if incident.finding and incident.finding.check == Check.REPLICAS:  # Replicas may have differed for a long time.
        recent_ids.update(step.fault_id for step in absences)
    recent_ids.update(step.fault_id for step in steps if step.overlaps(incident.end_ns, incident.end_ns))
    recent_ids.update(step.fault_id for step in steps[-1:])
    for step in reversed(steps):
        lost_paths = [path for node in nodes for path in step.lost_files.get(node, ())]
        # An error may use a word such as "log" without meaning the file. That is too weak to blame an earlier fault.
        if step.fault_id not in recent_ids:
            lost_paths = [name for path in lost_paths if not (name := PurePath(path).name).isalpha()]
        if any(is_file_named(path, incident.error) for path in lost_paths):
            yield Suspect(step, Reason.DAMAGED_FILE_IN_ERROR)
        elif step.fault_id in recent_ids:
            if reason := _judge_recent_step(run, step, nodes):
                yield Suspect(step, reason)
        elif step in absences or (step in own_steps and step.effect is Effect.DAMAGE):
            yield Suspect(step, Reason.EARLIER)


def _judge_recent_step(run: RunFiles, step: FaultStep, failed_nodes: set[str]) -> Reason | None:
    if losers := _list_data_losers(step):
        return Reason.HOLDER_LOST_DATA if losers & failed_nodes else Reason.PEER_ABSENT
    if step.effect is Effect.CUSTOM:
        return Reason.CUSTOM_FAULT
    if failed_nodes.isdisjoint(step.nodes):
        is_outage = step.effect in {Effect.KILL, Effect.PAUSE, Effect.CUT_OFF}
        return Reason.PEER_ABSENT if is_outage else None
    if step.takes_nodes_down:
        return Reason.WITNESS_CRASHED if step.crash_point else Reason.WITNESS_RESTARTED
    if any(_is_absent(run, step, node) for node in failed_nodes):
        return Reason.HOLDER_ABSENT
    return Reason.HOLDER_DISTURBED


def is_file_named(path: str, error: str) -> bool:
    """Returns whether an error names a file or its folder."""
    return any(re.search(rf"(?<!\w){re.escape(part)}(?!\w)", error) for part in PurePath(path).parts if len(part) > 1)


def _judge_missing_progress(incident: Incident, steps: Sequence[FaultStep]) -> Iterator[Suspect]:
    """Suspects the first fault that followed the last success, and those in force then. Later ones came too late."""
    steps = [step for step in steps if incident.witness in {"", *step.nodes}]
    fault_ids = {step.fault_id for step in steps if step.overlaps(incident.start_ns, incident.start_ns)}
    fault_ids.update([step.fault_id for step in steps if step.start_ns >= incident.start_ns][:1])
    for step in steps:
        if step.fault_id not in fault_ids or not step.overlaps(incident.start_ns, incident.end_ns):
            continue
        if _list_data_losers(step):
            yield Suspect(step, Reason.HOLDER_LOST_DATA)
        elif step.takes_nodes_down:
            yield Suspect(step, Reason.WITNESS_CRASHED if step.crash_point else Reason.WITNESS_RESTARTED)
        else:
            yield Suspect(step, Reason.HOLDER_DISTURBED)
    for step in reversed(steps):
        if step.takes_nodes_down and not step.overlaps(incident.start_ns, incident.end_ns):
            yield Suspect(step, Reason.EARLIER)
