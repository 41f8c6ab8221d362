"""Tests the chapters of the visualiser: which ones exist, the text of their steps, and the state of the nodes."""

from __future__ import annotations

import gzip
from pathlib import Path

import msgspec
import pytest

from benchmarks.bugs import chaos_plan_for_bug
from splitbrain.harness.campaigns.bug_detection_stats import read_bug_detection_stats
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.animation.causal_messages import (
    TRACE_FILE,
    find_messages_leading_to_last_event,
)
from splitbrain.harness.reports.animation.chapters import Chapter, build_step_by_step_animation
from splitbrain.harness.reports.animation.events import ENTRY_LABELS_FILE
from splitbrain.harness.reports.animation.steps import (
    ClusterStateTracker,
    VisualiserEvent,
    make_animation_event_from_text,
)
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.sample_run_folder import write_broken_invariant_run, write_run_folder


@pytest.fixture(scope="module")
def passing_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the folder of a simulated run of the correct build, in which the leader was isolated."""
    out = tmp_path_factory.mktemp("passing")
    plan = Plan(cluster="sim", faults=("partition:isolate-leader",), seconds=12.0, rate=60.0, seed=3, out=str(out))
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS, result.reasons
    return Path(result.run)


def find_chapter(folder: Path, title_prefix: str) -> Chapter:
    chapters = build_step_by_step_animation(read_run(folder)).chapters
    return next(chapter for chapter in chapters if chapter.title.startswith(title_prefix))


def list_step_texts(chapter: Chapter) -> list[str]:
    return [step.text for step in chapter.steps]


@pytest.mark.thorough
def test_election_chapter_runs_from_the_pre_vote_to_the_last_follower(passing_run: Path) -> None:
    texts = list_step_texts(find_chapter(passing_run, "Election of"))
    assert "has had no contact with a leader" in texts[0]
    assert "starts an election" in texts[1]
    assert sum(" votes for " in text for text in texts) >= 2
    (win,) = [text for text in texts if " is elected leader of term 1: " in text]
    assert win.endswith("have voted for it, a majority of 5.")
    assert texts.index(win) > 3
    assert sum("follows it" in text for text in texts) == 4


def test_election_captions_count_the_votes_as_they_arrive(passing_run: Path) -> None:
    captions = [step.caption for step in find_chapter(passing_run, "Election of").steps if step.caption]
    vote_counts = [int(caption.split(" has ")[1].split(";")[0]) for caption in captions if " has " in caption]
    assert vote_counts == sorted(vote_counts)
    assert vote_counts[0] == 1
    assert all(caption.endswith("3 are needed") for caption in captions)


def test_replicated_entry_starts_uncommitted_and_ends_committed_on_every_node(passing_run: Path) -> None:
    steps = find_chapter(passing_run, "The life of an entry").steps
    index = steps[0].focus_index
    assert steps[0].text.startswith("A client asks")
    commit_counts = [
        sum(entry.is_committed for node in step.nodes for entry in node.entries if entry.index == index)
        for step in steps
    ]
    assert commit_counts[0] == 0
    assert commit_counts == sorted(commit_counts)
    assert commit_counts[-1] == 5
    (entry,) = [entry for entry in steps[-1].nodes[0].entries if entry.index == index]
    assert entry.label


def test_first_chapter_of_an_invalid_history_ends_with_the_impossible_response(tmp_path: Path) -> None:
    walkthrough = build_step_by_step_animation(read_run(write_run_folder(tmp_path / "run", violation=True)))
    assert walkthrough.violated_rule == RULE_DESCRIPTIONS["linearizable"]
    assert walkthrough.violation_step
    assert walkthrough.chapters[0].title == "Where it broke"
    *_, response, conclusion = list_step_texts(walkthrough.chapters[0])
    assert conclusion == "This response is impossible: no order of the operations explains it."
    assert "A client asks" in response


def test_first_chapter_of_a_broken_invariant_ends_with_that_invariant(tmp_path: Path) -> None:
    walkthrough = build_step_by_step_animation(read_run(write_broken_invariant_run(tmp_path / "run")))
    assert walkthrough.chapters[0].steps[-1].text.startswith("Here a rule is broken: ")


def test_run_without_events_has_no_chapters(tmp_path: Path) -> None:
    (tmp_path / "run.json").write_bytes(msgspec.json.encode({"outcome": "pass", "plan": {"nodes": 3}}))
    assert build_step_by_step_animation(read_run(tmp_path)).chapters == []


def test_tracker_drops_truncated_and_compacted_entries() -> None:
    tracker = ClusterStateTracker(["n1"], {2: {1: "x = 1"}})
    for kind, fields in (
        ("appended", {"first": 1, "last": 4, "term": 2}),
        ("cut", {"from": 3}),
        ("compacted", {"index": 1}),
    ):
        tracker.apply_event(VisualiserEvent(0, "n1", kind, fields))
    # Entry 2 was appended in a batch of term 2, but its label reveals that the entry itself has term 1.
    assert tracker.nodes["n1"].term_by_index == {2: 1}
    assert tracker.nodes["n1"].last_index == 2


def test_tracker_unpauses_only_the_node_that_restarts() -> None:
    tracker = ClusterStateTracker(["n1", "n2"], {})
    tracker.apply_event(make_animation_event_from_text(0, "", "fault", "", fault="f", begins=True, paused=["n1", "n2"]))
    tracker.apply_event(VisualiserEvent(1, "n1", "started", {"term": 1}))
    assert [tracker.nodes[node].is_paused for node in ("n1", "n2")] == [False, True]


def test_broken_invariant_is_preceded_by_the_messages_that_caused_it(tmp_path: Path) -> None:
    """With this planted bug, a follower acknowledges an entry that it never received."""
    detection = next(row for row in read_bug_detection_stats() if row.bug == "append-over-gap")
    plan = msgspec.structs.replace(chaos_plan_for_bug(detection.bug, detection.seed), out=str(tmp_path))
    result = run_plan(plan, SilentProgress())
    assert result.outcome == Outcome.VIOLATION
    texts = list_step_texts(build_step_by_step_animation(read_run(Path(result.run))).chapters[0])
    request, response, violation = texts[-3:]
    assert " after entry " in request
    assert "I have your log up to entry" in response
    assert violation.startswith("Here a rule is broken")
    assert len(set(texts)) == len(texts), "no step may be repeated"


def test_long_delayed_message_is_shown_at_its_arrival(tmp_path: Path) -> None:
    records = [
        {"i": 0, "t": 0, "n": "n2", "k": "send", "to": "n1", "m": ["append", 1, 4, 1, 0, 3]},
        {"i": 1, "t": 7_000_000_000, "n": "n1", "k": "step", "c": [0], "e": ["AppendEntries"]},
    ]
    lines = b"".join(msgspec.json.encode(record) + b"\n" for record in records)
    (tmp_path / TRACE_FILE).write_bytes(gzip.compress(lines))
    (message,) = find_messages_leading_to_last_event(tmp_path, "n1", clock_offset_ns=0)
    assert (message.at_ns, message.fields["delay_seconds"]) == (6_999_999_999, 7.0)


def test_corrupt_trace_gives_no_messages(tmp_path: Path) -> None:
    (tmp_path / TRACE_FILE).write_bytes(b"torn")
    assert find_messages_leading_to_last_event(tmp_path, "n1", clock_offset_ns=0) == []


def test_corrupt_labels_and_incomplete_events_still_give_chapters(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    (folder / ENTRY_LABELS_FILE).write_bytes(gzip.compress(b'[1, 1, "x = 1"]\n' * 100)[:-20])
    kinds = ("leader-elected", "cut", "appended", "committed", "role", "started", "configured", "no-such-kind")
    for path in folder.glob("nodes/*/events.jsonl"):
        path.write_text(path.read_text() + "".join(f'{{"t": 5, "kind": "{kind}"}}\n' for kind in kinds) + "{torn")
    assert build_step_by_step_animation(read_run(folder)).chapters
