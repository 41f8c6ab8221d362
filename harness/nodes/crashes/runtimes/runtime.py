"""What the readers of all runtimes share."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from splitbrain.harness.nodes.crashes.record import Crash, CrashKind, Origin
from splitbrain.harness.nodes.crashes.site import MAX_FRAMES
from splitbrain.harness.nodes.error_lines import shorten_for_quoting

MAX_GAP_LINES = 2
COMPARISON_LINES = 6
COMPARED_VALUE = re.compile(r"(?i)\s*(left|right|expected|actual|want|got|but( was)?) *: ")


@dataclass(frozen=True)
class LogPattern:
    """A report that counts even if its process lives on.

    It must never match the output of a correct store, even under faults. Logged I/O errors, logged Python tracebacks
    and crashes of single Erlang processes are routine in a partition. A store may also log user data that looks like an
    error, so a pattern is anchored at the start of a line, or requires a stack.
    """

    marker: bytes  # a fixed string from its first line, which is faster to find
    report: str  # matches from the start of that line; the message is the group `error`, or else the line
    may_be_deliberate: bool = False  # A program may abort because it cannot start, or expects to be restarted.
    announces_exit: bool = False  # It adds nothing to the finding about the exit.


@dataclass(frozen=True)
class Runtime:
    heading: re.Pattern[str]  # found in the first line of a report that ends a process
    # Takes the text from a heading or a logged message on. Without a gist in the result, that is the whole message.
    read: Callable[[str], Crash]
    patterns: tuple[LogPattern, ...] = ()
    bugs: re.Pattern[str] | None = None  # the messages of the language's own checks
    kind: CrashKind = CrashKind.ABORT  # of other reports
    max_lines: int = 2000  # how far from the end of the output a report may start
    survivable: re.Pattern[str] | None = None  # the headings of reports that may end only a thread
    main_thread: re.Pattern[str] | None = None  # found in such a report if the error has ended the main thread

    def list_headings(self, lines: Sequence[str]) -> list[int]:
        indexes = range(max(0, len(lines) - self.max_lines), len(lines))
        return [index for index in indexes if self.heading.search(lines[index])]

    def is_survivable(self, heading: str) -> bool:
        return bool(self.survivable and self.survivable.search(heading))

    def has_ended_main_thread(self, lines: Sequence[str]) -> bool:
        return bool(self.main_thread and self.main_thread.search("\n".join(lines)))


def match_stack(frame: re.Pattern[str], text: str, within_lines: int) -> Iterator[re.Match[str]]:
    """Yields the frames of the first stack, if that starts within so many lines."""
    end, allowed = 0, within_lines
    for _, match in zip(range(MAX_FRAMES), frame.finditer(text), strict=False):
        if text.count("\n", end, match.start()) > allowed or (end and "\n\n" in text[end : match.start()]):
            return
        end, allowed = match.end(), MAX_GAP_LINES
        yield match


def find_compared_values(report: str) -> tuple[str, ...]:
    lines = report.split("\n", COMPARISON_LINES)[1:COMPARISON_LINES]
    return tuple(shorten_for_quoting(line) for line in lines if COMPARED_VALUE.match(line))


def choose_origin(
    *, raiser: object = None, logger: object = None, runtime: object = None, library: object = None
) -> Origin:
    """Takes the results of matches."""
    matches = {Origin.RAISER: raiser, Origin.LOGGER: logger, Origin.RUNTIME: runtime, Origin.LIBRARY: library}
    return next((origin for origin, match in matches.items() if match), Origin.STORE)


def remove_nested(innermost: str, text: str) -> str:
    while (shorter := re.sub(innermost, "", text)) != text:
        text = shorter
    return text
