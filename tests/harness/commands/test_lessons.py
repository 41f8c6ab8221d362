"""Each lesson shows what it is about, whatever the node of today makes of the seeds."""

from __future__ import annotations

import pytest

from splitbrain.harness.commands.lessons import LESSONS, Lesson, record_lesson

SHOWS = {
    "1.": ("votes for itself", "have voted for it, a majority of 4"),
    "2.": (
        "A client asks",
        " to its log",
        "copies entry",
        "A majority has",
        "answers a client: done",
        "learns that entry",
    ),
    "3.": ("its leader has other entries there", "copies entr"),
    "4.": ("from its log: its snapshot replaces them", "It installs a snapshot"),
    "5.": ("now needs two majorities", "uses a configuration with the members"),
    "6.": ("if bank0/account-0 = 100", "refused (too-little)"),
    "7.": ("answers client 0: done", "answers client 1: done"),
    "8.": ("write 90 at X", "at X. The answer is: 50", "answer is impossible"),
}


@pytest.mark.parametrize("lesson", LESSONS, ids=lambda each: each.title)
@pytest.mark.thorough
def test_a_lesson_shows_what_it_is_about(lesson: Lesson) -> None:
    chapter = record_lesson(lesson)
    told = " ".join(scene.text for scene in chapter.steps)
    for words in SHOWS[lesson.title.split()[0]]:
        assert words in told


def test_the_life_of_a_write_has_the_eight_steps() -> None:
    """Asked, proposed, copied twice, committed, answered, and learned twice."""
    assert len(record_lesson(LESSONS[1]).steps) == 8
