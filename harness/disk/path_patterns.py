"""Turns paths into patterns such as `wal/*.wal`, which are the same in every run and on every node."""

from __future__ import annotations

import re

MIN_RANDOM_WORD_LENGTH = 8
LONG_HEX_WORD = re.compile(r"[a-f]{8,}|[A-F]{8,}")
# More than three inner groups match, because counters may come before or after the UUID.
UUID_REMAINDERS = re.compile(
    r"(?:\*|[a-z]*[a-f]{8})(?:[-_](?:\*|[a-f]{4})){3,}[-_](?:\*|[a-f]{12}[a-z]*)", re.IGNORECASE
)


def replace_path_counters_with_wildcards(path: str) -> str:
    """Replaces counters and random strings in a path with `*`, so that `wal/0007.wal` becomes `wal/*.wal`."""

    def replace_variable_word(match: re.Match[str]) -> str:
        word = match[0]
        has_digit = any(character.isdigit() for character in word)
        is_mixed_case = not word.isupper() and sum(character.isupper() for character in word) > 1
        is_random = len(word) >= MIN_RANDOM_WORD_LENGTH and (is_mixed_case or word.startswith("tmp"))
        return "*" if has_digit or is_random or LONG_HEX_WORD.fullmatch(word) else word

    pattern = re.sub(r"[A-Za-z0-9]+", replace_variable_word, path.encode(errors="replace").decode())
    return replace_uuid_remainders(pattern)


def replace_uuid_remainders(pattern: str) -> str:
    """Replaces the groups of a UUID that have no digit, as in `*-*-*-aaab-*`. Stored patterns may still have them."""
    return UUID_REMAINDERS.sub(_replace_groups, pattern)


def _replace_groups(match: re.Match[str]) -> str:
    return re.sub(r"[a-zA-Z]+", "*", match[0])
