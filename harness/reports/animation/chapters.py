"""Builds the step-by-step animation of a run (visualiser.html).

The animation is divided into chapters, each about one topic such as an election or the violation. The run's events are
replayed once, and filters from selection.py pick the events for each chapter.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.animation.causal_messages import find_messages_leading_to_last_event
from splitbrain.harness.reports.animation.events import (
    iter_replication_events,
    read_non_replication_events,
    read_raft_log_entry_descriptions,
)
from splitbrain.harness.reports.animation.selection import ChapterQuery, build_animation_event_filters
from splitbrain.harness.reports.animation.steps import ClusterStateTracker, VisualiserEvent, VisualiserStep
from splitbrain.harness.reports.causes.explanation import explain_violation_causes
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.rules import RuleDescription, find_violated_rule
from splitbrain.harness.util.units import SECOND

MAX_STEPS_PER_CHAPTER = 40
# A run has too many log replication events to load them all, so they are loaded only for the periods that the animation
# shows. Each period is extended this far into the past, so that the nodes' Raft logs are up to date in its first frame.
REPLICATION_LOOKBACK_NS = SECOND


class Chapter(msgspec.Struct):
    """One chapter of a run's animation: a sequence of steps about one topic, such as an election."""

    title: str
    description: str
    steps: list[VisualiserStep] = []


class Walkthrough(msgspec.Struct):
    """The data for the step-by-step animation of one run.

    The animation has one chapter per topic, such as an election. If the run has a violation, the first chapter shows
    it. `violation_step` is the step of that chapter at which the violation happens, counted from 1.
    """

    chapters: list[Chapter]
    violated_rule: RuleDescription | None = None
    violation_step: int | None = None
    causes: list[str] = []


def build_step_by_step_animation(run: RunFiles) -> Walkthrough:
    """Builds a run's step-by-step animation, which has one chapter per topic, such as an election.

    If the run has a violation, the first chapter shows the violation.
    """
    events, clock_offset_ns = read_non_replication_events(run)
    labels = read_raft_log_entry_descriptions(run.folder)
    queries = build_animation_event_filters(run, _sort_by_time(events), labels)
    events += [event for query in queries for event in query.extra_events]
    if broken := run.broken_invariant:
        events += find_messages_leading_to_last_event(run.folder, broken.node, clock_offset_ns)
    windows_ns = [(query.start_ns - REPLICATION_LOOKBACK_NS, query.end_ns) for query in queries]
    events += iter_replication_events(run, windows_ns, clock_offset_ns)
    steps_per_query = _collect_matching_steps(ClusterStateTracker(run.nodes, labels), _sort_by_time(events), queries)
    chapters = [
        Chapter(query.title, query.description, _limit_chapter_steps(steps))
        for query, steps in zip(queries, steps_per_query, strict=True)
        if len(steps) > 1
    ]
    is_violation = run.metadata.get("outcome") == Outcome.VIOLATION
    return Walkthrough(
        chapters=chapters,
        violated_rule=find_violated_rule(run.findings) if is_violation else None,
        violation_step=_find_violation_step_number(chapters[0]) if chapters else None,
        causes=explain_violation_causes(run),
    )


def _sort_by_time(events: Iterable[VisualiserEvent]) -> list[VisualiserEvent]:
    return sorted(events, key=lambda event: event.at_ns)


def _collect_matching_steps(
    tracker: ClusterStateTracker, events: Iterable[VisualiserEvent], queries: Sequence[ChapterQuery]
) -> list[list[VisualiserStep]]:
    """Replays a run's events, and returns one list of animation steps for each event filter in `queries`."""
    steps_per_query: list[dict[str, VisualiserStep]] = [{} for _ in queries]
    for event in events:
        text, arrows = tracker.apply_event(event)
        if not text:
            continue
        for query, steps_by_text in zip(queries, steps_per_query, strict=True):
            if query.start_ns <= event.at_ns <= query.end_ns and query.includes_event(event, tracker):
                # If several animation steps have the same text, keep only the last of them.
                steps_by_text.pop(text, None)
                steps_by_text[text] = tracker.capture_step(event, (text, arrows), query.focus_index)
    return [list(steps_by_text.values()) for steps_by_text in steps_per_query]


def _limit_chapter_steps(steps: list[VisualiserStep]) -> list[VisualiserStep]:
    """Drops the earliest steps from a long chapter of the animation, but keeps client responses and the violation."""
    optional_positions = [position for position, step in enumerate(steps) if step.kind not in {"client", "broken"}]
    dropped_positions = set(optional_positions[: max(0, len(steps) - MAX_STEPS_PER_CHAPTER)])
    return [step for position, step in enumerate(steps) if position not in dropped_positions]


def _find_violation_step_number(chapter: Chapter) -> int | None:
    return max((number for number, step in enumerate(chapter.steps, start=1) if step.kind == "broken"), default=None)
