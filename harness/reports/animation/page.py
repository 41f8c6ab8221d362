"""Writes visualiser.html, a self-contained page that plays a run step by step."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.reports.animation.chapters import Walkthrough, build_step_by_step_animation
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.templates import compress_json_for_page, render_html_page
from splitbrain.harness.reports.text.outcome import get_recorded_run_outcome
from splitbrain.harness.run_dir import VISUALISER_FILE
from splitbrain.harness.util.files import write_atomically


def write_run_animation_page(folder: Path) -> Path:
    """Writes visualiser.html into a run's folder, and returns its path.

    Raises `OSError` if the page cannot be written. Errors from loading the run (`read_run`) propagate too.
    """
    run = read_run(folder)
    outcome = get_recorded_run_outcome(run)
    overview = build_overview(run)
    headline = overview.headline if overview else ""
    page = render_run_animation_page(build_step_by_step_animation(run), "Step by step", folder.name, outcome, headline)
    return write_atomically(folder / VISUALISER_FILE, page)


def render_run_animation_page(
    walkthrough: Walkthrough, heading: str, run_name: str, outcome: str, headline: str = "", *, autoplay: bool = False
) -> str:
    """Returns the HTML page with a run's step-by-step animation. With `autoplay`, it plays through when opened."""
    nodes = (node for chapter in walkthrough.chapters for step in chapter.steps for node in step.nodes)
    chapter_data = {"chapters": walkthrough.chapters, "violationStep": walkthrough.violation_step, "autoplay": autoplay}
    return render_html_page(
        "visualiser.html",
        outcome,
        styles=["play.css"],
        scripts=["unpack.js", "scene.js", "sequence_diagram.js", "visualiser.js"],
        title=f"{heading}: {run_name} \N{MIDDLE DOT} Splitbrain",
        heading=heading,
        run_name=run_name,
        headline=headline,
        walkthrough=walkthrough,
        has_raft_logs=any(node.entries for node in nodes),
        # Only the Raft tutorial (`splitbrain lessons`) sets `autoplay`, and it has no report.html to link to.
        report_link=None if autoplay else "report.html",
        chapter_data=compress_json_for_page(chapter_data),
    )
