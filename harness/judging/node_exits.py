"""Turns the exit of a node that no fault has killed into a finding."""

from __future__ import annotations

import re
from collections.abc import Collection

from splitbrain.harness.cluster import NANOSECONDS, Fault, NodeEvent
from splitbrain.harness.faults.clock import CLOCK
from splitbrain.harness.ground.node_output import quote_output
from splitbrain.harness.judging.findings import Finding
from splitbrain.harness.judging.run_log import CHANGES_OF_MEMBERS, RunLog, describe_in, last_crash_of
from splitbrain.harness.systems.catalog import OWN

ASSERTION_STATUS = 70  # the exit status of a built-in node whose assertion has failed
SIGKILL_STATUSES = frozenset({-9, 128 + 9})  # as Python and as shells report it
HOST_ERRORS = ("No space left on device", "Cannot allocate memory", "Too many open files")
ASSERTION_MARKERS = ("assertion failed", "what this node has promised is lost")
ASSERTION_PREFIX = "assertion failed: "
TRUNCATED_COMMITTED = "that is committed: nodes that elected"  # a built-in node was told to drop committed entries
EXCUSING_FAMILIES = CHANGES_OF_MEMBERS | {CLOCK.name}
"""A correct node may exit under these faults: it was removed from the cluster, or it cannot trust its clock."""
EXCUSE_GRACE_NS = 2 * NANOSECONDS  # after such a fault has healed, because correcting a clock also makes it jump


def record_exit(
    log: RunLog, event: NodeEvent, now_ns: int, healing: Collection[str], active: Collection[Fault]
) -> None:
    """Records a `process-exited` event. The exit ends the run, unless the node is restarted.

    `healing` has the ids of the faults whose recovery is not confirmed yet; the `active` faults have not ended.
    """
    lines, code = event.fields.get("last_lines", []), event.fields.get("code")
    has_assertion_status = log.plan.system == OWN and code == ASSERTION_STATUS
    if has_assertion_status or any(marker in line for line in lines for marker in ASSERTION_MARKERS):
        log.findings.append(_failed_assertion(event))
    elif event.fields.get("starts_again") and not _is_caused_by_host(event):
        crashed = event.fields["crashed"] and not _is_excused(log, event.node, now_ns, healing)
        _record_restartable_exit(log, event, now_ns, active, crashed=crashed)
    else:
        log.findings.append(_final_exit(log, event))


def _is_caused_by_host(event: NodeEvent) -> bool:
    if event.fields.get("code") in SIGKILL_STATUSES:
        return True
    return any(error in line for line in event.fields.get("last_lines", [])[-3:] for error in HOST_ERRORS)


def _is_excused(log: RunLog, node: str, now_ns: int, healing: Collection[str]) -> bool:
    since_ns = now_ns - round(EXCUSE_GRACE_NS * log.tempo)
    just_healed = {step.fault for step in log.progress if step.phase == "healed" and step.at > since_ns}
    on_node = {step.fault for step in log.progress if node in step.resolved.get("nodes", ())}
    recent = on_node & {*healing, *just_healed}
    return any(fault.family in EXCUSING_FAMILIES for fault in log.schedule if fault.id in recent)


def _failed_assertion(event: NodeEvent) -> Finding:
    lines = event.fields.get("last_lines", [])
    message = next((line.rpartition(ASSERTION_PREFIX)[2] for line in reversed(lines) if ASSERTION_PREFIX in line), "")
    part = "state-machine-safety" if any(TRUNCATED_COMMITTED in line for line in lines) else ""
    evidence = _describe_death(event) + _quote(event)
    return Finding("violation", "assertion", re.sub(r"\d+", "#", message), part, node=event.node, evidence=evidence)


def _final_exit(log: RunLog, event: NodeEvent) -> Finding:
    """Returns the finding for a node that is not restarted. A real node may be a victim of its host."""
    if log.simulated:
        return Finding("violation", "exit", node=event.node, evidence=_describe_death(event) + _quote(event))
    if event.fields.get("code") in SIGKILL_STATUSES:
        advice = "this machine may have run out of memory. Free some, or use fewer --nodes"
    else:
        advice = (
            f"the store itself may have crashed. Read its log in nodes/{event.node}/ of the run's folder, and repair"
            " what ended it"
        )
    evidence = f"{_describe_death(event)}: {advice}{_quote(event)}"
    return Finding("infrastructure", "exit", node=event.node, evidence=evidence)


def _describe_death(event: NodeEvent) -> str:
    return f"{event.node} died without having been killed (exit {event.fields.get('code')})"


def _quote(event: NodeEvent) -> str:
    quote = quote_output(event.fields)
    return f"; {quote}" if quote else ""


def _record_restartable_exit(
    log: RunLog, event: NodeEvent, now_ns: int, active: Collection[Fault], *, crashed: bool
) -> None:
    """Records a node's first crash, or the latest reason why it cannot be started again."""
    node, status = event.node, f"exit {event.fields.get('code')}"
    when = f"at {now_ns / NANOSECONDS:.1f} s"
    if crash := last_crash_of(log, node):
        when += f", after {crash.id} ({describe_in(log, crash)})"
    elif active:
        when += f", during {' and '.join(describe_in(log, fault) for fault in active)}"
    what = f"ended by itself {when}" if crashed else f"never served again after it had ended by itself, last {when}"
    finding = Finding("violation", "exit", node=node, evidence=f"{node} {what} ({status}){_quote(event)}")
    if crashed:
        log.crashes.setdefault(node, finding)
    else:
        log.failed_starts[node] = finding
