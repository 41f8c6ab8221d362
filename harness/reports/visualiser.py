"""The page that plays a run step by step: `visualiser.html`, one file that needs no network."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.reports.headline import explain_outcome, recorded_outcome
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import VISUALISER_FILE
from splitbrain.harness.reports.templates import as_data, render_html_page
from splitbrain.harness.reports.visualiser_chapters import Walkthrough, build_walkthrough
from splitbrain.harness.util.files import write_atomically


def write_visualiser(folder: Path) -> Path:
    """Draws the page into a run folder and returns its path. Raises as `read_run` does, and OSError."""
    run = read_run(folder)
    outcome = recorded_outcome(run)
    sentence = explain_outcome(run)[0] if outcome == "violation" else ""
    return write_atomically(
        folder / VISUALISER_FILE,
        render_visualiser(build_walkthrough(run), "Step by step", folder.name, outcome, sentence),
    )


def render_visualiser(
    play: Walkthrough, heading: str, name: str, outcome: str, sentence: str = "", *, autoplay: bool = False
) -> str:
    """The page of some chapters; `by_itself`: it plays them one after the other when it is opened."""
    return render_html_page(
        "play.html",
        outcome,
        ["play.css"],
        ["unpack.js", "scene.js", "diagram.js", "play.js"],
        title=f"{heading}: {name} \N{MIDDLE DOT} Splitbrain",
        heading=heading,
        name=name,
        sentence=sentence,
        play=play,
        logs=any(node.cells for chapter in play.chapters for scene in chapter.steps for node in scene.nodes),
        report="" if autoplay else "report.html",
        data=as_data({"chapters": play.chapters, "broken": play.broken, "byItself": autoplay}),
    )
