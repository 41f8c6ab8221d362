"""Lays out the picture of a story: one row for each node, and one column for each moment.

The columns are in the order of time, but all have the same width. On a linear axis, an acknowledgement and a power cut
3 ms later could not be told apart if the loss shows only after 20 s.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec
import numpy as np

from splitbrain.checker.fate.record import Anomaly
from splitbrain.harness.faults.step import Effect, FaultStep
from splitbrain.harness.reports.causes.incident import Incident
from splitbrain.harness.reports.causes.story import Story
from splitbrain.harness.reports.leader_history import list_claimed_leaderships, list_current_leader_over_time
from splitbrain.harness.reports.node_outages import list_downtimes, list_pauses
from splitbrain.harness.reports.overview.moments import Moment, MomentKind, list_moments, make_response_moment
from splitbrain.harness.reports.overview.responses import Response, list_responses
from splitbrain.harness.reports.records import NodeInterval
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.reports.text.operations import format_value_without_quotes

MAX_COLUMNS = 9
EXAMINATION_NOTES = {"lagging": "still lagging", "unobserved": "no final read"}


class Band(NamedTuple):
    """A period in which a node had a state. Positions are percentages of the width of all columns."""

    state: str
    left: float
    width: float


class Tick(NamedTuple):
    """A response that has no column."""

    left: float
    moment: Moment


class Row(msgspec.Struct, frozen=True):
    node: str  # "" for responses whose node is unknown
    bands: list[Band]  # later ones cover earlier ones
    ticks: list[Tick]
    last_read: Moment | None  # None if the node returned no value from the violation on
    note: str  # from the examination of the healed cluster: why the last read may not be what the node has


class Picture(msgspec.Struct, frozen=True):
    key: str | None
    moments: list[Moment]  # the most important first
    rows: list[Row]

    @property
    def has_last_reads(self) -> bool:
        return any(row.last_read for row in self.rows)

    def list_columns(self, count: int = MAX_COLUMNS) -> list[Moment]:
        """Returns the most important moments in the order of time. A failure comes after what coincides with it."""
        return sorted(self.moments[:count], key=lambda moment: (moment.at_ns, moment.kind is MomentKind.WRONG))


def draw_picture(run: RunFiles, story: Story) -> Picture | None:
    """Returns None if there is no sequence of events at known nodes to show."""
    fate = story.incident.fate
    key, responses = None, []
    if wrong := story.incident.first_wrong:
        key = fate.key if fate else (run.invalid_verdict or {}).get("key")
        responses = list_responses(run, wrong, key)
    last_reads = {
        response.operation.node: make_response_moment(response, _judge_last_read(response, story.incident))
        for response in responses
        if response.is_read and response.operation.last_event_ns >= story.end_ns
    }
    steps = list_fault_steps(run)
    moments = [moment for moment in list_moments(run, story, responses, steps) if moment.nodes]
    moments = moments[:MAX_COLUMNS]
    named_nodes = {node for moment in moments for node in moment.nodes} | last_reads.keys()
    if len(moments) < 2 or not any(named_nodes):
        return None
    times_ns = sorted(moment.at_ns for moment in moments)
    periods = list(_iter_periods(run, steps))
    key_name = None if key is None else format_value_without_quotes(key)
    notes = dict(_iter_examination_notes(run, key_name))
    rows = [
        Row(
            node,
            _place_bands(node, periods, times_ns),
            _place_ticks(node, responses, times_ns),
            last_reads.get(node),
            notes.get(node, ""),
        )
        for node in dict.fromkeys([*run.nodes, *sorted(named_nodes)])
    ]
    return Picture(key_name, moments, rows)


def _iter_examination_notes(run: RunFiles, key: str | None) -> Iterator[tuple[str, str]]:
    for record in run.stored.examination:
        if record.key == key:
            for node, status in record.nodes.items():
                yield node, EXAMINATION_NOTES.get(status, "")


def _judge_last_read(response: Response, incident: Incident) -> MomentKind:
    fate, update = incident.fate, incident.update
    if response.operation is incident.first_wrong:
        return MomentKind.WRONG
    # Only an acknowledged update is certain to belong there.
    if fate and fate.anomaly is not Anomaly.DUPLICATED and update and update.type == "ok":
        for last in fate.last_responses:
            if last.event.invoke_index == response.operation.invocation.i and last.has_update is not None:
                return MomentKind.GOOD if last.has_update else MomentKind.WRONG
    return MomentKind.RESPONSE


def _iter_periods(run: RunFiles, steps: Sequence[FaultStep]) -> Iterator[tuple[str, NodeInterval]]:
    for step in steps:
        if not step.takes_nodes_down and step.effect is not Effect.PAUSE:
            state = "cut-off" if step.effect is Effect.CUT_OFF else "disturbed"
            yield from ((state, NodeInterval(node, step.start_ns, step.end_ns)) for node in step.nodes)
    leaders = list_current_leader_over_time(run)
    for claim in list_claimed_leaderships(run):
        own = [leader for leader in leaders if (leader.node, leader.start_ns) == (claim.node, claim.start_ns)]
        deposed_ns = own[0].end_ns if own else claim.start_ns
        if deposed_ns is not None:
            yield "deposed", NodeInterval(claim.node, deposed_ns, claim.end_ns)
    yield from (("leader", leader) for leader in leaders)
    yield from (("paused", pause) for pause in list_pauses(run))
    yield from (("down", downtime) for downtime in list_downtimes(run))


def _locate_time(at_ns: int, times_ns: Sequence[int]) -> float:
    """Returns a percentage. Each moment is at the centre of its column, and time is linear between two of them."""
    centres = (np.arange(len(times_ns)) + 0.5) * 100 / len(times_ns)
    return round(float(np.interp(at_ns, times_ns, centres, left=0, right=100)), 1)


def _place_bands(node: str, periods: Sequence[tuple[str, NodeInterval]], times_ns: Sequence[int]) -> list[Band]:
    bands = []
    for state, period in periods:
        if period.node == node:
            left = _locate_time(period.start_ns, times_ns)
            right = 100 if period.end_ns is None else _locate_time(period.end_ns, times_ns)
            if right > left:
                bands.append(Band(state, left, round(right - left, 1)))
    return bands


def _place_ticks(node: str, responses: Sequence[Response], times_ns: Sequence[int]) -> list[Tick]:
    by_position = {
        _locate_time(response.operation.last_event_ns, times_ns): response
        for response in responses
        if response.operation.node == node
        and times_ns[0] < response.operation.last_event_ns < times_ns[-1]
        and response.operation.last_event_ns not in times_ns
    }
    return [Tick(left, make_response_moment(response)) for left, response in by_position.items()]
