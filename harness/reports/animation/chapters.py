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
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.rules import RuleDescription, find_violated_rule
from splitbrain.harness.util.units import SECOND

MAX_STEPS_PER_CHAPTER = 40
STORY_EVENT_KINDS = frozenset({"client", "broken", "fault", "leads", "log"})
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
    story = tell_story(run)
    queries = build_animation_event_filters(run, _sort_by_time(events), labels, story)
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
    is_violation = run.stored.outcome == Outcome.VIOLATION
    return Walkthrough(
        chapters=chapters,
        violated_rule=find_violated_rule(run.findings) if is_violation else None,
        violation_step=_find_violation_step_number(chapters[0]) if chapters else None,
        causes=story.lines if story else [],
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
                # Of steps with the same text only the last is kept, unless each of them changes a node's lane.
                identity = f"{event.at_ns} {text}" if event.kind in {"fault", "leads"} else text
                steps_by_text.pop(identity, None)
                steps_by_text[identity] = tracker.capture_step(event, (text, arrows), query.focus_index)
    return [list(steps_by_text.values()) for steps_by_text in steps_per_query]


def _limit_chapter_steps(steps: list[VisualiserStep]) -> list[VisualiserStep]:
    """Drops the earliest steps from a long chapter of the animation, but keeps those that the story is made of."""
    optional_positions = [position for position, step in enumerate(steps) if step.kind not in STORY_EVENT_KINDS]
    room = max(MAX_STEPS_PER_CHAPTER // 2, MAX_STEPS_PER_CHAPTER - (len(steps) - len(optional_positions)))
    dropped_positions = set(optional_positions[:-room])
    return [step for position, step in enumerate(steps) if position not in dropped_positions]


def _find_violation_step_number(chapter: Chapter) -> int | None:
    return max((number for number, step in enumerate(chapter.steps, start=1) if step.kind == "broken"), default=None)
