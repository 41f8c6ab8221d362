"""Turns the exits of nodes that no fault has killed into findings.

The `part` of such a finding is the node's own error without its numbers and paths. So one bug has one signature at
every crash point and on every node, and the plain signature `exit` in a list of known failures covers all of them.
"""

from __future__ import annotations

import re

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.analysis.error_signature import error_signature
from splitbrain.harness.analysis.fault_history import (
    corrupted_nodes,
    describe_faults_before,
    describe_last_crash,
    describe_lost_data,
    is_excused,
)
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import NodeExit, RunLog, last_crash_fault
from splitbrain.harness.cluster import NANOSECONDS, NodeEvent
from splitbrain.harness.disk.crash_coverage import NodePhase
from splitbrain.harness.faults.describe_crash import FIRST_START_ADVICE
from splitbrain.harness.nodes.log_patterns import HOST_ERROR, NETWORK_ERROR
from splitbrain.harness.nodes.node_output import CRASH_LINE, quote_output

ASSERTION_STATUS = 70  # the exit status of a built-in node whose assertion has failed
SIGKILL_STATUSES = frozenset({-9, 128 + 9})  # as Python and as shells report it
SHELL_SIGNAL_STATUSES = range(128 + 1, 128 + 32)
CANNOT_START = "could not start again"
CORRUPTION_EXCUSE = "a bit had flipped on its disk, and a correct store may refuse to serve from damaged data"
ADDRESS_IN_USE = "address already in use"
ASSERTION_MARKERS = ("assertion failed", "what this node has promised is lost")
ASSERTION_PREFIX = "assertion failed: "
TRUNCATED_COMMITTED = "that is committed: nodes that elected"  # a built-in node was told to drop committed entries


def record_exit(log: RunLog, event: NodeEvent, now_ns: int) -> None:
    """Records a `process-exited` event. The exit ends the run, unless the node is restarted."""
    lines, code = event.fields.get("last_lines", []), event.fields.get("code")
    has_assertion_status = log.plan.system == BUILTIN and code == ASSERTION_STATUS
    if has_assertion_status or any(marker in line for line in lines for marker in ASSERTION_MARKERS):
        log.findings.append(_failed_assertion(event))
    elif not event.fields.get("starts_again") or _is_caused_by_host(event):
        log.findings.append(_final_exit(log, event))
    elif _has_crashed(event) and not is_excused(log, event.node, now_ns):
        log.crashes.setdefault(event.node, NodeExit(now_ns, event.fields))
        log.crash_times.setdefault(event.node, []).append(now_ns)
    else:
        # The first of the starts that fail in the same way is nearest to the cause.
        earlier, latest = log.failed_starts.get(event.node), NodeExit(now_ns, event.fields)
        if earlier is None or _signature(earlier) != _signature(latest):
            log.failed_starts[event.node] = latest


def exit_findings(log: RunLog) -> list[Finding]:
    """Returns a finding for each node that crashed while it served, or that exited and did not serve again."""
    silent = {node for _, node in log.unresponsive_nodes}
    exits = {node: failed for node, failed in log.failed_starts.items() if node in silent} | log.crashes
    in_order = sorted(exits.items(), key=lambda item: item[1].at_ns)
    return [_exit_finding(log, node, node_exit, stayed_down=node in silent) for node, node_exit in in_order]


def _exit_finding(log: RunLog, node: str, node_exit: NodeExit, *, stayed_down: bool) -> Finding:
    cause = describe_last_crash(log, node, node_exit.at_ns)
    if not stayed_down:
        outcome = "ended by itself" if cause is None else "later ended by itself"
    elif cause is not None or node not in log.crashes:
        outcome = CANNOT_START
    else:
        outcome = "ended by itself, and did not serve at the end of the run"
    lines = [
        f"{node} {outcome}" if cause is None else f"{cause}, and {outcome}",
        quote_output(node_exit.fields, separator="\n") or "it wrote nothing",
        f"exit status {node_exit.fields.get('code')} at {node_exit.at_ns / NANOSECONDS:.1f} s",
    ]
    if outcome == CANNOT_START:
        lines += describe_lost_data(log, node, node_exit.at_ns)
    if cause is None:
        lines += describe_faults_before(log, node, node_exit.at_ns)
    crash = last_crash_fault(log, node, node_exit.at_ns)
    if stayed_down and crash is not None and crash.parameters.get("phase") == NodePhase.FIRST_START:
        lines.append(FIRST_START_ADVICE)
    if node in corrupted_nodes(log, node_exit.at_ns):
        evidence = "\n".join([*lines, CORRUPTION_EXCUSE])
        return Finding("inconclusive", "silent", node=node, evidence=evidence, at_ns=node_exit.at_ns)
    evidence = "\n".join(lines)
    return Finding("violation", "exit", part=_signature(node_exit), node=node, evidence=evidence, at_ns=node_exit.at_ns)


def _signature(node_exit: NodeExit) -> str:
    """Returns what the exit has in common with others of the same cause."""
    fields = node_exit.fields
    error, code = fields.get("first_error"), fields.get("code") or 0
    if error is not None and CRASH_LINE.search(error):
        return error_signature(error, fields.get("error_frame"))
    # A process that a signal has ended had no chance to log why.
    if code < 0 or code in SHELL_SIGNAL_STATUSES:
        return f"signal {abs(code) % 128}"
    if error is None or NETWORK_ERROR.search(error):
        error = next((line for line in reversed(fields.get("last_lines", ())) if line.strip()), "")
    return error_signature(error) or f"status {code}"


def _has_crashed(event: NodeEvent) -> bool:
    """Returns whether the process had served. If its address was in use, another process accepted the connections."""
    return event.fields["crashed"] and ADDRESS_IN_USE not in event.fields.get("first_error", "").lower()


def _is_caused_by_host(event: NodeEvent) -> bool:
    if event.fields.get("code") in SIGKILL_STATUSES:
        return True
    lines = event.fields.get("last_lines", [])[-3:]
    if CRASH_LINE.search(first_error := event.fields.get("first_error", "")):
        lines = [first_error, *lines]  # the last lines of a panic are its stack trace
    return any(HOST_ERROR.search(line) for line in lines)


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
