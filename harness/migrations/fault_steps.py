"""Reads the steps of runs that release 1.0 or an earlier one has stored, which have no typed steps.

They have kills and pauses as actions, and the steps of a compound fault as lines, such as "isolated n1".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.cluster import Edge
from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.crashes.records import (
    CRASH_TYPE_NAME,
    describe_crashes,
    encode_crashes_as_fault_parameters,
    parse_crashes_from_fault_parameters,
)
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.faults.step import Effect, FaultStep, find_most_affected_nodes, format_clause
from splitbrain.harness.faults.targets import list_links_to_or_from_nodes
from splitbrain.harness.util.units import SECOND

REPORTED_ACTIONS = {"killed": (Effect.KILL, "started"), "paused": (Effect.PAUSE, "resumed")}
EFFECT_BY_CRASH_KIND = {"power": Effect.POWER_CUT, "error": Effect.POWER_CUT, "stall": Effect.SLOWDOWN}


class _Wording(NamedTuple):
    """One action of a script. `undo` and `text` refer to the groups of `pattern`, the first of which is the target."""

    effect: Effect
    pattern: str
    undo: str
    text: str  # If it does not refer to the target, the nodes become its subject.


WORDINGS = (
    _Wording(Effect.KILL, "killed (.+)", "started {0}", "was killed"),
    _Wording(Effect.POWER_CUT, "cut the power of (.+) and started them", "", "lost power"),
    _Wording(Effect.POWER_CUT, "cut the power of (.+)", "started {0}", "lost power"),
    _Wording(Effect.PAUSE, "paused (.+)", "resumed {0}", "was paused"),
    _Wording(Effect.CUT_OFF, "isolated (.+)", "reconnected {0}", "was cut off"),
    _Wording(Effect.CUT_OFF, "cut the links (.+)", "restored the links {0}", "the links {0} were cut"),
    _Wording(Effect.CUT_OFF, "cut the link (.+)", "restored the link {0}", "the link {0} was cut"),
    _Wording(Effect.CUT_OFF, "held back messages (.+)", "delivered the held messages {0}", "messages {0} were held"),
    _Wording(
        Effect.BAD_LINKS,
        "held back one connection (.+)",
        "delivered the held connection {0}",
        "one connection {0} was held",
    ),
    _Wording(
        Effect.BAD_LINKS,
        "(?:delayed|began to delay) messages (.+?),? by (.+)",
        "ended the delay of messages {0}",
        "messages {0} were delayed by {1}",
    ),
    _Wording(
        Effect.BAD_LINKS, "slowed (all) round trips by (.+)", "ended the slowdown", "{0} round trips took {1} longer"
    ),
    _Wording(
        Effect.CLOCK,
        "stopped the monotonic clock of (.+)",
        "corrected the clock of {0}",
        "the monotonic clock of {0} was stopped",
    ),
    _Wording(
        Effect.CLOCK,
        "set the wall clock of (.+) back by (.+)",
        "corrected the clock of {0}",
        "the wall clock of {0} was set back by {1}",
    ),
    _Wording(Effect.ADMIN, "asked (.+) to hand over to (.+)", "", "{0} was asked to hand over to {1}"),
    _Wording(Effect.ADMIN, "began to remove (.+)", "began to add {0}", "was asked to leave the cluster"),
    _Wording(Effect.ADMIN, "began to add (.+)", "", "was asked to join the cluster again"),
    _Wording(Effect.SLOWDOWN, "began to hold the disk of (.+)", "released the disk of {0}", "the disk of {0} was held"),
    _Wording(
        Effect.DISK_ERROR,
        "made the syncs of (.+) fail",
        "cut the power of {0} and started them",
        "the syncs of {0} began to fail",
    ),
)


def restore_steps(faults: Iterable[RecordedFault], all_nodes: Sequence[str]) -> None:
    for fault in faults:
        if not any(record.phase == FaultPhase.STEP and "step" in record.evidence for record in fault.phases):
            fault.restored_steps = _read_steps(fault, fault.nodes or all_nodes)


def _read_steps(fault: RecordedFault, all_nodes: Sequence[str]) -> list[FaultStep]:
    """Returns the steps without their lost files. `all_nodes` are the nodes that the fault could act on."""
    reported = _read_reported_steps(fault)
    if fault.family == CRASH_TYPE_NAME:
        return _add_crash_points(fault, reported)
    if fault.family == COMPOUND.name:
        return [_take_reported_times(step, reported) for step in _read_script_steps(fault, all_nodes)] or reported
    healed_ns = fault.phase_time_ns(FaultPhase.HEALED)
    if "failed_syncs" in fault.phase_evidence(FaultPhase.TOOK_EFFECT) and healed_ns is not None:
        text = format_clause(fault.nodes, "lost power after the failed syncs")
        return [FaultStep(fault.id, Effect.POWER_CUT, tuple(fault.nodes), healed_ns, healed_ns, text)]
    return reported


def _read_script_steps(fault: RecordedFault, all_nodes: Sequence[str]) -> list[FaultStep]:
    lines = _list_timed_lines(fault)
    steps = []
    for index, (start_ns, line) in enumerate(lines):
        for wording in WORDINGS:
            if match := re.fullmatch(wording.pattern, line):
                undo = wording.undo.format(*match.groups()) or line
                end_ns = next((at_ns for at_ns, later in lines[index:] if later == undo), fault.end_ns)
                nodes, links = _parse_target(wording.effect, match[1], all_nodes)
                text = wording.text.format(*match.groups())
                if "{0}" not in wording.text:
                    text = format_clause(nodes, text)
                steps.append(FaultStep(fault.id, wording.effect, nodes, start_ns, end_ns, text, tuple(links)))
                break
    return steps


def _list_timed_lines(fault: RecordedFault) -> list[tuple[int, str]]:
    if lines := [(record.at_ns, record.evidence["line"]) for record in fault.phases if "line" in record.evidence]:
        return lines
    evidence = (record.evidence for record in fault.phases if record.phase != FaultPhase.STEP)
    summary: list[str] = next((facts["steps"] for facts in evidence if "steps" in facts), [])
    return [(fault.start_ns + round(seconds * SECOND), line) for seconds, line in map(parse_script_step, summary)]


def _parse_target(effect: Effect, target: str, all_nodes: Sequence[str]) -> tuple[tuple[str, ...], list[Edge]]:
    """Returns the nodes and links that a text such as "n1 and n2", "to n1" or "between all nodes" refers to."""

    def list_named(text: str) -> tuple[str, ...]:
        words = text.replace(",", " ").split()
        return tuple(node for node in all_nodes if node in words) or tuple(all_nodes)

    named = list_named(target)
    if effect not in {Effect.CUT_OFF, Effect.BAD_LINKS}:
        return named, []
    if target.startswith("between "):
        return named, list_links_to_or_from_nodes(named, named)
    if not target.startswith(("from ", "to ")):
        return named, list_links_to_or_from_nodes(named, all_nodes)
    senders, _, receivers = f" {target}".partition(" to ")
    links = [(source, peer) for source in list_named(senders) for peer in list_named(receivers) if source != peer]
    return find_most_affected_nodes(links), links


def _read_reported_steps(fault: RecordedFault) -> list[FaultStep]:
    """Reads the kills and pauses that a fault has reported. Nodes share a step if they also came back together."""
    records = [record for record in fault.phases if record.phase == FaultPhase.STEP]
    steps: list[FaultStep] = []
    for index, record in enumerate(records):
        action = record.evidence.get("action", "")
        if action not in REPORTED_ACTIONS:
            continue
        effect, undo_action = REPORTED_ACTIONS[action]
        undos = [later for later in records[index:] if later.evidence.get("action") == undo_action]
        nodes_by_end: dict[int | None, list[str]] = {}
        for node in record.evidence["nodes"]:
            end_ns = next((undo.at_ns for undo in undos if node in undo.evidence["nodes"]), None)
            nodes_by_end.setdefault(end_ns, []).append(node)
        for end_ns, nodes in nodes_by_end.items():
            text = format_clause(nodes, f"was {action}")
            steps.append(FaultStep(fault.id, effect, tuple(nodes), record.at_ns, end_ns, text))
    return steps


def _take_reported_times(step: FaultStep, reported: Sequence[FaultStep]) -> FaultStep:
    """A script writes its line only after the nodes have exited, or even restarted. The reported kill is exact."""
    kills = [kill for kill in reported if kill.takes_nodes_down and set(kill.nodes) <= set(step.nodes)]
    if not step.takes_nodes_down or not kills:
        return step
    kill = min(kills, key=lambda kill: abs(kill.start_ns - step.start_ns))
    return replace(step, start_ns=kill.start_ns, end_ns=kill.end_ns)


def _add_crash_points(fault: RecordedFault, reported: Sequence[FaultStep]) -> list[FaultStep]:
    """Turns those kills of a `crash` fault that happened at a crash point into crashes."""
    steps = list(reported)
    crashes = parse_crashes_from_fault_parameters(fault.resolved.get("parameters") or {})
    records = [record for record in fault.phases if record.phase == FaultPhase.TOOK_EFFECT]
    effect = EFFECT_BY_CRASH_KIND.get(fault.kind, Effect.KILL)
    for crash, record in zip(crashes, records, strict=False):
        if crash.phase is NodePhase.FIRST_START:
            continue
        victim = fault.nodes[0]
        text = str(describe_crashes(victim, encode_crashes_as_fault_parameters([crash])))
        step = FaultStep(fault.id, effect, (victim,), record.at_ns, record.at_ns, text, crash_point=crash.point)
        kills = [kill for kill in reported if victim in kill.nodes and kill.start_ns <= record.at_ns and kill in steps]
        if effect is Effect.SLOWDOWN:  # A stall is reported when it ends.
            step = replace(step, start_ns=max([fault.start_ns, *(kill.end_ns or 0 for kill in kills)]))
        elif kills:
            steps.remove(kills[-1])
            step = replace(step, start_ns=kills[-1].start_ns, end_ns=kills[-1].end_ns)
        steps.append(step)
    return steps


def parse_script_step(line: str) -> tuple[float, str]:
    """Splits an entry of `Script.lines` into the seconds since the start of the script, and the text."""
    seconds, _, step = line.partition(" s: ")
    return float(seconds), step
