"""Ranks the episodes of a failed run on real nodes. The ranking is that of the steps in the report's story."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.driver.scenario import Scenario, unroll_rounds
from splitbrain.harness.failures.episodes import Episode
from splitbrain.harness.failures.fault_times import scheduled_end_time_ns, scheduled_start_time_ns
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import is_exclusive_fault
from splitbrain.harness.faults.crashes.records import is_first_start_crash
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.faults.scheduling.rounds import EPISODE_PARAMETER, FORMER_LEADER_PARAMETER, split_round_from_id
from splitbrain.harness.faults.step import FINAL_RESTART_ID, FaultStep
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.reports.causes.experiment import Conclusion, read_experiment
from splitbrain.harness.reports.causes.incident import Incident, Symptom, find_incident
from splitbrain.harness.reports.causes.suspects import Suspects
from splitbrain.harness.reports.counterexample import list_counterexample_operations
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.search.follow_ups import FOLLOWS_PARAMETER


def rank_suspect_episodes(scenario: Scenario, run: RunFiles) -> list[Episode]:
    """Returns the episodes that began before the violation, the main suspect first.

    Each begins with its own main suspect. Of an episode that the run has repeated, only one round is returned.
    """
    experiment = read_experiment(run.folder)
    if experiment and experiment.conclusion == Conclusion.NEEDS_NO_FAULT:
        return []
    suspects = _keep_one_round(_rank_suspect_faults(scenario, run))
    episodes = []
    while suspects:
        episode = [fault for fault in suspects if _is_same_episode(suspects[0], fault)]
        suspects = [fault for fault in suspects if fault not in episode]
        episodes.append(_record_former_leaders(episode, scenario.plan, run))
    return episodes


def has_failed_before_any_fault(run: RunFiles) -> bool:
    """Returns whether all evidence of the primary violation is older than the start of the first fault."""
    incident = find_incident(run)
    if incident is None:
        return False
    proven_ns = max([incident.end_ns, *(operation.last_event_ns for operation in list_counterexample_operations(run))])
    starts_ns = [step.start_ns for step in list_fault_steps(run)]
    starts_ns += [
        _find_start_ns(fault) for fault in run.faults if fault.phase_time_ns(FaultPhase.REQUESTED) is not None
    ]
    rules = (incident.finding.rule if incident.finding else "", (run.invalid_verdict or {}).get("rule", ""))
    if any(get_anomaly_type(rule).is_damage for rule in rules):
        return not starts_ns  # Its first wrong response may have been mere lag, which a later fault made permanent.
    return all(start_ns > proven_ns for start_ns in starts_ns)


def _keep_one_round(suspects: Sequence[Fault]) -> list[Fault]:
    """Keeps the earliest round of each fault, under the id and with the best rank of all its rounds."""
    earliest: dict[str, Fault] = {}
    for fault in suspects:
        first_id, _ = split_round_from_id(fault.id)
        earliest[first_id] = min(fault, earliest.get(first_id, fault), key=scheduled_start_time_ns)
    return [replace(fault, id=first_id) for first_id, fault in earliest.items()]


def _is_same_episode(first: Fault, second: Fault) -> bool:
    if first is second or _is_follow_up_of(first, second) or _is_follow_up_of(second, first):
        return True
    if second.id == FINAL_RESTART_ID:  # Whatever did the damage, it showed only after this restart.
        return True
    if is_exclusive_fault(first) or is_exclusive_fault(second):
        return False
    return max(map(scheduled_start_time_ns, (first, second))) <= min(map(scheduled_end_time_ns, (first, second)))


def _is_follow_up_of(fault: Fault, earlier: Fault) -> bool:
    return fault.parameters.get(FOLLOWS_PARAMETER) == earlier.id


def _record_former_leaders(episode: Sequence[Fault], plan: Plan, run: RunFiles) -> Episode:
    """Notes in each fault which node led its role when the episode began; see `faults/scheduling/rounds.py`."""
    leader_by_fault = {recorded.id: recorded.resolved.get("leader") for recorded in run.faults}
    role_by_fault = {fault.id: find_role_targeted_by_fault(fault, plan.topology).name for fault in episode}
    leader_by_role: dict[str, str | None] = {}
    for fault in sorted(episode, key=scheduled_start_time_ns):
        leader_by_role.setdefault(role_by_fault[fault.id], leader_by_fault.get(fault.id))
    faults = []
    for fault in episode:
        parameters = fault.parameters
        if leader := leader_by_role[role_by_fault[fault.id]]:
            parameters = {FORMER_LEADER_PARAMETER: leader, EPISODE_PARAMETER: episode[0].id, **parameters}
        faults.append(replace(fault, parameters=parameters))
    return tuple(faults)


def _rank_suspect_faults(scenario: Scenario, run: RunFiles) -> list[Fault]:
    """Returns the faults that began before the violation. Those without a suspect step come last, the latest first."""
    if not run.faults:
        # A cluster that did not survive its first start has recorded no fault.
        return list(filter(is_first_start_crash, scenario.faults))
    incident = find_incident(run)
    violation_ns = incident.end_ns if incident else run.end_ns
    recorded_by_id = {recorded.id: recorded for recorded in run.faults}
    faults = {
        fault.id: _apply_recorded_times(fault, recorded_by_id[fault.id], violation_ns)
        for fault in unroll_rounds(scenario).faults
        if fault.id in recorded_by_id and _find_start_ns(recorded_by_id[fault.id]) <= violation_ns
    }
    latest_first = [fault.id for fault in sorted(faults.values(), key=scheduled_start_time_ns, reverse=True)]
    suspect_ids = [step.fault_id for step in _rank_steps(run, incident)] if incident else []
    # Even if the last fault did no damage, it may have exposed it, for example by an election.
    ranked_ids = dict.fromkeys([*suspect_ids[:1], *latest_first[:1], *suspect_ids, *latest_first])
    return [faults[fault_id] for fault_id in ranked_ids if fault_id in faults]


def _rank_steps(run: RunFiles, incident: Incident) -> list[FaultStep]:
    steps = list_fault_steps(run)
    suspects = Suspects(run, incident, steps)
    recent = suspects.list_in_window()
    ranked = [*recent, *suspects.list_earlier()]
    if not ranked or incident.symptom is not Symptom.STALE_READ:
        return ranked
    # A stale read is a race, which rarely depends on earlier damage. Another fault with a step like the main suspect,
    # such as another pause, is a better second chance.
    similar = [step for step in steps if step.effect is ranked[0].effect]
    return [ranked[0], *recent, *similar, *ranked]


def _find_start_ns(recorded: RecordedFault) -> int:
    """A crash counts as installed only at its crash point, but its preparation can do damage too."""
    return recorded.phase_time_ns(FaultPhase.REQUESTED, FaultPhase.INSTALLED) or 0


def _apply_recorded_times(fault: Fault, recorded: RecordedFault, violation_ns: int) -> Fault:
    start_ns = _find_start_ns(recorded)
    end_ns = violation_ns if recorded.end_ns is None else recorded.end_ns
    if is_exclusive_fault(fault):
        # It may have dragged on once the cluster was broken. The earlier end drops no steps, because a run always lets
        # such a fault finish.
        end_ns = min(end_ns, violation_ns)
    targets = fault.targets
    if any(target == "actor" or target.startswith("$") for target in targets):
        targets = tuple(recorded.nodes)  # The event or the fault that they refer to may be left out.
    return replace(fault, at=start_ns, until=max(end_ns, start_ns + 1), targets=targets)
