"""Tests that each lesson shows its subject, even after changes to the node have changed what the seeds do."""

from __future__ import annotations

import pytest

from splitbrain.harness.commands.lessons import LESSONS, Lesson, simulate_raft_tutorial_example

EXPECTED_PHRASES = {
    "1.": ("votes for itself", "have voted for it, a majority of 4"),
    "2.": (
        "A client asks",
        " to its log",
        "copies entry",
        "A majority has",
        "responds to a client: done",
        "learns that entry",
    ),
    "3.": ("its leader has other entries there", "copies entr"),
    "4.": ("from its log: its snapshot replaces them", "It installs a snapshot"),
    "5.": ("now needs two majorities", "uses a configuration with the members"),
    "6.": ("if bank0/account-0 = 100", "refused (too-little)"),
    "7.": ("responds to client 0: done", "responds to client 1: done"),
    "8.": ("write 90 at X", "at X. The response is: 50", "response is impossible"),
}


@pytest.mark.parametrize("lesson", LESSONS, ids=lambda lesson: lesson.title)
@pytest.mark.thorough
def test_lesson_contains_the_steps_of_its_subject(lesson: Lesson) -> None:
    chapter = simulate_raft_tutorial_example(lesson)
    text = " ".join(step.text for step in chapter.steps)
    for phrase in EXPECTED_PHRASES[lesson.title.split()[0]]:
        assert phrase in text


@pytest.mark.thorough
def test_lesson_on_a_write_has_eight_steps() -> None:
    """The write is requested, proposed, copied to two followers, committed, answered, and learned by both."""
    assert len(simulate_raft_tutorial_example(LESSONS[1]).steps) == 8
