"""Ranks the steps of a run's faults by how directly they touched what went wrong.

The writer is the node that acknowledged the update, and the witness is the node at which the violation showed. The
holders of the value are these two, the node that last returned it, their leaders, and all backends. A backend, such as
a database, serves only other nodes.

The ranking is a guess from observations. Only an experiment (`experiment.py`) shows a cause.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum, auto
from pathlib import PurePath
from typing import NamedTuple

from splitbrain.checker.fate.record import Anomaly
from splitbrain.harness.reports.causes.dependencies import list_backend_nodes, list_unreachable_required_peers
from splitbrain.harness.reports.causes.experiment import Conclusion, read_experiment
from splitbrain.harness.reports.causes.incident import Incident, Symptom
from splitbrain.harness.reports.leader_history import find_latest_election
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.step import Effect, FaultStep


class Reason(IntEnum):
    """Why a step is suspect. The strongest reason comes first."""

    DAMAGED_FILE_IN_ERROR = auto()
    SYNCS_FAILED_AT_UPDATE = auto()
    WITNESS_ABSENT_BEFORE_READ = auto()
    WRITER_ABSENT_AT_UPDATE = auto()
    WITNESS_CLOCK_SKEWED = auto()
    HOLDER_LOST_DATA = auto()
    PEER_LOST_DATA = auto()
    RAN_WITH_DAMAGE = auto()
    DIVERGED_NODE_CRASHED = auto()
    WITNESS_MISSED_UPDATE = auto()
    WITNESS_CRASHED = auto()
    WITNESS_RESTARTED = auto()
    CUSTOM_FAULT = auto()
    HOLDER_ABSENT = auto()
    STILL_DAMAGED = auto()
    HOLDER_DISTURBED = auto()
    PEER_ABSENT = auto()
    # The step ended before the incident began, so it did not touch the value. It may have left a node in a bad state.
    EARLIER = auto()


class Suspect(NamedTuple):
    step: FaultStep
    reason: Reason


def rank_suspects(run: RunFiles, incident: Incident, steps: Sequence[FaultStep]) -> list[Suspect]:
    """Returns the suspect steps, the most suspect first. `steps` are all steps of the run, in order."""
    experiment = read_experiment(run.folder)
    if experiment and experiment.conclusion == Conclusion.NEEDS_NO_FAULT:
        return []
    sufficient_ids = experiment.sufficient_fault_ids if experiment else ()
    steps = [step for step in steps if step.start_ns <= incident.end_ns]
    if incident.symptom is Symptom.NODE_FAILURE:
        suspects = list(_judge_node_failure(run, incident, steps))
    elif incident.symptom is Symptom.NO_PROGRESS:
        suspects = list(_judge_missing_progress(incident, steps))
    else:
        suspects = _ValueJudge(run, incident).judge_steps(steps)
    return sorted(suspects, key=lambda suspect: (suspect.step.fault_id not in sufficient_ids, suspect.reason))


def is_absent(run: RunFiles, step: FaultStep, node: str) -> bool:
    """Returns whether the node was down, paused, or cut off from the peers that it needs during the step."""
    if step.effect is Effect.CUT_OFF:
        return bool(list_unreachable_required_peers(run, node, step.list_affected_peers(node)))
    return node in step.nodes and (step.takes_nodes_down or step.effect in {Effect.PAUSE, Effect.RESTARTS})


def _list_data_losers(step: FaultStep) -> set[str]:
    """Returns the nodes of a power cut, except those that are known to have lost nothing."""
    if step.effect is not Effect.POWER_CUT:
        return set()
    return {node for node in step.nodes if step.lost_files.get(node) != []}


class _ValueJudge:
    """Judges the steps before a wrong response."""

    def __init__(self, run: RunFiles, incident: Incident) -> None:
        self._run, self._incident = run, incident
        update, last_good = incident.update, incident.last_good
        self._update_ns = (update.start_ns, update.last_event_ns) if update else None
        # A node may only pass requests on to its leader. If clients name no node, any may have responded.
        self._writers = self._add_leader(incident.writer, incident.start_ns)
        self._witnesses = {incident.witness} if incident.witness else set(run.nodes)
        self._backends = list_backend_nodes(run)
        self._holders = self._writers | self._witnesses | self._backends
        self._holders |= self._add_leader(incident.witness, incident.end_ns)
        if last_good:
            self._holders.add(last_good.node)
        roles = {run.role_of(node) for node in self._holders}
        self._peers = {node for node in run.nodes if run.role_of(node) in roles} - self._holders

    def judge_steps(self, steps: Sequence[FaultStep]) -> list[Suspect]:
        """Returns the suspects in the order that breaks ties."""
        incident = self._incident
        if incident.symptom in {Symptom.STALE_READ, Symptom.WATCH}:
            ordered = list(reversed(steps))
        else:
            ordered = sorted(steps, key=self._has_value_survived)
        suspects = []
        for step in ordered:
            if step.overlaps(incident.start_ns, incident.end_ns):
                if reason := min(self._list_reasons(step), default=None):
                    suspects.append(Suspect(step, reason))
            elif step.effect is Effect.DAMAGE and self._holders.intersection(step.nodes):
                suspects.append(Suspect(step, Reason.STILL_DAMAGED))
        for step in reversed(steps):
            is_over = not step.overlaps(incident.start_ns, incident.end_ns) and step.effect is not Effect.DAMAGE
            if is_over and (step.effect is Effect.CUSTOM or self._removes_any(step, self._holders)):
                suspects.append(Suspect(step, Reason.EARLIER))
        return suspects

    def _list_reasons(self, step: FaultStep) -> Iterator[Reason]:
        if self._incident.symptom in {Symptom.STALE_READ, Symptom.WATCH}:
            yield from self._list_reasons_for_lag(step)
        else:
            yield from self._list_reasons_for_wrong_state(step)
        if step.effect is Effect.CUSTOM:
            yield Reason.CUSTOM_FAULT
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

    def _list_reasons_for_wrong_state(self, step: FaultStep) -> Iterator[Reason]:
        incident = self._incident
        if self._update_ns and step.overlaps(*self._update_ns):
            if step.effect is Effect.DISK_ERROR and (self._writers | self._backends).intersection(step.nodes):
                yield Reason.SYNCS_FAILED_AT_UPDATE
            # A node that acknowledged was up, so a kill can only have interrupted an earlier attempt.
            can_interrupt = not step.takes_nodes_down or incident.symptom is Symptom.EXTRA_EFFECT
            if can_interrupt and self._removes_any(step, self._writers):
                yield Reason.WRITER_ABSENT_AT_UPDATE
            if self._removes_any(step, self._witnesses - self._writers) or self._cuts_witness_off_from_writer(step):
                yield Reason.WITNESS_MISSED_UPDATE
        if step.start_ns < incident.start_ns or self._has_value_survived(step):
            return
        if losers := _list_data_losers(step) & (self._holders | self._peers):
            yield Reason.HOLDER_LOST_DATA if losers & self._holders else Reason.PEER_LOST_DATA
        if step.takes_nodes_down and (self._witnesses | self._backends).intersection(step.nodes):
            yield Reason.WITNESS_CRASHED if step.crash_point else Reason.WITNESS_RESTARTED
            if step.crash_point and incident.fate and incident.fate.anomaly is Anomaly.DIVERGED:
                yield Reason.DIVERGED_NODE_CRASHED

    def _has_value_survived(self, step: FaultStep) -> bool:
        """Returns whether the witness, or a node of the step, still returned the value after the step had ended."""
        last_good = self._incident.last_good
        if last_good is None or step.end_ns is None or last_good.start_ns < step.end_ns:
            return False
        return last_good.node in {*step.nodes, self._incident.witness}

    def _cuts_witness_off_from_writer(self, step: FaultStep) -> bool:
        witness = self._incident.witness
        return step.effect is Effect.CUT_OFF and any((writer, witness) in step.links for writer in self._writers)

    def _removes_any(self, step: FaultStep, nodes: set[str]) -> bool:
        return any(is_absent(self._run, step, node) for node in nodes)

    def _add_leader(self, node: str, at_ns: int) -> set[str]:
        election = find_latest_election(self._run, at_ns, self._run.role_of(node))
        return {node, election.node if election else ""} - {""}


def _judge_node_failure(run: RunFiles, incident: Incident, steps: Sequence[FaultStep]) -> Iterator[Suspect]:
    """Yields the latest step first. The steps of the last fault that hit the node go before those of earlier faults."""
    nodes = {incident.witness} if incident.witness else set(run.nodes)
    own_steps = [step for step in steps if nodes.intersection(step.nodes)]
    absences = [step for step in own_steps if any(is_absent(run, step, node) for node in nodes)]
    recent_ids = {step.fault_id for step in (*absences[-1:], *own_steps[-1:])}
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
    if any(is_absent(run, step, node) for node in failed_nodes):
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
