"""Works out which updates a string that was read is made of.

A string consists of *pieces*: a base, which a put wrote or the key had at first, and then any number of appended
suffixes. With the base "a" and the suffixes "b" and "c", the string "acb" has one *split*: "a", "c", "b".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple, TypeAlias

Piece: TypeAlias = str | tuple[str]
"""A base as it is, or a suffix in a tuple."""


class Splits(NamedTuple):
    """Describes all splits of some strings. It leaves out the pieces that are in no split."""

    last_pieces: dict[str, list[Piece]]
    """The pieces with which each string may end. A string without a split has none."""
    predecessors: dict[Piece, set[Piece]]
    """The pieces that come right before each piece. A base has none."""
    is_ambiguous: bool
    """Whether some string has several splits."""


class _Vocabulary:
    """Finds the words that occur at a position of a text, without trying each word or each length."""

    def __init__(self, words: Iterable[str]) -> None:
        self._words = set(words) - {""}
        self._head_length = min(map(len, self._words), default=0)
        self._lengths_by_head: dict[str, set[int]] = {}
        for word in self._words:
            self._lengths_by_head.setdefault(word[: self._head_length], set()).add(len(word))

    def list_words_at(self, text: str, start: int) -> list[str]:
        lengths = self._lengths_by_head.get(text[start : start + self._head_length], ())
        return [
            word for length in lengths if len(word := text[start : start + length]) == length and word in self._words
        ]


def split_strings(strings: Iterable[str], bases: Collection[str], suffixes: Iterable[str]) -> Splits:
    """Finds all splits of the strings, in about linear time. Empty suffixes are ignored."""
    base_words, suffix_words = _Vocabulary(bases), _Vocabulary(suffixes)
    last_pieces: dict[str, list[Piece]] = {}
    predecessors: dict[Piece, set[Piece]] = {}
    is_ambiguous = False
    text: str | None = None
    pieces_by_end: dict[int, list[Piece]] = {}
    visited: set[int] = set()
    # In this order, each string is followed by its prefixes. They share its table of pieces.
    for string in sorted(strings, reverse=True):
        if text is None or not text.startswith(string):
            text = string
            first_pieces = base_words.list_words_at(text, 0) + [""] * ("" in bases)
            pieces_by_end = _list_pieces_by_end(text, first_pieces, suffix_words)
            visited = set()
        last_pieces[string] = pieces_by_end.get(len(string), [])
        ends = [len(string)] if last_pieces[string] else []
        while ends:
            end = ends.pop()
            if end in visited:
                continue
            visited.add(end)
            is_ambiguous |= len(pieces_by_end[end]) > 1
            for piece in pieces_by_end[end]:
                earlier = predecessors.setdefault(piece, set())
                if isinstance(piece, tuple):
                    ends.append(end - len(piece[0]))
                    earlier.update(pieces_by_end[ends[-1]])
    return Splits(last_pieces, predecessors, is_ambiguous)


def _list_pieces_by_end(text: str, bases: list[str], suffix_words: _Vocabulary) -> dict[int, list[Piece]]:
    """Returns, for the length of each prefix of `text` that has a split, the pieces with which it may end."""
    pieces_by_end: dict[int, list[Piece]] = {len(base): [base] for base in bases}
    starts = list(pieces_by_end)
    for start in starts:  # The list grows during the loop.
        for suffix in suffix_words.list_words_at(text, start):
            end = start + len(suffix)
            if end not in pieces_by_end:
                pieces_by_end[end] = []
                starts.append(end)
            pieces_by_end[end].append((suffix,))
    return pieces_by_end
