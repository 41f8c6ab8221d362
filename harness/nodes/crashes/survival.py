"""Tells from the lines after an error whether the process has outlived it, so that its exit has another cause.

A thread's panic or a handled traceback need not end a process. An exit that is named after such an error would be
covered by that error's mark, whatever its real cause, and could lose its own excuse.

*Routine* lines have a low level, such as INFO. A few of them prove nothing, since other threads log while a process
ends. So a panic is outlived if six routine lines follow it, but not if five do, or if one of the six says "shutting
down". Fewer are enough if the output then ends in another error.

If an error only may have been outlived, the exit is named after it, but counts as not identified (`site.py`).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import dropwhile, islice

from splitbrain.harness.nodes.crashes.last_words import has_low_level, list_notable_lines
from splitbrain.harness.nodes.error_lines import NETWORK_ERROR, is_mild, looks_like_error

MAX_LATE_LINES = 5  # routine ones, from a process that is ending
MAX_MESSAGE_LINES = 2
STOPPING = re.compile(
    r"(?i)^(?!.*\b(connection|session|client|transaction)\b).*(exit|shut|stop|abort|terminat|closing)"
)
EFFECT = re.compile(r"(?i)panic|poison|un(caught|handled)")


def has_outlived(lines: Sequence[str], index: int) -> bool:
    later = (lines[other] for other in range(index + 2, len(lines)) if lines[other][:1].strip())
    routine = list(islice(filter(has_low_level, later), MAX_LATE_LINES + 1))
    if not routine or any(map(STOPPING.search, routine)):
        return False
    last = next(line for line in reversed(lines) if line[:1].strip())
    return len(routine) > MAX_LATE_LINES or (looks_like_error(last) and not STOPPING.search(last))


def may_have_outlived(lines: Sequence[str], index: int) -> bool:
    """Also true if the process has had more to say, and not because it was shutting down."""
    later = lines[index + 2 :]
    notable = list_notable_lines(later)
    if has_outlived(lines, index) or (len(notable) > MAX_MESSAGE_LINES and not any(map(STOPPING.search, notable))):
        return True
    news = list_notable_lines(list(dropwhile(lambda line: not has_low_level(line), later)))
    return bool(news) and not any(map(STOPPING.search, [lines[index], *later[: later.index(news[0])]]))


def has_later_error(lines: Sequence[str], index: int, message: str) -> bool:
    """Returns whether the output ends in an error that is neither a part nor an effect of the report at `index`."""
    later = [line for line in lines[index + 2 :] if line[:1].strip()]
    if any(map(EFFECT.search, later)) or lines[-1].startswith((" ", "note: ")):
        return False
    return any(
        looks_like_error(line) and not (line[:80] in message or is_mild(line) or NETWORK_ERROR.search(line))
        for line in list_notable_lines(later)[-1:]
    )
