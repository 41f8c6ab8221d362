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

from splitbrain.harness.event_kinds import EXIT_EVENTS
from splitbrain.harness.faults.catalog import explain_fault
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.process.hold_records import describe_places
from splitbrain.harness.faults.step import RECORDING_DELAY_NS, Effect, FaultStep
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.causes.holds import SuspectHold, rank_holds
from splitbrain.harness.reports.causes.incident import (
    Incident,
    Symptom,
    find_incident,
    list_possible_forwarders,
)
from splitbrain.harness.reports.causes.log_excerpts import LogLine, LogQuery, pick_quotes, select_log_lines
from splitbrain.harness.reports.causes.observations import (
    FAILURE_PHRASES,
    StoryLine,
    format_time,
    list_observations,
    summarize_end_state,
)
from splitbrain.harness.reports.causes.retries import find_retry
from splitbrain.harness.reports.causes.suspects import Reach, Suspects, is_file_named, list_suspect_steps
from splitbrain.harness.reports.causes.window import Window
from splitbrain.harness.reports.counterexample import list_counterexample_operations
from splitbrain.harness.reports.leader_history import find_latest_election
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.reports.text.sentences import capitalize_sentence
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

MAX_TOLD_STEPS = 4
MAX_TOLD_HOLDS = 2
MAX_OTHER_FAILURES = 2
MAX_NAMED_FILES = 2
MIN_TOLD_KILL_NS = 5 * MILLISECOND


class Story(msgspec.Struct, frozen=True):
    incident: Incident
    nodes: list[str]  # the nodes to look at, the most suspect first
    window: Window
    opening: list[str]  # a retry that may be the cause, and the most suspect step unless faults play no part
    events: list[str]
    steps: list[FaultStep]  # those in the window, the most suspect first
    told_steps: list[FaultStep]  # those that the lines name
    start_ns: int
    end_ns: int
    log_lines: list[LogLine]  # an excerpt of all nodes' logs, in order
    quotes: list[LogLine]  # the few most telling of these, in order

    @property
    def lines(self) -> list[str]:
        return [*self.opening, *self.events]


def tell_story(run: RunFiles) -> Story | None:
    """Returns None if the run has no violation, or if nothing is known about its time."""
    incident = find_incident(run)
    if incident is None:
        return None
    all_steps = list_fault_steps(run)
    suspects = Suspects(run, incident, all_steps)
    window, steps = suspects.window, suspects.list_in_window()
    told = _select_told_steps(incident, suspects, steps)
    opening = []
    if not run.stored.imported_from and not suspects.needs_no_fault:
        opening = [f"{capitalize_sentence(_write_opening(incident, suspects, told, all_steps), run.nodes)}."]
        opening[:0] = _describe_earlier_violation(run, incident, told, all_steps)
    if retry := find_retry(run, incident):
        opening.insert(0, retry.describe(incident))
    further = _list_further_steps(incident, told or suspects.list_earlier()[:1], steps, all_steps)
    observations = list(list_observations(run, incident, window, told, all_steps))
    # The opening names the first step, but a series of steps would have a gap without it.
    series = [*told, *further] if told and incident.symptom is Symptom.NODE_FAILURE else []
    has_gap = any(step.fault_id == told[0].fault_id and step.start_ns < told[0].start_ns for step in series)
    listed = [*(told if has_gap else told[1:]), *further]
    observations += [StoryLine(step.start_ns, _describe_step(incident, step)) for step in listed]
    observations += _observe_holds(rank_holds(incident, suspects, all_steps), told)
    observations.sort(key=lambda observation: observation.at_ns)
    events = [
        *(f"{format_time(at_ns)}: {text}." for at_ns, text in observations),
        *summarize_end_state(run, incident),
        *_list_earlier_crashes_of_writer(run, incident, all_steps, told),
        *islice(_describe_other_failures(run, incident, all_steps, told), MAX_OTHER_FAILURES),
        *_explain_faults(run, [*told, *further]),
        *_list_caveats(run, told),
    ]
    nodes = _list_suspect_nodes(run, incident, told)
    start_ns = min([incident.start_ns, window.end_ns, *(step.start_ns for step in told)])
    query = _build_log_query(run, incident, window, nodes, told)
    log_lines = select_log_lines(run, query)
    quotes = pick_quotes(log_lines, query)
    return Story(incident, nodes, window, opening, events, steps, told, start_ns, incident.end_ns, log_lines, quotes)


def _observe_holds(holds: Sequence[SuspectHold], told: Sequence[FaultStep]) -> Iterator[StoryLine]:
    if traps := [each for each in holds if each.is_trap and each.distance_ns == 0]:
        nodes = join_with_and(sorted({each.step.nodes[0] for each in traps}))
        where = describe_places([each.hold.place for each in traps])
        yield StoryLine(min(each.hold.start_ns for each in traps), f"threads of {nodes} stopped briefly {where}")
    for each in [each for each in holds if not each.is_trap][:MAX_TOLD_HOLDS]:
        is_told = each.step in told and len(each.step.holds) == 1
        if each.is_close and not is_told:
            yield StoryLine(each.hold.start_ns, each.describe())


def _build_log_query(
    run: RunFiles, incident: Incident, window: Window, nodes: Sequence[str], told: Sequence[FaultStep]
) -> LogQuery:
    stops_ns = [step.start_ns for step in told if step.takes_nodes_down and incident.witness in step.nodes]
    return LogQuery(
        start_ns=min([window.start_ns, *(step.start_ns for step in told[:1])]),
        end_ns=window.end_ns,
        nodes=nodes or run.nodes,
        keys=[incident.finding.key] if incident.finding and incident.finding.key else [],
        operations=[incident.update] if incident.update else list_counterexample_operations(run),
        error=incident.error,
        stopped_ns=max(stops_ns, default=0) if incident.symptom is Symptom.NODE_FAILURE else 0,
    )


def _select_told_steps(incident: Incident, suspects: Suspects, steps: Sequence[FaultStep]) -> list[FaultStep]:
    """An outage is about the nodes that were out, although these are not the ones that went wrong."""
    if incident.is_outage and (in_force := [step for step in steps if step.spans(incident.end_ns, incident.end_ns)]):
        return in_force[:MAX_TOLD_STEPS]
    first = next((step for step in steps if suspects.find_reach(step) is not Reach.BYSTANDER), None)
    return [first, *suspects.list_companions(first)][:MAX_TOLD_STEPS] if first else []


def _list_further_steps(
    incident: Incident, named: Sequence[FaultStep], in_window: Sequence[FaultStep], all_steps: Sequence[FaultStep]
) -> list[FaultStep]:
    """Returns what else the suspect faults, and those still in force, had done to a node that failed.

    A node may serve on after the decisive step, such as a request to remove a member, so the window can miss that.
    """
    if incident.symptom is not Symptom.NODE_FAILURE:
        return []
    in_force = [step for step in in_window if step.spans(incident.end_ns, incident.end_ns)]
    fault_ids = {step.fault_id for step in (*named, *in_force) if step.effect is not Effect.HOLD}
    steps = [step for step in all_steps if step.fault_id in fault_ids and step.start_ns <= incident.end_ns]
    return [
        step for step in steps if step not in named and (step.touches(incident.witness) or step.effect is Effect.ADMIN)
    ]


def _list_earlier_crashes_of_writer(
    run: RunFiles, incident: Incident, all_steps: Sequence[FaultStep], told: Sequence[FaultStep]
) -> Iterator[str]:
    """A crash can leave a node with another state than its peers', which shows only once another node leads."""
    if not (incident.update and incident.update.type == "ok" and incident.symptom is Symptom.WRONG_STATE):
        return
    writer, start_ns = incident.writer, incident.update.start_ns
    untold = [step for step in all_steps if step not in told]
    if crashes := _describe_crashes(run, writer, untold, start_ns):
        yield f"Before it acknowledged the update, {writer} {crashes}."
    leader = find_latest_election(run, start_ns, run.role_of(writer))
    if leader and leader.node != writer and (crashes := _describe_crashes(run, leader.node, untold, start_ns)):
        yield f"{writer} may only have forwarded the update to the leader {leader.node}, which {crashes}."


def _describe_crashes(run: RunFiles, node: str, steps: Sequence[FaultStep], until_ns: int) -> str | None:
    times_ns = [step.start_ns for step in steps if step.takes_nodes_down and node in step.nodes]
    times_ns += [
        event["t"] for event in run.cluster_events if event.get("kind") in EXIT_EVENTS and event.get("node") == node
    ]
    times = [format_time(at_ns) for at_ns in sorted(times_ns) if 0 <= at_ns < until_ns]
    count = f" {len(times)} times, last" if len(times) > MAX_TOLD_STEPS else ""
    return f"had gone down{count} at {join_with_and(times[-MAX_TOLD_STEPS:])}" if times else None


def _describe_earlier_violation(
    run: RunFiles, incident: Incident, told: Sequence[FaultStep], all_steps: Sequence[FaultStep]
) -> Iterator[str]:
    """The suspect step may only have exposed a bug that had already shown, as in another workload."""
    findings = (each for each in (*run.findings, *run.stored.symptoms) if each.check == Check.HISTORY and each.at_ns)
    first = min(findings, key=lambda finding: finding.at_ns or 0, default=None)
    if not (told and incident.first_wrong and first and first.at_ns and first.at_ns < told[0].start_ns):
        return
    text = f"A response in workload {first.subject} was already wrong at {format_time(first.at_ns)}"
    for step in [step for step in list_suspect_steps(run, first, all_steps) if step.start_ns <= first.at_ns][:1]:
        text += f", after {step.text} at {format_time(step.start_ns)}"
    yield f"{text}. So the following step need not be the cause."


def _explain_faults(run: RunFiles, steps: Sequence[FaultStep]) -> list[str]:
    """Explains the compound faults, and those whose step only names them."""
    lines = []
    for fault in run.faults:
        texts = [step.text for step in steps if step.fault_id == fault.id]
        if texts and (fault.family == COMPOUND.name or any(text.startswith(fault.display_name) for text in texts)):
            name = fault.kind if fault.family == COMPOUND.name else fault.family
            lines.append(f"What the fault {name} is meant to do: {explain_fault(fault.family, fault.kind)}.")
    return list(dict.fromkeys(lines))


def _list_suspect_nodes(run: RunFiles, incident: Incident, told: Sequence[FaultStep]) -> list[str]:
    hit, forwarders = list(told[0].nodes) if told else [], list_possible_forwarders(run, incident)
    if incident.is_outage and not incident.witness:  # It is the others that should have served.
        return [node for node in run.nodes if all(node not in step.nodes for step in told)] or hit
    wrong = [incident.witness, incident.rival.node if incident.rival else ""]
    involved = [node for node in (*wrong, incident.writer) if node not in forwarders]
    if incident.symptom in {Symptom.WRONG_STATE, Symptom.EXTRA_EFFECT}:
        involved = [*([node for node in involved if node in hit] or hit), *involved]
    return [node for node in dict.fromkeys(involved) if node] or hit


def _write_opening(
    incident: Incident, suspects: Suspects, told: Sequence[FaultStep], all_steps: Sequence[FaultStep]
) -> str:
    if told:
        step = told[0]
        return f"at {format_time(step.start_ns)}{_relate_to_update(incident, step)}, {_describe_step(incident, step)}"
    window = suspects.window
    if not any(step.start_ns <= window.end_ns for step in all_steps):
        end = format_time(window.end_ns) if window.end_ns < incident.end_ns else "then"
        return f"no fault had taken effect until {end}"
    opening = f"no fault hit the nodes involved from {format_time(window.start_ns)} to {format_time(window.end_ns)}"
    for adverb, steps in (("elsewhere", suspects.list_in_window()), ("earlier", suspects.list_earlier())):
        if steps:
            opening += f"; {adverb}, at {format_time(steps[0].start_ns)}, {_describe_step(incident, steps[0])}"
    return opening


def _describe_step(incident: Incident, step: FaultStep) -> str:
    is_gradual = len(step.nodes) > 1 and step.kill_duration_ns >= MIN_TOLD_KILL_NS
    duration = f", which took {step.kill_duration_ns / MILLISECOND:.0f} ms" if is_gradual else ""
    return f"{step.text}{duration}{_describe_end(incident, step)}{_describe_losses(incident, step)}"


def _describe_end(incident: Incident, step: FaultStep) -> str:
    if step.end_ns is None or not step.start_ns < step.end_ns <= incident.end_ns:
        return ""
    if step.effect is Effect.ADMIN and step.end_ns - step.start_ns < RECORDING_DELAY_NS:
        return ""  # The request was only sent.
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
        if step.has_reverted_names:
            return "; unsynced changes to file names were undone"
        return "; no file lost data" if step.lost_files.keys() == set(step.nodes) else ""
    losers = [node for node, paths in sorted(step.lost_files.items()) if paths]
    if incident.symptom is Symptom.NODE_FAILURE and incident.witness in losers:
        losers = [incident.witness]
    paths = list(dict.fromkeys(path for node in losers for path in step.lost_files[node]))
    paths.sort(key=lambda path: not is_file_named(path, incident.error))
    torn = {path for path in paths if all(path in step.torn_files.get(node, ()) for node in losers)}
    names = [f"`{path}`{' (torn)' if path in torn else ''}" for path in paths[:MAX_NAMED_FILES]]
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
        for step in list_suspect_steps(run, finding, all_steps)[:1]:
            if step not in named and step.start_ns <= primary.end_ns:
                named.append(step)
                failure = f"{finding.node or 'a node'} {phrase} at {format_time(finding.at_ns)}"
                yield f"Also, {failure}. Before that, {step.text}."


def _list_caveats(run: RunFiles, told: Sequence[FaultStep]) -> list[str]:
    told_ids = {step.fault_id for step in told}
    kinds = {fault.kind for fault in run.faults if fault.id in told_ids and fault.family == COMPOUND.name}
    return [compound.caveat for kind, compound in COMPOUND_FAULTS.items() if kind in kinds and compound.caveat]
