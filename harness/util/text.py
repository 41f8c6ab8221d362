"""Formats counts and lists for messages, and escapes untrusted text for terminals, Markdown and TOML."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from splitbrain.checker.terminal_escaping import escape_control_characters

# This pattern matches the characters that Markdown reads as inline markup.
# `_` and `]` are matched only where they could be markup, so that a name such as `read_round` is not escaped.
MARKDOWN_MARKUP = re.compile(r"[\\`*<&|~$]|(?<![^\W_])_|_(?![^\W_])|\](?=[(\[:])")
# This one matches before the character that would start a heading, quote, list, task or rule, or underline the previous
# line, if the text begins a block. It also matches before the hashes that would close a heading.
MARKDOWN_BLOCK_MARKUP = re.compile(
    r"^(?=>|(?:#+|[-+]|\[[ xX]\])(?: |$)|[-: ]*-[-: ]*$|=+$)|^\d+(?=[.)](?: |$))| (?=#+$)"
)
# A name in backticks, such as `snap/*.snap`, that can hold no HTML, link or table cell.
QUOTED_NAME = re.compile(r"(?<![^\s(])(`[\w./* -]+`)(?![\w`])")
# GitHub links `#12` to an issue and notifies `@name`, even after a backslash. It does neither in inline code.
GITHUB_REFERENCES = re.compile(
    r"((?:(?<![\w/.-])[\w.-]+/[\w.-]+#\d+|(?<![\w/])#\d+|(?<![\w/])@[A-Za-z0-9][\w-]*(?:/[\w-]+)?)(?:#\d+)*\b)"
)

# GitHub Actions treats output such as `::error::text` or `##[error]text` as a command. This pattern finds both forms.
# It also finds `##\[error]`, because the `rich` library removes the backslash when it prints the text.
GITHUB_WORKFLOW_COMMAND = re.compile(r"^[^\S\n]*:(?=:[A-Za-z][\w-]*(?: .*)?::)|#(?=#\\*\[)", re.MULTILINE)

PROPERTY_STATUS_LABELS = {True: "kept", False: "broken", None: "not seen"}
"""These labels say whether a consensus property held in a run. None means that the run did not exercise it."""


def format_count(number: int, noun: str, plural: str = "") -> str:
    """Returns text such as `1 seed` or `12,000 seeds`. Pass `plural` if the noun's plural is irregular."""
    if number != 1:
        noun = plural or f"{noun}s"
    return f"{number:,} {noun}"


def join_with_and(names: Sequence[str]) -> str:
    """Returns text such as `n1, n2 and n3`."""
    if len(names) <= 1:
        return "".join(names)
    return f"{', '.join(names[:-1])} and {names[-1]}"


def escape_for_terminal(text: str) -> str:
    """Escapes terminal control codes and GitHub Actions commands, either of which a node or an adapter could print."""
    return GITHUB_WORKFLOW_COMMAND.sub(_hex_escape_last_character, escape_control_characters(text))


def _hex_escape_last_character(match: re.Match[str]) -> str:
    return f"{match[0][:-1]}\\x{ord(match[0][-1]):02x}"


def escape_markdown(text: str) -> str:
    """Returns untrusted text as one line that Markdown shows literally, without HTML, links or table cells."""
    return _escape_block_markup(_escape_markup(_collapse_to_one_line(text)))


def escape_markdown_prose(text: str) -> str:
    """Like `escape_markdown`, but plain names in backticks stay code."""
    parts = QUOTED_NAME.split(_collapse_to_one_line(text))
    parts[::2] = map(_escape_markup, parts[::2])
    return _escape_block_markup("".join(parts))


def _escape_block_markup(markdown: str) -> str:
    return MARKDOWN_BLOCK_MARKUP.sub(r"\g<0>\\", markdown)


def _escape_markup(text: str) -> str:
    parts = GITHUB_REFERENCES.split(text)
    parts[::2] = [MARKDOWN_MARKUP.sub(r"\\\g<0>", part) for part in parts[::2]]
    parts[1::2] = [f"`{reference}`" for reference in parts[1::2]]
    return "".join(parts)


def format_markdown_code(text: str) -> str:
    """Formats untrusted text as Markdown inline code.

    The delimiter is longer than any run of backticks in the text, so the text cannot close the code span early.
    """
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    padding = " " if "`" in text else ""
    return f"{fence}{padding}{_collapse_to_one_line(text)}{padding}{fence}"


def _collapse_to_one_line(text: str) -> str:
    return " ".join(escape_control_characters(text).split())


def order_independent_repr(value: Any) -> str:
    """Returns a repr with sorted elements, because nodes may return the same set or map in different orders."""
    if isinstance(value, list):
        return repr(sorted(value, key=repr))
    if isinstance(value, dict):
        return repr(sorted(value.items()))
    return repr(value)
