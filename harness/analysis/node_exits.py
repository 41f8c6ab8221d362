"""Reports nodes that exit by themselves, rather than being killed by a fault.

Such an exit is normally a violation, unless `excuses.py` finds a reason for it. The harness restarts the
node, as a supervisor would, so that the run also shows whether data was lost. If the test machine caused the exit, it
is an infrastructure error instead.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping
from itertools import filterfalse
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import get_store_specific_checks
from splitbrain.harness.adapters.store_specific_checks import FailedAssertion
from splitbrain.harness.analysis.corrupted_nodes import make_finding_for_corrupted_node
from splitbrain.harness.analysis.crash_signatures import add_crash_details, name_exit, name_gist, name_site
from splitbrain.harness.analysis.excuses import CrashFacts, find_excuse
from splitbrain.harness.analysis.failed_starts import list_failed_starts, may_be_waiting
from splitbrain.harness.analysis.released_signatures import add_released_exit_names, drop_rust_backtraces
from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.crashes.records import FIRST_START_FACTS, describe_crashes, is_first_start_crash
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.nodes.crashes.record import CrashKind
from splitbrain.harness.nodes.error_lines import CRASH_LINE, HOST_ERROR, is_mild
from splitbrain.harness.nodes.output import quote_exit, summarize_node_output
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.fault_history import find_last_crash_fault, find_removed_nodes
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import CRASH_LOOP_EXITS, RunLog
from splitbrain.harness.record.subjects import NodeExit, RecordedExit
from splitbrain.harness.util.units import SECOND

ADDRESS_IN_USE = "address already in use"
FAILED_OPENING = "failed-opening"  # the last exit of a node that never came back after a crash in its first start


def record_node_exit(log: RunLog, event: NodeEvent, at_ns: int) -> RecordedExit:
    """Records that a node's process has exited, and judges that. Without a restart, the test then stops."""
    event = _add_crash(event)
    recorded = RecordedExit(
        event,
        at_ns,
        len(log.faults.steps),
        len(log.findings),
        list(log.nodes.refused_starts),
        log.nodes.failover_seconds,
    )
    log.nodes.recorded_exits.append(recorded)
    recorded.excuse = _judge_exit(log, event, at_ns)
    return recorded


def drop_exit_judgments(log: RunLog) -> RunLog:
    """Returns a copy of the log without what `judge_recorded_exits` adds."""
    findings = [finding for finding in log.findings if finding.check not in {Check.ASSERTION, Check.EXIT}]
    return replace(log, findings=findings, nodes=replace(log.nodes, exits={}, excused_crashes=[], failed_starts={}))


def judge_recorded_exits(log: RunLog) -> None:
    """Reads the last output of each exit again, and judges the exit by what the log knew at that moment."""
    for recorded in log.nodes.recorded_exits:
        recorded.event = _add_crash(recorded.event)
        past = replace(
            log,
            faults=replace(log.faults, steps=log.faults.steps[: recorded.step_count]),
            findings=[],
            nodes=replace(
                log.nodes, refused_starts=recorded.refused_starts, failover_seconds=recorded.failover_seconds
            ),
        )
        recorded.excuse = _judge_exit(past, recorded.event, recorded.at_ns)
        log.findings[recorded.finding_count : recorded.finding_count] = past.findings


def _add_crash(event: NodeEvent) -> NodeEvent:
    if "output" not in event.fields:
        return event
    fields = {key: value for key, value in event.fields.items() if key != "crash"}
    return replace(event, fields={**fields, "crash": msgspec.to_builtins(read_crash(fields))})


def _judge_exit(log: RunLog, event: NodeEvent, at_ns: int) -> str | None:
    """Returns the exit's excuse."""
    fields, crash = event.fields, read_crash(event.fields)
    name = name_exit(crash, fields.get("code"))
    if event.kind == FAILED_OPENING:
        log.nodes.failed_starts[event.node] = NodeExit(at_ns, fields, name)
        return None
    last_lines = drop_rust_backtraces(fields).get("last_lines", [])
    last_lines = [*filterfalse(is_mild, last_lines[:-1]), *last_lines[-1:]]
    assertion = get_store_specific_checks(log.plan.system).classify_exit(fields.get("code"), last_lines)
    message = quote_exit(fields)
    facts = CrashFacts(
        node=event.node,
        at_ns=at_ns,
        kind=CrashKind.ASSERTION if assertion else crash.kind,
        message=message,
        source=crash.source,
        is_reported_bug=assertion is not None,
        has_served=_has_crashed_while_serving(event),
        fails_fast=fields.get("fails_fast", False),
        exposed_to=fields.get("exposed_to", ()),
    )
    excuse = find_excuse(log, facts)
    node_exit = NodeExit(at_ns, fields, name, excuse)
    if assertion and not excuse:
        log.findings.append(replace(_failed_assertion_finding(log, event, assertion), at_ns=at_ns))
    elif not fields.get("starts_again") or (_is_exit_caused_by_host(event) and not facts.exposed_to):
        log.findings.append(replace(_permanent_exit_finding(log, event), at_ns=at_ns))
    elif not excuse:
        log.nodes.exits.setdefault(event.node, []).append(node_exit)
    else:
        finding = (
            _failed_assertion_finding(log, event, assertion)
            if assertion
            else _exit_finding(log, event.node, node_exit, message)
        )
        signature = compute_finding_signature(finding)
        log.nodes.excused_crashes.append(
            ExcusedCrash(
                event.node,
                at_ns,
                facts.kind,
                signature,
                message,
                excuse,
                stack=finding.stack,
                former_signatures=finding.former_signatures,
            )
        )
        # A node that is no member need not run. If it never returns, the fault's recovery is missing.
        if event.kind == EventKind.PROCESS_EXITED and event.node not in find_removed_nodes(log.faults.steps):
            log.nodes.exits.setdefault(event.node, []).append(node_exit)
            _record_failed_start(log, event.node, node_exit)
        return excuse
    return None


def _record_failed_start(log: RunLog, node: str, node_exit: NodeExit) -> None:
    """Keeps the first of several exits with the same error. Its time is the best clue to the fault that caused it."""
    earlier_exit = log.nodes.failed_starts.get(node)
    if earlier_exit is None or earlier_exit.name != node_exit.name:
        log.nodes.failed_starts[node] = node_exit


def check_for_unexpected_node_exits(log: RunLog) -> list[Finding]:
    """Returns a finding for each distinct crash of a node that has no excuse, or after which it never recovered."""
    down = _find_nodes_that_stayed_down(log)
    findings = []
    for node in sorted({*log.nodes.exits, *log.nodes.failed_starts}):
        exits = [node_exit for node_exit in log.nodes.exits.get(node, ()) if node_exit.excuse is None]
        failed_start = log.nodes.failed_starts.get(node) if node in down else None
        if failed_start and (not exits or failed_start.name == log.nodes.exits[node][-1].name):
            exits.append(failed_start)
        firsts: dict[str, NodeExit] = {}
        for node_exit in exits:
            firsts.setdefault(node_exit.name, node_exit)
        for first in firsts.values():
            stayed_down = node in down and first.name == exits[-1].name
            finding = _restarted_node_finding(log, node, first, stayed_down=stayed_down)
            findings.append(add_crash_details(finding, *(read_crash(e.fields) for e in exits if e.name == first.name)))
    return sorted(findings, key=lambda finding: finding.at_ns or 0)


def _find_nodes_that_stayed_down(log: RunLog) -> set[str]:
    # A node that is down without exiting again and again may only be slow to start.
    late_exits = [crash.node for crash in log.nodes.excused_crashes if crash.at_ns > log.recovery.start_ns]
    down = {node for node in log.nodes.down if late_exits.count(node) >= CRASH_LOOP_EXITS}
    down |= {node for _, node in log.final.unresponsive_nodes}
    if log.nodes.abandoned:  # The others have had less time, and may need those nodes.
        looping = {node for node in down if len(list_failed_starts(log, node)) >= CRASH_LOOP_EXITS}
        down = {node for node in looping if not may_be_waiting(log, node)}
    return down | log.nodes.abandoned.keys()


def _restarted_node_finding(log: RunLog, node: str, node_exit: NodeExit, *, stayed_down: bool) -> Finding:
    at_ns = node_exit.at_ns
    crash = find_last_crash_fault(log, node, at_ns)
    is_failed_start = node_exit is log.nodes.failed_starts.get(node) or node in log.nodes.abandoned
    if stayed_down and (crash is not None or is_failed_start):
        result = "could not start again"
    elif stayed_down:
        result = "exited unexpectedly, and did not serve at the end of the run"
    else:
        result = "exited unexpectedly"
    lines = [
        f"{node} {result}",
        summarize_node_output(node_exit.fields, separator="\n") or "it wrote nothing",
        f"exit status {node_exit.fields.get('code')} at {at_ns / SECOND:.1f} s",
    ]
    if (exit_signal := find_exit_signal(node_exit.fields.get("code"))) in CRASH_SIGNALS:
        lines[-1] += f" ({signal.Signals(exit_signal).name})"
    lines[2:2] = _describe_site(node_exit)
    exit_count = len(log.crash_times.get(node, ())) + sum(excused.node == node for excused in log.nodes.excused_crashes)
    if exit_count >= CRASH_LOOP_EXITS:
        lines.append(f"it exited {exit_count} times in all")
    if stayed_down and node in log.nodes.abandoned:
        seconds = log.nodes.abandoned[node] / SECOND
        lines.append(f"Splitbrain stopped restarting it at {seconds:.1f} s, so liveness was not checked")
    if stayed_down and crash is not None and is_first_start_crash(crash):
        lines += [str(describe_crashes(node, crash.parameters)), *FIRST_START_FACTS]
    if node in find_corrupted_nodes(log, at_ns):
        return make_finding_for_corrupted_node(node, lines, at_ns)
    return _exit_finding(log, node, node_exit, "\n".join(lines))


def _describe_site(node_exit: NodeExit) -> list[str]:
    crash, why_missing = read_crash(node_exit.fields), node_exit.fields.get("stack", {}).get("missing")
    if "+0x" in crash.site:
        return [f"{crash.site}; a build with symbols would name the function"]
    if re.search(r", \S+\.rs$", crash.site):
        return [f"{crash.site}, or a function inlined there; a build with debug information would tell them apart"]
    if crash.site:
        return [crash.site]
    return [f"no stack: {why_missing}"] if why_missing and not crash.stack else []


def _exit_finding(log: RunLog, node: str, node_exit: NodeExit, evidence: str) -> Finding:
    finding = Finding(
        Outcome.VIOLATION, Check.EXIT, part=node_exit.name, node=node, evidence=evidence, at_ns=node_exit.at_ns
    )
    return _complete_finding(log, finding, node_exit.fields)


def _complete_finding(log: RunLog, finding: Finding, fields: Mapping[str, Any]) -> Finding:
    finding = add_released_exit_names(finding, fields, get_store_specific_checks(log.plan.system))
    return add_crash_details(finding, read_crash(fields))


def _has_crashed_while_serving(event: NodeEvent) -> bool:
    """Returns whether the node crashed after it had begun to accept connections.

    Returns False if the node failed with "address already in use". In that case, the connections were accepted by
    another process on the same port.
    """
    return event.fields.get("crashed", True) and ADDRESS_IN_USE not in event.fields.get("first_error", "").lower()


def _is_exit_caused_by_host(event: NodeEvent) -> bool:
    if find_exit_signal(event.fields.get("code")) == signal.SIGKILL:
        return True
    lines = event.fields.get("last_lines", [])[-3:]
    # Also search the first line of a panic, which holds the error message. The last lines of the node's log would show
    # only the end of the stack trace.
    if CRASH_LINE.search(first_error := event.fields.get("first_error", "")):
        lines = [first_error, *lines]
    return any(HOST_ERROR.search(line) for line in lines)


def _failed_assertion_finding(log: RunLog, event: NodeEvent, assertion: FailedAssertion) -> Finding:
    crash = read_crash(event.fields)
    rule = re.sub(r"\d+", "#", assertion.message) or (name_gist(crash) if "crash" in event.fields else "")
    part = name_site(crash) if get_store_specific_checks(log.plan.system).names_assertion_sites else assertion.cause
    evidence = _describe_unexpected_exit(event)
    finding = Finding(Outcome.VIOLATION, Check.ASSERTION, rule, part, node=event.node, evidence=evidence)
    return _complete_finding(log, finding, event.fields)


def _permanent_exit_finding(log: RunLog, event: NodeEvent) -> Finding:
    """Returns the finding for a node that has exited and is not restarted.

    If the test machine could have killed the node, for example for lack of memory, the finding is an infrastructure
    error. Otherwise it is a violation.
    """
    if not log.capabilities.host_can_kill_nodes:
        return Finding(Outcome.VIOLATION, Check.EXIT, node=event.node, evidence=_describe_unexpected_exit(event))
    if find_exit_signal(event.fields.get("code")) == signal.SIGKILL:
        advice = "this machine may have run out of memory. Free some, or use fewer --nodes"
    else:
        advice = (
            f"the store itself may have crashed. Read its log in nodes/{event.node}/ of the run's folder, and repair"
            " what ended it"
        )
    evidence = _describe_unexpected_exit(event, advice)
    return Finding(Outcome.INFRASTRUCTURE, Check.EXIT, node=event.node, evidence=evidence)


def _describe_unexpected_exit(event: NodeEvent, advice: str | None = None) -> str:
    description = f"{event.node} died without having been killed (exit {event.fields.get('code')})"
    if advice is not None:
        description += f": {advice}"
    if output := summarize_node_output(event.fields):
        description += f"; {output}"
    return description
