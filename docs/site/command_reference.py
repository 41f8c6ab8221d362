"""Generates the reference of the commands from the definitions that `--help` prints."""

import itertools
import re
import textwrap
from collections.abc import Iterator
from typing import Any

from typer.main import get_command

from docs.site.pages import link_page_names
from splitbrain.harness.__main__ import COMMANDS, HELP_PANELS, build_app, import_declaration

COMMANDS_PAGE = "docs/reference/commands.md"


def format_commands() -> str:
    lines = ["", "| group | command | purpose |", "|---|---|---|"]
    for name, entry in COMMANDS.items():
        lines.append(f"| {HELP_PANELS.get(name, '')} | [`{name}`](#{name}) | {entry.summary} |")
    for name in COMMANDS:
        lines += _format_command(name)
    return "\n".join(lines) + "\n"


def _format_command(name: str) -> Iterator[str]:
    group: Any = get_command(build_app([name]))
    command = group.commands[name]
    context = command.context_class(command, info_name=name)
    yield f"\n## {name}\n\n```text\nsplitbrain {name} {' '.join(command.collect_usage_pieces(context))}\n```\n"
    help_text = import_declaration(name).HELP
    for is_indented, lines in itertools.groupby(help_text.splitlines(), lambda line: line.startswith(" ")):
        text = "\n".join(lines)
        yield f"\n```text\n{textwrap.dedent(text)}\n```\n" if is_indented else _format_prose(text)
    panels: dict[str, list[str]] = {}
    for parameter in command.get_params(context):
        if parameter.name != "help" and (record := parameter.get_help_record(context)):
            usage, meaning = record
            meaning = _format_prose(" ".join(meaning.split()))
            panel = parameter.rich_help_panel or f"{parameter.param_type_name.title()}s"
            panels.setdefault(panel, []).append(f"| `{usage.strip()}` | {meaning} |")
    for panel, rows in panels.items():
        yield f"\n| {panel} | |\n|---|---|"
        yield from rows


def _format_prose(text: str) -> str:
    """Help texts are plain text, except for their code spans."""
    escaped = re.sub(r"(`[^`]+`)|[<*|\[\]]", lambda match: match[1] or f"&#{ord(match[0])};", text)
    return link_page_names(escaped, to_root="../../")
