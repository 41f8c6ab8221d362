"""Tells the story of a run's primary violation: what happened to the value or the node until it went wrong.

A story states only what the run has recorded. It begins with the most suspect step, and then goes in the order of time:

    At 2.500 s, 0.49 s after the acknowledgement, n1 lost power (down until 3.500 s); `wal` lost unsynced data.
    2.010 s: n1 (leader) acknowledged write 2.
    5.010 s: wrong response: n1 (leader) returned 1.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

import msgspec

from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.reports.causes.experiment import Conclusion, read_experiment
from splitbrain.harness.reports.causes.incident import (
    Incident,
    Symptom,
    build_node_incident,
    find_incident,
    find_onset,
    list_possible_forwarders,
)
from splitbrain.harness.reports.causes.log_excerpts import LogLine, LogQuery, pick_quotes, select_log_lines
from splitbrain.harness.reports.causes.observations import (
    FAILURE_PHRASES,
    Observation,
    format_time,
    list_observations,
    summarize_end_state,
)
from splitbrain.harness.reports.causes.suspects import Reason, Suspect, is_file_named, rank_suspects
from splitbrain.harness.reports.counterexample import list_counterexample_operations
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.reports.steps.step import Effect, FaultStep
from splitbrain.harness.reports.text.sentences import capitalize_sentence
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

MAX_TOLD_STEPS = 3
MAX_OTHER_FAILURES = 2
MAX_NAMED_FILES = 2


class Story(msgspec.Struct, frozen=True):
    incident: Incident
    nodes: list[str]  # the nodes to look at, the most suspect first
    lines: list[str]
    steps: list[FaultStep]  # all suspect steps, the most suspect first
    told_steps: list[FaultStep]  # those that the lines name
    start_ns: int
    end_ns: int
    log_lines: list[LogLine]  # an excerpt of all nodes' logs, in order
    quotes: list[LogLine]  # the few most telling of these, in order


def tell_story(run: RunFiles) -> Story | None:
    """Returns None if the run has no violation, or if nothing is known about its time."""
    incident = find_incident(run)
    if incident is None:
        return None
    all_steps = list_fault_steps(run)
    onset = find_onset(run, incident)
    origin = onset or incident
    suspects = rank_suspects(run, origin, all_steps)
    told = _select_told_steps(incident, suspects)
    observations = list(list_observations(run, incident, told, all_steps))
    observations += [Observation(step.start_ns, _describe_step(incident, step)) for step in told[1:]]
    if onset:
        observations.append(Observation(onset.end_ns, "responses first disagreed on what happened at a revision"))
    observations.sort(key=lambda observation: observation.at_ns)
    lines = [
        *(f"{capitalize_sentence(line, run.nodes)}." for line in _write_opening(run, origin, suspects, all_steps)),
        *(f"{format_time(at_ns)}: {text}." for at_ns, text in observations),
        *summarize_end_state(run, incident),
        *islice(_describe_other_failures(run, incident, all_steps, told), MAX_OTHER_FAILURES),
        *_list_caveats(run, told),
    ]
    nodes = _list_suspect_nodes(incident, told, list_possible_forwarders(run, incident))
    start_ns = min([origin.start_ns, *(step.start_ns for step in told)])
    operations = [incident.update] if incident.update else list_counterexample_operations(run)
    keys = [incident.finding.key] if incident.finding else []
    query = LogQuery(start_ns, incident.end_ns, nodes or run.nodes, keys, operations, incident.error)
    log_lines = select_log_lines(run, query)
    steps = [suspect.step for suspect in suspects]
    quotes = pick_quotes(log_lines, query)
    return Story(incident, nodes, lines, steps, told, start_ns, incident.end_ns, log_lines, quotes)


def _select_told_steps(incident: Incident, suspects: Sequence[Suspect]) -> list[FaultStep]:
    """Returns the most suspect step, and then the next ones that did more than disturb a node."""
    if not suspects or suspects[0].reason is Reason.EARLIER:
        return []
    told = [suspects[0].step]
    if incident.symptom is Symptom.NODE_FAILURE:
        # Without the node's last kill, it would seem to have stayed down since the suspect step.
        kills = [step for step, _ in suspects if step.takes_nodes_down and incident.witness in step.nodes]
        last_kill = max(kills, key=lambda step: step.start_ns, default=told[0])
        if last_kill.start_ns > told[0].start_ns:
            told.append(last_kill)
    told += [step for step, reason in suspects if reason <= Reason.HOLDER_ABSENT and step not in told]
    return told[:MAX_TOLD_STEPS]


def _list_suspect_nodes(incident: Incident, told: Sequence[FaultStep], forwarders: Sequence[str]) -> list[str]:
    hit = list(told[0].nodes) if told else []
    involved = [node for node in (incident.witness, incident.writer) if node not in forwarders]
    if incident.symptom in {Symptom.WRONG_STATE, Symptom.EXTRA_EFFECT}:
        involved.reverse()
        victims = [node for node in involved if node in hit] or hit
        if incident.last_good and incident.last_good.node in hit:
            victims = [*victims, incident.last_good.node]
        involved = [*victims, *involved]
    return [node for node in dict.fromkeys(involved) if node] or hit


def _write_opening(
    run: RunFiles, incident: Incident, suspects: Sequence[Suspect], all_steps: Sequence[FaultStep]
) -> Iterator[str]:
    experiment = read_experiment(run.folder)
    if run.imported_from or (experiment and experiment.conclusion == Conclusion.NEEDS_NO_FAULT):
        return
    if not any(step.start_ns <= incident.end_ns for step in all_steps):
        is_onset = incident.first_wrong is not None and incident.end_ns < incident.first_wrong.last_event_ns
        yield f"no fault had taken effect until {format_time(incident.end_ns) if is_onset else 'then'}"
        return
    if not suspects or suspects[0].reason is Reason.EARLIER:
        if incident.symptom is Symptom.NODE_FAILURE:
            opening = f"no recent fault had hit {incident.witness or 'a node'}"
        else:
            opening = (
                f"no fault hit the nodes involved from {format_time(incident.intact_until_ns)} until the violation"
            )
        if suspects:
            step = suspects[0].step
            opening += f"; earlier, at {format_time(step.start_ns)}, {_describe_step(incident, step)}"
        yield opening
        return
    step = suspects[0].step
    yield f"at {format_time(step.start_ns)}{_relate_to_update(incident, step)}, {_describe_step(incident, step)}"


def _describe_step(incident: Incident, step: FaultStep) -> str:
    return f"{step.text}{_describe_end(incident, step)}{_describe_losses(incident, step)}"


def _describe_end(incident: Incident, step: FaultStep) -> str:
    if step.end_ns is None or not step.start_ns < step.end_ns <= incident.end_ns:
        return ""
    return f" ({'down ' if step.takes_nodes_down else ''}until {format_time(step.end_ns)})"


def _relate_to_update(incident: Incident, step: FaultStep) -> str:
    update = incident.update
    if update is None or update.type != "ok":
        return ""
    delay_ns = step.start_ns - update.last_event_ns
    delay = f"{abs(delay_ns) / SECOND:.2f} s"
    if abs(delay_ns) < 100 * MILLISECOND:
        delay = f"{abs(delay_ns) / MILLISECOND:.0f} ms"
    return f", {delay} {'after' if delay_ns >= 0 else 'before'} the acknowledgement"


def _describe_losses(incident: Incident, step: FaultStep) -> str:
    if step.effect is not Effect.POWER_CUT:
        return ""
    if not step.has_lost_data:
        return "; no file lost data" if step.lost_files.keys() == set(step.nodes) else ""
    losers = [node for node, paths in sorted(step.lost_files.items()) if paths]
    if incident.symptom is Symptom.NODE_FAILURE and incident.witness in losers:
        losers = [incident.witness]
    paths = list(dict.fromkeys(path for node in losers for path in step.lost_files[node]))
    paths.sort(key=lambda path: not is_file_named(path, incident.error))
    names = [f"`{path}`" for path in paths[:MAX_NAMED_FILES]]
    if len(paths) > MAX_NAMED_FILES:
        names.append("other files")
    if len(losers) == len(step.nodes):
        return f"; {join_with_and(names)} lost unsynced data"
    return f"; {join_with_and(losers)} lost unsynced data in {join_with_and(names)}"


def _describe_other_failures(
    run: RunFiles, primary: Incident, all_steps: Sequence[FaultStep], told: Sequence[FaultStep]
) -> Iterator[str]:
    """Gives one line to each other failure of a node, if its most suspect step has not been named yet."""
    named = list(told)
    for finding in run.findings:
        phrase = FAILURE_PHRASES.get(finding.check)
        if not phrase or not finding.is_violation or finding.at_ns is None or finding == primary.finding:
            continue
        incident = build_node_incident(run, finding, finding.node, finding.at_ns)
        for step, reason in rank_suspects(run, incident, all_steps)[:1]:
            if reason is not Reason.EARLIER and step not in named and step.start_ns <= primary.end_ns:
                named.append(step)
                failure = f"{finding.node or 'a node'} {phrase} at {format_time(finding.at_ns)}"
                yield f"Also, {failure}. Before that, {_describe_step(incident, step)}."


def _list_caveats(run: RunFiles, told: Sequence[FaultStep]) -> list[str]:
    told_ids = {step.fault_id for step in told}
    kinds = {fault.kind for fault in run.faults if fault.id in told_ids and fault.family == COMPOUND.name}
    return [compound.caveat for kind, compound in COMPOUND_FAULTS.items() if kind in kinds and compound.caveat]
