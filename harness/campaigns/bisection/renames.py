"""Tells whether two signatures may be one failure, before and after a commit has reworded or moved its assertion.

Crashes are *similar* if they share their message or their site, and anomalies if they are related. Two bugs can be
similar too, and following both would blame the older one's commit. So a signature counts as *renamed* only if the
change between the two commits shows it:

- For another message, a line with the old one is replaced by a line with the new one.
- For another site, a line differs only in its name, and the old name is gone from the sources.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from splitbrain.harness.diagnosis.failure import Failure, Match, match_failure
from splitbrain.harness.diagnosis.signatures import has_message, parse_signature
from splitbrain.harness.outcome import Check

NAME = re.compile(r"[^\W\d]\w+")
WORD = re.compile(r"[^\W\d_]{2,}")  # Signatures mask numbers, and a format has single letters.
# Runtimes add these to a message.
COMMON_WORDS = frozenset({"assertion", "assertionerror", "error", "failed", "fatal", "panic", "signal", "status"})


def is_crash(signature: str) -> bool:
    return parse_signature(signature).rule in {Check.EXIT, Check.ASSERTION, Check.LOG}


def are_similar(old: str, new: str) -> bool:
    if not (has_message(old) and has_message(new)):
        pairs = ((old, new), (new, old))
        return any(match_failure(Failure(one), Failure(other)) is not Match.DIFFERENT for one, other in pairs)
    (old_message, old_site), (new_message, new_site) = map(_split_crash, (old, new))
    return old_message == new_message or old_site == new_site


def is_renamed_by(diff: Sequence[str], old: str, new: str, is_still_used: Callable[[str], bool]) -> bool:
    """Takes the lines of a unified diff. `is_still_used` is asked about names in the later revision."""
    if not (has_message(old) and has_message(new)):
        return False
    (old_message, old_site), (new_message, new_site) = map(_split_crash, (old, new))
    removed = {line.removeprefix("rename from") for line in diff if line.startswith(("-", "rename from "))}
    added = {line.removeprefix("rename to") for line in diff if line.startswith(("+", "rename to "))}
    if old_message != new_message:
        before, after = _list_words(old_message), _list_words(new_message)
        if not (_has_message_line(removed, before, after) and _has_message_line(added, after, before)):
            return False
    if old_site == new_site:
        return old_message != new_message
    before, after = set(NAME.findall(old_site)), set(NAME.findall(new_site))
    lost, gained = before - after, after - before
    is_replaced = not _list_other_names(removed, lost).isdisjoint(_list_other_names(added, gained))
    return bool(lost and gained) and is_replaced and not any(map(is_still_used, sorted(lost)))


def _has_message_line(lines: set[str], message: set[str], other_message: set[str]) -> bool:
    """The line has most words of the message, and all that the other one lacks. The rest may be values."""
    return any(
        message - other_message <= words and 2 * len(message & words) > len(message)
        for words in map(_list_words, lines)
    )


def _list_other_names(lines: set[str], names: set[str]) -> set[frozenset[str]]:
    """Returns the rest of each line that has any of the names."""
    found = (frozenset(NAME.findall(line)) for line in lines)
    return {each - names for each in found if each & names}


def _split_crash(signature: str) -> tuple[str, str]:
    parsed = parse_signature(signature)
    return parsed.error.removesuffix(parsed.site).rstrip("/"), parsed.site.partition(" ")[2]


def _list_words(text: str) -> set[str]:
    return set(WORD.findall(text.lower())) - COMMON_WORDS
