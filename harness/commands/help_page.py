"""Prints the page of `splitbrain --help`, in the style of typer's pages for the single commands.

Typer would first import a Markdown parser and a syntax highlighter, which take longer than all the rest.
"""

from __future__ import annotations

from typing import Any

from rich.console import Console
from rich.padding import Padding
from rich.panel import Panel
from rich.table import Table
from rich.text import Text


def print_command_overview(group: Any, context: Any) -> None:
    rows_by_panel = {"Options": [(option.opts[0], option.help) for option in group.get_params(context)]}
    for name, command in group.commands.items():
        summary = command.help.partition("\n")[0]
        rows_by_panel.setdefault(command.rich_help_panel, []).append((name, summary))
    name_width = max(len(name) for rows in rows_by_panel.values() for name, _ in rows)

    console = Console(highlight=False, emoji=False)
    console.print(Padding(Text(group.get_usage(context), style="bold"), 1))
    console.print(Padding(group.help.strip(), (0, 1, 1, 1)))
    for title, rows in rows_by_panel.items():
        table = Table(box=None, show_header=False, pad_edge=False)
        table.add_column(style="bold cyan", width=name_width, no_wrap=True)
        for row in rows:
            table.add_row(*row)
        console.print(Panel(table, title=title, title_align="left", border_style="dim"))
    console.print(Padding(group.epilog, 1))
