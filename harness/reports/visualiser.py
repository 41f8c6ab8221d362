"""The page that plays a run step by step: `visualiser.html`, one file that needs no network."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.reports.headline import outcome_of, sentences_of
from splitbrain.harness.reports.highlights import Play, played
from splitbrain.harness.reports.loader import read_run
from splitbrain.harness.reports.report import STEPS
from splitbrain.harness.reports.templates import as_data, page_of
from splitbrain.harness.util.files import write_whole


def write_visualiser(folder: Path) -> Path:
    """Draws the page into a run folder and returns its path. Raises as `read_run` does, and OSError."""
    run = read_run(folder)
    outcome = outcome_of(run)
    sentence = sentences_of(run)[0] if outcome == "violation" else ""
    return write_whole(folder / STEPS, drawn(played(run), "Step by step", folder.name, outcome, sentence))


def drawn(play: Play, heading: str, name: str, outcome: str, sentence: str = "", *, by_itself: bool = False) -> str:
    """The page of some chapters; `by_itself`: it plays them one after the other when it is opened."""
    return page_of(
        "play.html",
        outcome,
        ["play.css"],
        ["unpack.js", "scene.js", "diagram.js", "play.js"],
        title=f"{heading}: {name} \N{MIDDLE DOT} Splitbrain",
        heading=heading,
        name=name,
        sentence=sentence,
        play=play,
        logs=any(node.cells for chapter in play.chapters for scene in chapter.scenes for node in scene.nodes),
        report="" if by_itself else "report.html",
        data=as_data({"chapters": play.chapters, "broken": play.broken, "byItself": by_itself}),
    )
