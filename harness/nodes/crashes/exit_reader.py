"""Reads the crash that has ended a process, from its last output, its exit status and its captured stack.

A runtime's own report comes first. Otherwise the layout is a logger's or a signal handler's: then the message is the
process's last words, and a stack counts only if it stands next to them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.nodes.crash_kinds import ABORT_SIGNALS, classify_crash, find_exit_signal
from splitbrain.harness.nodes.crashes.last_words import (
    REPORT_LINES,
    STACK_LINES,
    find_last_words,
    has_low_level,
    list_notable_lines,
)
from splitbrain.harness.nodes.crashes.locator import list_captured_frames, locate_crash
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind, Source
from splitbrain.harness.nodes.crashes.runtimes.catalog import RUNTIMES
from splitbrain.harness.nodes.crashes.runtimes.native import BACKTRACE_FRAME, NATIVE
from splitbrain.harness.nodes.crashes.runtimes.runtime import Runtime, find_compared_values
from splitbrain.harness.nodes.crashes.site import doubt, doubt_relayed_error, doubt_site, list_store_frames
from splitbrain.harness.nodes.crashes.survival import (
    EFFECT,
    MAX_LATE_LINES,
    has_later_error,
    has_outlived,
    may_have_outlived,
)
from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    FATAL_LEVEL,
    MAX_LINE_BYTES,
    NETWORK_ERROR,
    is_mild,
    join_error_lines,
    shorten_for_quoting,
)

MAX_REPORT_LINES = 400
MAX_LAST_WORDS = 4

SIGNAL_REPORT = re.compile(
    r"(?i:crashed by|got|received|caught|fatal|unexpected) signal:? \(?(?:[4678]|11|Aborted|Segmentation fault)\b"
    r"|^Aborting on\b|^Segmentation fault on\b"
    r"|(?:(?<=^\*\*\* )|(?<=signal )|(?<=eceived )|(?<=aught ))SIG(?:SEGV|BUS|ABRT|ILL|FPE)\b"
)
SIGNAL_MARKERS = ("signal", "SIG", "Aborting on", "Segmentation")  # faster to find
ABORT = re.compile(r"\b[46]$|ABRT|ILL|Abort")
FATAL_LINE = re.compile(
    rf"(?i:{FATAL_LEVEL.pattern}|\b(assert(ion)?|invariant) fail)|\b(SEVERE|CRIT|EMERG|FTL)\b|^=CRASH REPORT"
    r"|(?<![a-z] )\bC(heck|HECK) failed|^F\d{6} |^Exception in thread |\d [CF] \| |\"s\":\"F\""
)
STACK_HEADING = re.compile(r"(?i)(^|[^\w ] *|(panic|error|fatal) +)(stack ?)?(back)?trace( below| follows)?\W*$")
# Banners, lines that are only a logger's prefix, and the parts of stacks that are not indented
DECORATION = re.compile(
    r"([#=*-])\1{3}[^#=*\d-]*(?i:summary|info|trace|dump|report)[^#=*\d-]*\1{4,}$|aborting after"
    r"|^\d\S* \w\W+\[\w+\]\s*$|^note: .*RUST_BACKTRACE|^(0x\w+|#\d+ )|\) ?\[0x\w+\]$|^goroutine \d+ |^created by "
    r"|^[\w./-]+\.[\w.*()\[\]]+(\(.*\))?$(?<!Exception)(?<!Error)"
)


class _Suspect(NamedTuple):
    """What may have ended the process."""

    crash: Crash
    is_survivable: bool
    is_local: bool = False  # It reports the end of only a thread or a request.


def read_crash(fields: Mapping[str, Any]) -> Crash:
    """Takes the fields of an exit event. Once recorded, those have the crash instead of the output."""
    if "crash" in fields:
        return msgspec.convert(fields["crash"], Crash)
    printed, has_other_cause = read_printed_crash(fields)
    crash, streams = locate_crash(printed, fields), list(_list_streams(fields))
    if has_other_cause:
        crash = replace(crash, site=doubt_site(crash.site))
    if crash.is_identified:
        return crash
    if crash.source is Source.EARLIER_ERROR and not crash.site and (error := _find_returned_error(streams)):
        crash = replace(crash, message=error, gist=(error,), source=Source.LAST_LINE)
    words = [line for lines, _ in streams for line in _list_last_words(lines, crash.message)]
    if not crash.stack and (why := fields.get("stack", {}).get("missing")):
        words.insert(0, f"(no stack: {why})")
    return replace(crash, last_words=tuple(dict.fromkeys(filter(None, [*words, crash.message]))))


def read_printed_crash(fields: Mapping[str, Any]) -> tuple[Crash, bool]:
    """Returns the crash in an exit's output, without a site, and whether something else may have ended the process."""
    exit_signal = find_exit_signal(fields.get("code"))
    streams = list(_list_streams(fields))
    suspects = [
        each
        for lines, is_fresh in streams
        for each in _read_stream(lines, is_fresh=is_fresh)
        if not each.is_survivable or _fits_signal(each.crash, exit_signal)
    ]
    chosen = min(suspects, key=lambda each: each.crash.source, default=None)
    crash = doubt_relayed_error(chosen.crash) if chosen else Crash(source=Source.NOWHERE)
    crash = replace(crash, kind=classify_crash(crash, fields)).add_number()
    if exit_signal and not crash.stack:
        crash = _add_final_stack(crash, [lines for lines, is_fresh in streams if is_fresh])
    return crash, bool(chosen and chosen.is_local and _has_other_cause(suspects, fields))


def attach_crash(fields: dict[str, Any]) -> dict[str, Any]:
    """Returns the fields with the crash that their output shows, so that it is read only once."""
    if "output" not in fields:
        return fields
    fields = {key: value for key, value in fields.items() if key != "crash"}
    return {**fields, "crash": msgspec.to_builtins(read_crash(fields))}


def _list_streams(fields: Mapping[str, Any]) -> Iterator[tuple[list[str], bool]]:
    """A simulated node has only its last lines, and a timeline also the first error."""
    error = fields.get("first_error")
    substitute = {"lines": [error] if error else fields.get("last_lines", ()), "is_fresh": True}
    for stream in fields.get("output", [substitute]):
        yield [ANSI_COLOUR_CODE.sub("", line[:MAX_LINE_BYTES]) for line in stream["lines"]], stream["is_fresh"]


def _find_returned_error(streams: Sequence[tuple[list[str], bool]]) -> str | None:
    """Returns the last line if it is the error with which `main` has ended. Earlier errors only stood nearby."""
    lasts = (line for lines, is_fresh in streams if is_fresh for line in [*filter(str.strip, lines)][-1:])
    return next((shorten_for_quoting(line) for line in lasts if line.startswith(("Error: ", "error: "))), None)


def _fits_signal(crash: Crash, exit_signal: int | None) -> bool:
    """A program announces an abort just before it, and other signals not at all."""
    is_routine = crash.source is Source.LAST_LINE and NETWORK_ERROR.search(crash.message)
    is_announcement = crash.source is not Source.EARLIER_ERROR and not is_routine
    return exit_signal is None or (exit_signal in ABORT_SIGNALS and is_announcement)


def _has_other_cause(suspects: Sequence[_Suspect], fields: Mapping[str, Any]) -> bool:
    """That is a fatal line in the other stream, or an abort outside of a panic."""
    captured = list_captured_frames(fields)
    if any(frame.function for frame in list_store_frames(captured)[:1]):
        return not any(EFFECT.search(frame.function) for frame in captured)
    return any(each.crash.source is Source.FATAL_LINE and not EFFECT.search(each.crash.message) for each in suspects)


def _read_stream(lines: list[str], *, is_fresh: bool) -> Iterator[_Suspect]:
    found = [(index, runtime) for runtime in RUNTIMES if (index := _find_report(runtime, lines)) is not None]
    for index, runtime in sorted(found, key=lambda each: (each[1].is_survivable(lines[each[0]]), each[0])):
        crash = _read_report(runtime, lines, index)
        is_survivable = runtime.is_survivable(lines[index])
        is_local = is_survivable and not runtime.has_ended_main_thread(lines[index:])
        if is_local and (not is_fresh or has_later_error(lines, index, crash.message)):
            crash = replace(doubt(crash), kind=runtime.kind)
        if is_survivable and not is_fresh:
            crash = replace(crash, source=Source.EARLIER_ERROR)
        yield _Suspect(crash, is_survivable, is_local)
    lines = lines[-REPORT_LINES:]
    if (index := _find_signal_report(lines)) is not None:
        yield _Suspect(_read_signal_report(lines, index), is_survivable=False)
    elif not found and (words := _read_last_words(lines)) and (is_fresh or words.source < Source.LAST_LINE):
        yield _Suspect(words, is_survivable=True)


def _find_report(runtime: Runtime, lines: Sequence[str]) -> int | None:
    """Returns the first that the process has not outlived. Later ones tend to be its effects."""
    for index in runtime.list_headings(lines):
        if not (runtime.is_survivable(lines[index]) and has_outlived(lines, index)):
            return index
    return None


def _read_report(runtime: Runtime, lines: Sequence[str], index: int) -> Crash:
    text = "\n".join(lines[index : index + MAX_REPORT_LINES])
    crash = runtime.read(text)
    message = shorten_for_quoting(crash.message) or join_error_lines(lines, index)
    kind = CrashKind.ASSERTION if runtime.bugs and runtime.bugs.search(message) else runtime.kind
    return replace(
        crash, kind=kind, message=message, gist=crash.gist or (message,), compared=find_compared_values(text)
    )


def _find_signal_report(lines: Sequence[str]) -> int | None:
    """A line with a mild level is about a handler or a child process, unless a stack follows."""
    for index, line in enumerate(lines):
        if any(marker in line for marker in SIGNAL_MARKERS) and SIGNAL_REPORT.search(line):
            is_doubtful = has_low_level(line) or (is_mild(line) and has_outlived(lines, index))
            if not is_doubtful or NATIVE.read("\n".join(lines[index : index + MAX_LATE_LINES])).stack:
                return index
    return None


def _read_signal_report(lines: Sequence[str], index: int) -> Crash:
    heading = SIGNAL_REPORT.findall(lines[index])[0]
    crash = replace(NATIVE.read("\n".join(lines[index : index + MAX_REPORT_LINES])), kind=CrashKind.ABORT)
    words = _read_last_words(lines[:index]) if ABORT.search(heading) else None
    if words and words.source <= Source.LAST_ERROR:
        return replace(crash, message=words.message, gist=words.gist)
    return replace(crash, message=heading, gist=(heading,) if list_store_frames(crash.stack) else ())


def _read_last_words(lines: Sequence[str]) -> Crash | None:
    plain = _blank_decoration(lines)
    found = find_last_words(plain, FATAL_LINE)
    if found is None:
        return None
    index, words = found
    crash = _read_adjacent_stack(lines, plain, index)
    is_routine = words.source >= Source.EARLIER_ERROR and NETWORK_ERROR.search(words.quote)
    is_doubtful = is_routine or may_have_outlived(plain, index)
    return replace(
        doubt(crash) if is_doubtful else crash,
        message=shorten_for_quoting(crash.message) or words.quote,
        gist=crash.gist or tuple(filter(None, (words.message, words.sequel))),
        source=words.source,
    )


def _blank_decoration(lines: Sequence[str]) -> list[str]:
    """Only the last lines can be last words, and searching all of a long log would take a while."""
    plain, kept_count = list(lines), 0
    for index in reversed(range(len(lines))):
        if DECORATION.search(lines[index]) or STACK_HEADING.search(lines[index]):
            plain[index] = ""
        elif lines[index][:1].strip() and (kept_count := kept_count + 1) > STACK_LINES:
            break
    return plain


def _read_adjacent_stack(lines: Sequence[str], plain: Sequence[str], index: int) -> Crash:
    """The stack may be a field of the message's line, follow it, or precede it under a heading of its own."""
    texts = ["\n".join(lines[index : index + MAX_REPORT_LINES])]
    if "\\n" in lines[index]:
        texts.append(
            re.sub(r'\\n|(?<!\\)"', "\n", re.sub(r'^.*?"(?=[^"]*\\n)', "\n", lines[index])).replace("\\t", "\t")
        )
    start = next((other + 1 for other in reversed(range(index)) if plain[other][:1].strip()), 0)
    texts += ["\n".join(lines[other:index]) for other in range(start, index) if STACK_HEADING.search(lines[other])]
    return next((crash for text in texts for runtime in RUNTIMES if (crash := runtime.read(text)).stack), Crash())


def _list_last_words(lines: Sequence[str], message: str) -> list[str]:
    """Returns the lines around the message, or else the last ones."""
    lines = lines[-REPORT_LINES:]
    notable = list_notable_lines(_blank_decoration(lines[: _find_signal_report(lines)]))
    notable = list(map(shorten_for_quoting, notable))
    end = next((index + MAX_LAST_WORDS - 1 for index, line in enumerate(notable) if line in message), len(notable))
    return notable[:end][-MAX_LAST_WORDS:]


def _add_final_stack(crash: Crash, streams: Sequence[Sequence[str]]) -> Crash:
    """A signal handler may print a stack without any heading."""
    for lines in streams:
        frames = list(takewhile(BACKTRACE_FRAME.match, reversed(lines[-MAX_REPORT_LINES:])))
        if (printed := NATIVE.read("\n".join(reversed(frames)))).stack:
            return replace(crash, stack=printed.stack, clues=printed.clues)
    return crash
