"""Splits a long explanation into sentences and clauses, without cutting through the values that it quotes."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

MAX_VERDICT_LINE_LENGTH = 108  # leaves room for a label such as "violation" in 120 columns
CLAUSE_GAP = r"[:;] "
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


def split_explanation_into_short_lines(explanation: str) -> list[str]:
    """Splits the checker's explanation into sentences, and splits the long sentences further into clauses."""
    facts = []
    for line in explanation.splitlines():
        for sentence in split_outside_quotes_and_brackets(line, SENTENCE_GAP):
            if len(sentence) <= MAX_VERDICT_LINE_LENGTH:
                facts.append(sentence)
                continue
            *leading_clauses, last_clause = split_outside_quotes_and_brackets(sentence, CLAUSE_GAP)
            label = ""
            if leading_clauses and " " not in leading_clauses[0] and sentence.startswith(f"{leading_clauses[0]}: "):
                label = f"{leading_clauses.pop(0)}: "
            clauses = [*(f"{clause}." for clause in leading_clauses), last_clause]
            facts += [label + clauses[0], *map(capitalize_sentence, clauses[1:])]
    return facts


def _has_balanced_delimiters(text: str) -> bool:
    has_closed_brackets = all(text.count(opening) == text.count(closing) for opening, closing in ("{}", "[]", "()"))
    return has_closed_brackets and text.count('"') % 2 == 0
