"""Reads the steps of a compound fault from the lines that its script has recorded, such as "isolated n1".

These lines are all that simulated runs and earlier releases have, so their wording is part of the stored format.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from splitbrain.harness.cluster import Edge
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.scenario_scripting_api import parse_script_step
from splitbrain.harness.faults.step import Effect, FaultStep, find_most_affected_nodes, format_clause
from splitbrain.harness.faults.targets import list_links_to_or_from_nodes
from splitbrain.harness.reports.records import RecordedFault
from splitbrain.harness.util.units import SECOND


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


def read_script_steps(fault: RecordedFault, all_nodes: Sequence[str]) -> list[FaultStep]:
    """Returns the steps without their lost files. `all_nodes` are the nodes that the fault could act on."""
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
