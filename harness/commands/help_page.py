"""Prints the pages of `splitbrain --help` and `splitbrain COMMAND --help`, in the style of typer's.

Typer would first import rich, a Markdown parser and a syntax highlighter, which take longer than all the rest.
"""

from __future__ import annotations

import re
import shutil
import sys
import textwrap
from collections.abc import Iterator
from typing import Any, NamedTuple

import typer

MIN_WIDTH = 40
MIN_TEXT_WIDTH = 30  # In a narrower column, each text starts on a line of its own.
_ASCII_FRAME = str.maketrans("╭╮╰╯─│", "++++-|")


class _Row(NamedTuple):
    name: str
    placeholder: str
    text: str


def print_command_overview(group: Any, context: Any) -> None:
    panels = {"Options": [_Row(option.opts[0], "", option.help) for option in group.get_params(context)]}
    for name, command in group.commands.items():
        panels.setdefault(command.rich_help_panel, []).append(_Row(name, "", command.help.partition("\n")[0]))
    name_width = max(len(row.name) for rows in panels.values() for row in rows)
    aligned = {title: [row._replace(name=row.name.ljust(name_width)) for row in rows] for title, rows in panels.items()}
    _print_page(group, context, aligned)


def print_command_help(command: Any, context: Any) -> None:
    panels: dict[str, list[_Row]] = {}
    for parameter in sorted(command.get_params(context), key=lambda each: each.param_type_name != "argument"):
        if record := parameter.get_help_record(context):
            name, placeholder = re.split(r"(?<!,) |$", record[0], maxsplit=1)
            title = parameter.rich_help_panel or f"{parameter.param_type_name.title()}s"
            panels.setdefault(title, []).append(_Row(name, placeholder, " ".join(record[1].split())))
    _print_page(command, context, panels)


def _print_page(command: Any, context: Any, panels: dict[str, list[_Row]]) -> None:
    width = max(MIN_WIDTH, shutil.get_terminal_size().columns)
    lines = [""]
    for line in (" ".join(command.get_usage(context).split()), "", *command.help.splitlines(), ""):
        lines += [f" {part}" for part in _wrap(line, width - 2)] or [""]
    for title, rows in panels.items():
        lines += _format_panel(title, rows, width)
    page = "\n".join([*lines, "", f" {command.epilog}"] if command.epilog else lines)
    is_unicode = (sys.stdout.encoding or "utf-8").lower().startswith("utf")
    typer.echo(page if is_unicode else page.translate(_ASCII_FRAME))


def _format_panel(title: str, rows: list[_Row], width: int) -> Iterator[str]:
    inner_width = width - len("│  │")
    name_width = max(len(row.name) for row in rows)
    labels = [f"{row.name:<{name_width}}  {row.placeholder}" if row.placeholder else row.name for row in rows]
    indent = max(map(len, labels)) + 2
    is_stacked = inner_width - indent < MIN_TEXT_WIDTH
    yield f"╭─ {title} ".ljust(width - 1, "─") + "╮"
    for row, label in zip(rows, labels, strict=True):
        if is_stacked:
            lines = [f"{row.name.rstrip()} {row.placeholder}", *(f"    {x}" for x in _wrap(row.text, inner_width - 4))]
        else:
            first, *rest = _wrap(row.text, inner_width - indent) or [""]
            lines = [label.ljust(indent) + first, *(" " * indent + line for line in rest)]
        name = row.name.rstrip()
        yield f"│ {typer.style(name, bold=True)}{lines[0].ljust(inner_width).removeprefix(name)} │"
        yield from (f"│ {line:<{inner_width}} │" for line in lines[1:])
    yield "╰".ljust(width - 1, "─") + "╯"


def _wrap(text: str, width: int) -> list[str]:
    return textwrap.wrap(text, width, break_on_hyphens=False)
