"""Records the events of nodes, such as elections, exits and broken invariants, in the run log and the timeline."""

from __future__ import annotations

from splitbrain.harness.analysis.live_rules import list_failed_starts, should_abandon
from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.failover import find_leader_isolation_period
from splitbrain.harness.util.units import MILLISECOND, SECOND

REQUIRED_EVENT_KINDS = frozenset(
    {
        EventKind.LEADER_ELECTED,
        EventKind.RESIGNED,
        EventKind.PROCESS_EXITED,
        EventKind.INVARIANT_BROKEN,
        EventKind.START_REFUSED,
    }
)
"""The main loop always subscribes to these node events, even if they are not recorded and no fault waits for them."""

COMMIT_SAMPLE_INTERVAL_NS = 500 * MILLISECOND


def handle_node_event(loop: LoopState, event: NodeEvent) -> None:
    """Updates the run log with an event, and appends the event to the timeline in cluster.jsonl."""
    at_ns = event.at - loop.start_ns
    line = {"t": at_ns, "node": event.node, "kind": event.kind, **event.fields}
    if loop.evidence:
        loop.evidence.record_node_event(event, loop.elapsed_ns())
    match event.kind:
        case EventKind.SERVES_AGAIN if loop.inspector:
            loop.inspector.request_inspection(event.node, at_ns)
        case EventKind.LEADER_ELECTED:
            if loop.inspector:
                loop.inspector.record_election(event.node, at_ns)
            loop.log.nodes.elections.append((at_ns, event.node, int(event.fields["term"])))
            if loop.cluster.timing.measures_time_scale:
                _update_longest_failover(loop)
            if earlier_term := event.fields.get("earlier_term"):
                loop.log.caveats.append(
                    f"a term went back: {event.node} claimed to lead in term {event.fields['term']} at"
                    f" {at_ns / SECOND:.1f} s, after a leader had claimed term {earlier_term}"
                )
        case EventKind.PROCESS_EXITED | EventKind.EXITED_IN_FAULT | EventKind.WORKER_CRASHED:
            loop.log.record_exit(event, at_ns)
            line = list(loop.exits)[-1].timeline_line
            _abandon_if_hopeless(loop, event.node, at_ns)
        case EventKind.RESIGNED:
            loop.log.nodes.resignations.append((at_ns, event.node))
        case EventKind.START_REFUSED:
            # The node is right to refuse to start, because data that it had synced has been corrupted on its disk.
            loop.log.nodes.refused_starts.append(event.node)
        case EventKind.INVARIANT_BROKEN:
            loop.log.findings.append(_broken_invariant_finding(event))
        case EventKind.COMMITTED:
            _sample_commit_index(loop, event, at_ns)
            return
        case EventKind.APPENDED | EventKind.TRUNCATED | EventKind.VOTE_GRANTED | EventKind.DURABLE:
            # These events are too frequent to be written to cluster.jsonl. The harness collects them only to decide
            # when a fault starts or ends, as in "kill the node after its next vote".
            return
    loop.recording.append_line("cluster.jsonl", line)


def _abandon_if_hopeless(loop: LoopState, node: str, at_ns: int) -> None:
    log = loop.log
    if not should_abandon(loop.exits, node, lambda: loop.list_down_nodes(log.plan.node_ids)):
        return
    if not log.nodes.abandoned:
        log.caveats.append(f"not checked: liveness, because Splitbrain stopped restarting {node}")
    log.nodes.abandoned[node] = at_ns
    loop.stop_restarting(node)
    count = len(list_failed_starts(loop.exits, node))
    loop.progress.print_message(f"{node} has failed to start {count} times in the same way; going on without it")


def _update_longest_failover(loop: LoopState) -> None:
    """Updates the longest failover time: how long the cluster took to replace a leader that was lost to a fault."""
    log = loop.log
    for fault in log.schedule:
        if fault.id not in loop.unrecovered_faults:
            continue
        absence = find_leader_isolation_period(fault, log)
        if absence is not None and absence.replaced_at_ns is not None:
            log.nodes.failover_seconds = max(
                log.nodes.failover_seconds, (absence.replaced_at_ns - absence.start_ns) / SECOND
            )


def _broken_invariant_finding(event: NodeEvent) -> Finding:
    rule, cause, evidence = (str(event.fields[name]) for name in ("rule", "cause", "evidence"))
    return Finding(Outcome.VIOLATION, Check.INVARIANT, rule, cause, node=event.node, evidence=evidence)


def _sample_commit_index(loop: LoopState, event: NodeEvent, at_ns: int) -> None:
    """Writes the latest commit index of each node to the timeline twice a second. Nodes report it far more often."""
    loop.pending_commit_samples[event.node] = {
        "t": at_ns,
        "node": event.node,
        **event.fields,
        "kind": EventKind.COMMITTED,
    }
    if at_ns >= loop.next_commit_sample_ns:
        for line in loop.pending_commit_samples.values():
            loop.recording.append_line("cluster.jsonl", line)
        loop.pending_commit_samples.clear()
        loop.next_commit_sample_ns = at_ns + COMMIT_SAMPLE_INTERVAL_NS
