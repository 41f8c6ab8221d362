"""Prints the page of `splitbrain --help`, in the style of typer's pages for the single commands.

Typer would first import rich, a Markdown parser and a syntax highlighter, which take longer than all the rest.
"""

from __future__ import annotations

import shutil
import sys
import textwrap
from typing import Any

import typer

MIN_WIDTH = 40
_ASCII_FRAME = str.maketrans("╭╮╰╯─│", "++++-|")


def print_command_overview(group: Any, context: Any) -> None:
    rows_by_panel = {"Options": [(option.opts[0], option.help) for option in group.get_params(context)]}
    for name, command in group.commands.items():
        summary = command.help.partition("\n")[0]
        rows_by_panel.setdefault(command.rich_help_panel, []).append((name, summary))
    name_width = max(len(name) for rows in rows_by_panel.values() for name, _ in rows)

    width = max(MIN_WIDTH, shutil.get_terminal_size().columns)
    text_width = width - name_width - len("│    │")
    lines = [""]
    for paragraph in (group.get_usage(context), *group.help.split("\n\n")):
        lines += [*(f" {line}" for line in textwrap.wrap(paragraph, width - 2)), ""]
    for title, rows in rows_by_panel.items():
        lines.append(f"╭─ {title} ".ljust(width - 1, "─") + "╮")
        for name, summary in rows:
            for index, line in enumerate(textwrap.wrap(summary, text_width)):
                label = typer.style(("" if index else name).ljust(name_width), bold=True)
                lines.append(f"│ {label}  {line:<{text_width}} │")
        lines.append("╰".ljust(width - 1, "─") + "╯")
    page = "\n".join([*lines, "", f" {group.epilog}"])
    is_unicode = (sys.stdout.encoding or "utf-8").lower().startswith("utf")
    typer.echo(page if is_unicode else page.translate(_ASCII_FRAME))
