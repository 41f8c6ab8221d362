"""Words for sentences that people read: counts, and what others wrote."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any

from splitbrain.checker.printable import escape_controls

# What Markdown takes for markup inside of a line; an underscore or a bracket only where it can begin or end some.
MARKUP = re.compile(r"[\\`*<&|~]|(?<![^\W_])_|_(?![^\W_])|\](?=[(\[:])")

# GitHub Actions executes output lines such as `::error::text`, and `##[error]text` anywhere in a line. Rich's markup may
# have a backslash before the bracket.
WORKFLOW_COMMAND = re.compile(r"^[^\S\n]*:(?=:[A-Za-z][\w-]*(?: .*)?::)|#(?=#\\*\[)", re.MULTILINE)

PROPERTY_STATUS_LABELS = {True: "kept", False: "broken", None: "not seen"}
"""Whether a property of consensus held in a run."""


def format_count(number: int, noun: str, plural: str = "") -> str:
    """`1 seed`, `12,000 seeds`; `plural`: that of a noun that takes more than an s."""
    return f"{number:,} {noun if number == 1 else plural or f'{noun}s'}"


def escape_for_terminal(text: str) -> str:
    """Escapes what would control a terminal, or be a command in the log of a CI job. Nodes and adapters can write both."""
    return WORKFLOW_COMMAND.sub(lambda match: f"{match[0][:-1]}\\x{ord(match[0][-1]):02x}", escape_controls(text))


def escape_markdown(text: str) -> str:
    """Text of others as Markdown shows it unchanged, on one line: no HTML, no links and no cells of a table."""
    return MARKUP.sub(r"\\\g<0>", " ".join(escape_controls(text).split()))


def format_markdown_code(text: str) -> str:
    """The same for a command: as code, between more backticks than it has itself."""
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    space = " " if "`" in text else ""
    return f"{fence}{space}{' '.join(escape_controls(text).split())}{space}{fence}"


def format_toml_value(value: Any) -> str:
    """A number, a string or a list of one of them as TOML has it: JSON's escapes are some of those, but that DEL must be one."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def join_with_and(names: Sequence[str]) -> str:
    """`n1, n2 and n3`."""
    return ", ".join(names[:-1]) + (f" and {names[-1]}" if len(names) > 1 else (names[-1] if names else ""))
