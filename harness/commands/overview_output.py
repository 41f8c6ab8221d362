"""Prints the overview of a violation, and the pages and commands that lead further."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from pathlib import Path

from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_lines_with_label,
    print_plain,
    print_verdict,
)
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.overview.picture_text import format_picture
from splitbrain.harness.reports.overview.summary import Overview
from splitbrain.harness.reports.statements import format_statements_for_terminal
from splitbrain.harness.run_dir import VISUALISER_FILE
from splitbrain.harness.util.program_name import PROGRAM

PICTURE_INDENT = "    "
MAX_FRAMES = 8
MAX_PICTURE_WIDTH = 120


def print_overview(overview: Overview) -> None:
    print_verdict(Outcome.VIOLATION, overview.headline, overview.details)
    print_lines_with_label("conditions", *overview.cause)
    if rule := overview.rule:
        print_lines_with_label("the rule", f"{rule.statement} ({rule.source})")
    if overview.story and overview.story.nodes:
        print_lines_with_label("look at", ", ".join(overview.story.nodes))
    print_lines_with_label("before it", *overview.opening)
    print_lines_with_label("story", *overview.events)
    print_lines_with_label("log", *overview.log_lines)
    for crash in overview.crashes[:1]:
        rest = ["... (the report has all frames)"] if len(crash.stack) > MAX_FRAMES else []
        print_lines_with_label("stack", f"of {crash.node}, innermost first:", *crash.stack[:MAX_FRAMES], *rest)
    print_lines_with_label("statements", *format_statements_for_terminal(overview.statements))
    print_lines_with_label("also", *overview.other_violations)
    print_lines_with_label("caution", *overview.cautions)
    if overview.picture:
        console = make_stdout_console()
        width = min(console.width, MAX_PICTURE_WIDTH) if console.is_terminal else MAX_PICTURE_WIDTH
        print_plain()
        for line in format_picture(overview.picture, width - len(PICTURE_INDENT)):
            print_plain(PICTURE_INDENT + line)
        print_plain()


def print_next_steps(folder: Path, commands: Mapping[str, str]) -> None:
    """Prints the pages of a run, and commands with their labels."""
    page = folder / "report.html"
    if page.is_file():
        print_lines_with_label("report", str(page))
    else:
        print_lines_with_label("report", f"not written; try {shlex.join([PROGRAM, 'report', str(folder)])}")
    if (visualiser := folder / VISUALISER_FILE).is_file():
        print_lines_with_label("visualiser", str(visualiser))
    for label, command in commands.items():
        print_lines_with_label(label, command)
