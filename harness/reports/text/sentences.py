"""Splits a long explanation into sentences and clauses, without cutting through the values that it quotes."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

SENTENCE_GAP = re.compile(r"(?:(?<=[.!?])|(?<=\.\)))\s+(?=[A-Z\"'(])")
STARTS_WITH_NODE_OR_KEY = re.compile(r"[a-z]+\d")


def capitalize_sentence(text: str, nodes: Collection[str] = ()) -> str:
    """Capitalizes the first letter, unless the first word is a node's name or an identifier such as `n1`."""
    first_word = text.partition(" ")[0].rstrip(",:;")
    if first_word in nodes or STARTS_WITH_NODE_OR_KEY.match(text):
        return text
    return text[:1].upper() + text[1:]


def iter_split_points(text: str, separator: str | re.Pattern[str]) -> Iterator[tuple[str, str]]:
    """Yields the text before and after each match of `separator` that lies outside quotes and brackets."""
    for match in re.finditer(separator, text):
        before = text[: match.start()]
        if _has_balanced_delimiters(before):
            yield before, text[match.end() :]


def split_outside_quotes_and_brackets(text: str, separator: str | re.Pattern[str]) -> list[str]:
    """Works like `re.split`, but ignores separators inside quotes and brackets."""
    parts = []
    while split := next(iter_split_points(text, separator), None):
        part, text = split
        parts.append(part)
    return [*parts, text]


def _has_balanced_delimiters(text: str) -> bool:
    has_closed_brackets = all(text.count(opening) == text.count(closing) for opening, closing in ("{}", "[]", "()"))
    return has_closed_brackets and text.count('"') % 2 == 0
