"""Turns judged exits into findings: one for each distinct crash of a node.

Exits of a node that have the same name share a finding, so a crash loop is reported once. Exits with different names do
not, or the mark of one would hide the other. The first violation of a name stands for it, or else its first exit.

If a member keeps exiting until the end of the run, it has *stayed down*. Its last exit is then a violation, whatever
explains it: a full disk may excuse an exit, but the node must come back once there is space. Only damaged files are a
reason to stay down (`corrupted_nodes.py`).
"""

from __future__ import annotations

import signal
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from splitbrain.harness.analysis.corrupted_nodes import make_finding_for_corrupted_node
from splitbrain.harness.analysis.crash_signatures import add_crash_details
from splitbrain.harness.analysis.review.excuses import (
    Ruling,
    advise_on_unexplained_crash,
    replace_special_characters,
    suggest_pattern,
)
from splitbrain.harness.analysis.review.failed_starts import list_failed_starts, may_be_waiting
from splitbrain.harness.analysis.review.node_exits import JudgedExit, NodeExits, sign_exit
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.faults.crashes.records import (
    AFTER_FIRST_START_KILL,
    FIRST_START_FACTS,
    describe_crashes,
    is_first_start_crash,
)
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS
from splitbrain.harness.nodes.crashes.exit_reader import SIGNAL_REPORT
from splitbrain.harness.nodes.output import summarize_node_output
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.calm_periods import find_nodes_down_by_exits
from splitbrain.harness.record.fault_history import find_last_crash_fault
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import CRASH_LOOP_EXITS, RunLog
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.harness.util.units import SECOND

# A wrapper ends with the signal of its child. Looking up the stack, or a daemon's closed port, can take this long.
RELAY_NS = 10 * SECOND


def insert_final_exits(exits: NodeExits, findings: Sequence[Finding]) -> list[Finding]:
    """Adds the violations that have ended the run to those that the loop has recorded, in the order of events."""
    merged = list(findings)
    for each in reversed([each for each in exits if _has_ended_run(exits.log, each)]):
        merged.insert(each.recorded.finding_count, sign_exit(exits.log, each, _describe_in_one_line(each)))
    return merged


def _has_ended_run(log: RunLog, judged: JudgedExit) -> bool:
    return (
        judged.ends_run and judged.is_violation and bool(judged.assertion or not log.capabilities.host_can_kill_nodes)
    )


def list_exit_findings(exits: NodeExits) -> list[Finding]:
    """Returns the findings for all other exits that are not explained, or after which a node never recovered."""
    down = _find_nodes_that_stayed_down(exits)
    findings = [
        finding
        for node in sorted({each.node for each in exits})
        for finding in _list_node_findings(exits, node, is_down=node in down)
    ]
    return sorted(findings, key=lambda finding: finding.at_ns or 0)


def list_excused_exits(exits: NodeExits) -> Iterator[ExcusedCrash]:
    for each in exits:
        if (excuse := each.judgment.excuse) and not is_relayed(exits, each):
            finding = sign_exit(exits.log, each, each.facts.message)
            yield ExcusedCrash(
                each.node,
                each.at_ns,
                each.facts.kind,
                compute_finding_signature(finding),
                each.facts.message,
                excuse,
                stack=finding.stack,
                rule=each.judgment.rule,
            )


def is_relayed(exits: NodeExits, worker: JudgedExit) -> bool:
    """Returns whether this is the crash of a worker that has ended its node too. The node's exit then stands for it."""
    return worker.facts.is_worker and any(
        each.node == worker.node
        and not each.facts.is_worker
        and each.facts.exit_signal == worker.facts.exit_signal
        and -SECOND < each.at_ns - worker.at_ns < RELAY_NS
        for each in exits
    )


def _list_node_findings(exits: NodeExits, node: str, *, is_down: bool) -> Iterator[Finding]:
    reported = [
        each
        for each in exits
        if each.node == node
        and each.judgment.ruling is not Ruling.EXPLAINED
        and not (each.is_reported_as_logged or _has_ended_run(exits.log, each) or is_relayed(exits, each))
    ]
    restarted = exits.list_restarted(node)
    crashes = [each for each in restarted if each.is_node_crash]
    lasting = exits.find_lasting_exit(node) if is_down else None
    if lasting and crashes and lasting.name != restarted[-1].name:
        lasting = None
    last = lasting or (crashes[-1] if is_down and crashes else None)
    violations = [*(each for each in reported if each.is_violation), *filter(None, [lasting])]
    firsts: dict[str, JudgedExit] = {}
    for each in (*violations, *reported):
        firsts.setdefault(each.name, each)
    for first in firsts.values():
        stayed_down = last is not None and first.name == last.name
        finding = _make_finding(exits, first, stayed_down=stayed_down)
        yield add_crash_details(finding, first.crash, *(each.crash for each in reported if each.name == first.name))


def _find_nodes_that_stayed_down(exits: NodeExits) -> set[str]:
    log = exits.log
    # A node that is down without exiting again and again may only be slow to start.
    late = [each.node for each in exits if each.at_ns > log.recovery.start_ns and not each.facts.is_worker]
    down = {node for node in log.nodes.down if late.count(node) >= CRASH_LOOP_EXITS}
    down |= {node for _, node in log.final.unresponsive_nodes} & find_nodes_down_by_exits(log)
    if log.nodes.abandoned:  # The others have had less time, and may need those nodes.
        looping = {node for node in down if len(list_failed_starts(exits, node)) >= CRASH_LOOP_EXITS}
        down = {node for node in looping if not may_be_waiting(exits, node)}
    return down | log.nodes.abandoned.keys()


def _make_finding(exits: NodeExits, judged: JudgedExit, *, stayed_down: bool) -> Finding:
    log, node = exits.log, judged.node
    lines = _describe_exit(exits, judged, stayed_down=stayed_down)
    if node in find_corrupted_nodes(log, judged.at_ns):
        return make_finding_for_corrupted_node(node, lines, judged.at_ns)
    if stayed_down:
        finding = sign_exit(log, replace(judged, assertion=None), "\n".join(lines))
        return replace(finding, first_start_crash=_describe_first_start_crash(log, judged))
    if judged.is_violation:
        return sign_exit(log, judged, "\n".join(lines))
    lines += advise_on_unexplained_crash(judged.judgment, _suggest_declaration(judged))
    evidence = ("; " if judged.assertion else "\n").join(lines)
    return replace(sign_exit(log, judged, evidence), outcome=Outcome.INCONCLUSIVE)


def _suggest_declaration(judged: JudgedExit) -> str:
    """A signal's number is no cause, and would match every crash with that signal."""
    if judged.crash.gist and not SIGNAL_REPORT.fullmatch(judged.crash.message):
        line = judged.facts.line if judged.facts.line.startswith("{") else judged.crash.message
        return suggest_pattern(mask_secrets(line))
    return f"^{replace_special_characters(judged.name)}$"


def _describe_exit(exits: NodeExits, judged: JudgedExit, *, stayed_down: bool) -> list[str]:
    log, node, facts = exits.log, judged.node, judged.facts
    fault = find_last_crash_fault(log, node, judged.at_ns)
    is_failed_start = fault is not None or not (judged.is_node_crash and facts.has_served)
    if facts.is_worker:
        headline = f"a process of {node} crashed, and the node went on"
    elif facts.is_at_shutdown:
        headline = f"{node} crashed when it was stopped at the end of the run"
    elif judged.fields.get("was_cut_short"):
        headline = f"{node} crashed, and was killed inside its crash handler"
    elif not stayed_down:
        headline = f"{node} exited unexpectedly" if facts.has_served else f"{node} exited while it was starting"
    elif is_failed_start or node in log.nodes.abandoned:
        headline = f"{node} kept exiting after its restarts" if facts.has_served else f"{node} could not start again"
    else:
        headline = f"{node} exited unexpectedly, and did not serve at the end of the run"
    crash = _describe_first_start_crash(log, judged) if stayed_down else ""
    lines = [f"{headline} {AFTER_FIRST_START_KILL}" if crash else headline]
    if not facts.is_worker:
        lines.append(summarize_node_output(judged.fields, separator="\n") or "it wrote nothing")
    lines += [*map(mask_secrets, judged.crash.compared), *_describe_site(judged)]
    when = (
        f"at {judged.at_ns / SECOND:.1f} s"
        if judged.at_ns >= 0 and not log.nodes.startup_failure
        else "before the load"
    )
    status = (
        f"it reported signal {facts.exit_signal}"
        if "was_cut_short" in judged.fields
        else f"exit status {judged.fields.get('code')}"
    )
    lines.append(f"{status} {when}")
    if facts.exit_signal in CRASH_SIGNALS:
        lines[-1] += f" ({signal.Signals(facts.exit_signal).name})"
    exit_count = sum(each.node == node and each.facts.is_worker == facts.is_worker for each in exits)
    if exit_count >= CRASH_LOOP_EXITS:
        lines.append(f"{'its processes crashed' if facts.is_worker else 'it exited'} {exit_count} times in all")
    if stayed_down and node in log.nodes.abandoned:
        seconds = log.nodes.abandoned[node] / SECOND
        lines.append(f"Splitbrain stopped restarting it at {seconds:.1f} s, so liveness was not checked")
    if crash:
        lines += [crash, *FIRST_START_FACTS]
    return lines


def _describe_first_start_crash(log: RunLog, judged: JudgedExit) -> str:
    fault = find_last_crash_fault(log, judged.node, judged.at_ns)
    return str(describe_crashes(judged.node, fault.parameters)) if fault and is_first_start_crash(fault) else ""


def _describe_site(judged: JudgedExit) -> list[str]:
    crash, why_missing = judged.crash, judged.fields.get("stack", {}).get("missing")
    if "+0x" in crash.site:
        return [f"{crash.site}; a build with symbols would name the function"]
    may_inline = any(frame.may_inline and frame.function in crash.site for frame in crash.stack if frame.function)
    if may_inline and not (crash.is_identified or judged.facts.is_worker or "jvm_frames" in judged.fields):
        return [f"{crash.site}, or a function inlined there; a build with debug information would tell them apart"]
    if crash.site:
        return [crash.site]
    return [f"no stack: {why_missing}"] if why_missing and not crash.stack else []


def _describe_in_one_line(judged: JudgedExit) -> str:
    description = f"{judged.node} died without having been killed (exit {judged.fields.get('code')})"
    output = summarize_node_output(judged.fields)
    return "; ".join(filter(None, [description, output, *map(mask_secrets, judged.crash.compared)]))
