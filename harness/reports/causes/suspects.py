"""Selects the steps of faults in a violation's window (`window.py`), and puts the most suspect first.

The closest hit is the step that hit the node that went wrong most directly (`Reach`), nearest to the window's focus.
Its *episode* is the steps that came with it. Of those, one that can do such damage by itself goes first (`Harm`).
Otherwise the nearest does, and then the earliest, because later steps tend only to expose the damage. For the same
reason, a restart that was only a follow-up competes with the power cut whose loss of data it may have exposed.

This order is a guess from observations. Only an experiment (`experiment.py`) shows a cause, and it overrules the order.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import IntEnum, auto
from functools import partial
from pathlib import PurePath

from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.faults.catalog import get_fault_kind
from splitbrain.harness.faults.step import FINAL_RESTART_ID, RECORDING_DELAY_NS, Effect, FaultStep
from splitbrain.harness.reports.causes.dependencies import list_backend_nodes, list_unreachable_required_peers
from splitbrain.harness.reports.causes.experiment import Conclusion, read_experiment
from splitbrain.harness.reports.causes.incident import (
    Incident,
    Symptom,
    find_incident,
    focus_on_finding,
    list_possible_forwarders,
)
from splitbrain.harness.reports.causes.window import find_window
from splitbrain.harness.reports.counterexample import list_counterexample_operations
from splitbrain.harness.reports.leader_history import find_latest_election
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.units import SECOND

RECOVERY_NS = SECOND  # For this long after a step, its nodes are taken to be still starting or catching up.


class Harm(IntEnum):
    """From worst to mildest. All but the last two disrupt a node."""

    DATA_LOSS = auto()
    CRASH_POINT = auto()
    RESTART = auto()
    ABSENCE = auto()
    INTERVENTION = auto()
    NOISE = auto()


HARM_BY_EFFECT = {
    Effect.DAMAGE: Harm.DATA_LOSS,
    Effect.DISK_ERROR: Harm.DATA_LOSS,
    Effect.POWER_CUT: Harm.DATA_LOSS,
    Effect.KILL: Harm.RESTART,
    Effect.RESTARTS: Harm.RESTART,
    Effect.CUSTOM: Harm.RESTART,
    Effect.PAUSE: Harm.ABSENCE,
    Effect.HOLD: Harm.ABSENCE,
    Effect.CUT_OFF: Harm.ABSENCE,
    Effect.ADMIN: Harm.INTERVENTION,
    Effect.CLOCK: Harm.INTERVENTION,
}
# From this harm on, no direct hit is likelier than another to cause the symptom.
ORDINARY_HARM = {
    Symptom.WRONG_STATE: Harm.RESTART,
    Symptom.STALE_READ: Harm.DATA_LOSS,
    Symptom.EXTRA_EFFECT: Harm.RESTART,
}
CLUSTER_WIDE = frozenset({Effect.ADMIN, Effect.CUSTOM})


class Reach(IntEnum):
    DIRECT = auto()  # It disrupted a node that went wrong, or the update on its way.
    INDIRECT = auto()  # It disrupted what that node relies on: its leader, the writer, or a majority.
    MILD = auto()  # It only disturbed one of those, or they were just recovering from it.
    BYSTANDER = auto()  # It hit only their peers.


def list_suspect_steps(run: RunFiles, finding: Finding, steps: Sequence[FaultStep]) -> list[FaultStep]:
    """Returns the steps in the window of any violation of the run, the most suspect first."""
    is_primary = finding == find_primary_violation(run.findings)
    run = focus_on_finding(run, finding)
    incident = find_incident(run)
    return Suspects(run, incident, steps, is_primary=is_primary).list_in_window() if incident else []


def is_file_named(path: str, error: str) -> bool:
    """Returns whether an error names a file or its folder."""
    return any(re.search(rf"(?<!\w){re.escape(part)}(?!\w)", error) for part in PurePath(path).parts if len(part) > 1)


class Suspects:
    """The steps before an incident. A run's experiment is only about its primary violation."""

    def __init__(
        self, run: RunFiles, incident: Incident, steps: Sequence[FaultStep], *, is_primary: bool = True
    ) -> None:
        self._run, self._incident = run, incident
        self.window = find_window(run, incident, steps)
        experiment = read_experiment(run.folder) if is_primary else None
        self.needs_no_fault = experiment is not None and experiment.conclusion == Conclusion.NEEDS_NO_FAULT
        self._sufficient_ids = experiment.sufficient_fault_ids if experiment else ()
        self.sufficient_places = experiment.sufficient_places if experiment else ()
        self._write_fault_ids = {each.id for each in run.faults if get_fault_kind(each.family, each.kind).fails_writes}
        self.victims = _find_victims(run, incident)
        self._roles = {run.role_of(node) for node in self.victims}
        self._peers = {node for node in run.nodes if run.role_of(node) in self._roles} | {incident.writer}
        # Without a leader, timestamps may decide which of two updates wins.
        is_leaderless = incident.writer in list_possible_forwarders(run, incident)
        core = list_counterexample_operations(run) if is_leaderless else []
        self._stamped = [operation for operation in core if not operation.is_read]
        self._steps = [] if self.needs_no_fault else list(filter(self._can_matter, steps))

    def list_in_window(self) -> list[FaultStep]:
        """Returns the most suspect step first."""
        reaches = [(self.find_reach(step), step) for step in self._steps if self._is_in_window(step)]
        reaches.sort(key=lambda pair: self._rank_by_closeness(*pair))
        ordered: list[FaultStep] = []
        while reaches:
            best, closest = reaches[0]
            episode = [
                step
                for reach, step in reaches
                if (reach is best and self._has_come_with(step, closest)) or self._has_prepared(step, closest)
            ]
            if closest.is_follow_up or self._list_failed_writes(closest):
                episode += [step for step in self._list_exposed(closest) if step not in (*ordered, *episode)]
            ordered += sorted(episode, key=partial(self._rank_in_episode, best))
            reaches = [(reach, step) for reach, step in reaches if step not in episode]
        return sorted(ordered, key=lambda step: step.fault_id not in self._sufficient_ids)

    def list_earlier(self) -> list[FaultStep]:
        """Returns the steps before the window that may have left a node in a bad state, the latest first."""
        earlier = [step for step in reversed(self._steps) if not self._is_in_window(step)]
        return [step for step in earlier if step.effect in CLUSTER_WIDE or self._list_disrupted(step) & self.victims]

    def list_companions(self, first: FaultStep) -> list[FaultStep]:
        """Returns the rest of the story: the final restart, what `first` exposed or came with, and direct hits."""
        window = self.window
        period = (first.start_ns - RECOVERY_NS, window.end_ns if first.end_ns is None else first.end_ns)
        # A node whose restart set the stage, such as a voter, need not be involved in any other way.
        restarts = [step for step in self._steps if step.fault_id == first.fault_id and step.takes_nodes_down]
        stage = [step for step in restarts if step is not first and step.start_ns <= window.focus_ns[1]][-1:]
        direct, others = [], []
        for step in self.list_in_window():
            reach = self.find_reach(step)
            if reach is Reach.DIRECT and step.overlaps(min(period[0], window.focus_ns[0]), window.end_ns):
                direct.append(step)
            elif reach < Reach.BYSTANDER and step.overlaps(*period) and step.overlaps(window.start_ns, window.end_ns):
                others.append(step)
        final_restart = [step for step in self._steps if step.fault_id == FINAL_RESTART_ID][:1]
        steps = [first, *final_restart, *self._list_exposed(first), *stage, *direct, *others]
        return [step for index, step in enumerate(steps) if step not in steps[:index]][1:]

    def _list_exposed(self, restart: FaultStep) -> list[FaultStep]:
        """Returns the losses of data after which this is the first restart of a node that went wrong."""
        nodes = self.victims.intersection(restart.nodes if restart.takes_nodes_down else ())
        earlier = [step for step in self._steps if step.takes_nodes_down and step.start_ns < restart.start_ns]
        latest = {node: step for step in earlier for node in step.nodes}
        cuts = [step for step in earlier if any(step.lost_files.get(node) and latest[node] is step for node in nodes)]
        return self._list_failed_writes(restart) or cuts

    def _list_failed_writes(self, restart: FaultStep) -> list[FaultStep]:
        """Returns the errors of a write fault, if this is its restart. The node may have served well in between."""
        if restart.effect is not Effect.KILL or restart.fault_id not in self._write_fault_ids:
            return []
        return [step for step in self._steps if step.fault_id == restart.fault_id and step.effect is Effect.DISK_ERROR]

    def find_reach(self, step: FaultStep) -> Reach:
        incident, window, update = self._incident, self.window, self._incident.update
        if self._has_left_a_trace(step):
            return Reach.DIRECT
        disrupted = self._list_disrupted(step) if step.overlaps(window.start_ns, window.end_ns) else set()
        at_ns = update.last_event_ns if update and incident.symptom is not Symptom.EXTRA_EFFECT else None
        if at_ns is not None and not step.overlaps(at_ns, window.end_ns):
            disrupted.discard(incident.writer)  # It acknowledged the update afterwards.
        # Once an update has arrived, a pause or a partition cannot erase it.
        is_too_mild = at_ns is not None and incident.symptom is Symptom.WRONG_STATE and _rate_harm(step) is Harm.ABSENCE
        if disrupted & self.victims and not is_too_mild:
            return Reach.DIRECT
        has_hit_majority = bool(list_unreachable_required_peers(self._run, incident.witness, disrupted))
        if window.arrival_ns is not None and step.start_ns <= window.arrival_ns:
            carriers = self._list_involved(window.arrival_ns)
            if has_hit_majority or disrupted & carriers:
                return Reach.DIRECT
        involved = self._list_involved(step.start_ns)
        if has_hit_majority or disrupted & involved:
            return Reach.INDIRECT
        if involved.intersection(step.nodes) or step.effect in CLUSTER_WIDE or step.fault_id in self._sufficient_ids:
            return Reach.MILD
        return Reach.BYSTANDER

    def _list_involved(self, at_ns: int) -> set[str]:
        elections = (find_latest_election(self._run, at_ns, role) for role in self._roles)
        return {*self.victims, self._incident.writer, *(election.node for election in elections if election)}

    def _can_matter(self, step: FaultStep) -> bool:
        wrong, end_ns = self._incident.first_wrong, self.window.end_ns
        # A response can reach its client after the node that sent it has been killed or paused.
        stops_witness = self._incident.witness in step.nodes and (step.takes_nodes_down or step.effect is Effect.PAUSE)
        is_during_response = wrong is not None and step.start_ns > wrong.start_ns
        if stops_witness and is_during_response and step.spans(end_ns, end_ns + RECORDING_DELAY_NS):
            return False
        touched = {*step.nodes, *(node for link in step.links for node in link)}
        return step.start_ns <= end_ns and (step.effect in CLUSTER_WIDE or not self._peers.isdisjoint(touched))

    def _is_in_window(self, step: FaultStep) -> bool:
        window = self.window
        start_ns = window.start_ns if window.last_right else window.start_ns - RECOVERY_NS
        return step.overlaps(start_ns, window.end_ns) or step.effect is Effect.DAMAGE or self._has_left_a_trace(step)

    def _has_left_a_trace(self, step: FaultStep) -> bool:
        """Such a step stays in force: through the timestamp of an update, or through a file that a crash names."""
        if step.effect is Effect.CLOCK:
            return any(op.node in step.nodes and step.overlaps(op.start_ns, op.last_event_ns) for op in self._stamped)
        names = (PurePath(path).name for path in step.lost_files.get(self._incident.witness, ()))
        # An error may use a word such as "log" without meaning the file.
        return any(not name.isalpha() and is_file_named(name, self._incident.error) for name in names)

    def _list_disrupted(self, step: FaultStep) -> set[str]:
        if step.effect is not Effect.CUT_OFF:
            return set(step.nodes) if _rate_harm(step) <= Harm.ABSENCE else set()
        run, writer = self._run, self._incident.writer
        nodes = {node for link in step.links for node in link}
        cut_off = {node for node in nodes if list_unreachable_required_peers(run, node, step.list_affected_peers(node))}
        return cut_off | {node for node in step.nodes if (writer, node) in step.links}

    def _has_come_with(self, step: FaultStep, closest: FaultStep) -> bool:
        end_ns = self.window.end_ns if closest.end_ns is None else closest.end_ns
        is_adjacent = step.overlaps(closest.start_ns - RECOVERY_NS, end_ns + RECOVERY_NS)
        return is_adjacent or step.fault_id == closest.fault_id or self._measure_distance_ns(step) == 0

    def _has_prepared(self, step: FaultStep, closest: FaultStep) -> bool:
        """A mild step is no mere noise if the same fault aimed it at the node that went wrong, and left it in force."""
        if step.effect is Effect.SLOWDOWN:  # Faults hold disks to time their other steps.
            return False
        is_aimed = not self.victims.isdisjoint(step.nodes) and not set(self._run.nodes) <= set(step.nodes)
        return is_aimed and step.fault_id == closest.fault_id and step.spans(closest.start_ns, closest.start_ns)

    def _rank_by_closeness(self, reach: Reach, step: FaultStep) -> tuple[Reach, bool, int, Harm]:
        return reach, not self._has_left_a_trace(step), self._measure_distance_ns(step), _rate_harm(step)

    def _rank_in_episode(self, reach: Reach, step: FaultStep) -> tuple[bool, Harm, bool, int, int]:
        """Holds go last among equals, because chaos adds them to faults that find bugs by themselves."""
        harm = _rate_harm(step)
        if reach is Reach.DIRECT:
            harm = min(harm, ORDINARY_HARM.get(self._incident.symptom, harm))
        has_trace = self._has_left_a_trace(step)
        distance_ns = 0 if has_trace else self._measure_distance_ns(step)
        return not has_trace, harm, step.effect is Effect.HOLD, distance_ns, step.start_ns

    def _measure_distance_ns(self, step: FaultStep) -> int:
        start_ns, end_ns = self.window.focus_ns
        return max(0, step.start_ns - end_ns, 0 if step.end_ns is None else start_ns - step.end_ns)


def _find_victims(run: RunFiles, incident: Incident) -> set[str]:
    """Returns the nodes that went wrong, and the backends, which may keep their data."""
    if incident.symptom is Symptom.NODE_FAILURE and incident.witness:
        return {incident.witness}
    nodes = set(incident.list_wrong_nodes())
    if "" in nodes:
        return set(run.nodes)
    if len(nodes) > 1 and incident.witness in list_possible_forwarders(run, incident):
        nodes = {node for node in run.nodes if run.role_of(node) == run.role_of(incident.witness)}
    return nodes | list_backend_nodes(run)


def _rate_harm(step: FaultStep) -> Harm:
    has_lost_nothing = all(step.lost_files.get(node) == [] for node in step.nodes)
    if step.effect is Effect.KILL or (step.effect is Effect.POWER_CUT and has_lost_nothing):
        return Harm.CRASH_POINT if step.crash_point else Harm.RESTART
    return HARM_BY_EFFECT.get(step.effect, Harm.NOISE)
