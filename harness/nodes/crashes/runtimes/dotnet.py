"""Reads the exceptions of .NET. The innermost one counts; its frames come first."""

from __future__ import annotations

import re

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import Runtime, choose_origin, match_stack

FRAME = re.compile(r"(?m)^ +at (?P<name>\w[^\n(]*[^\s(])\([^\n:]*\)(?: in (?P<file>.*):line (?P<line>\d+))?$")
EXCEPTION = re.compile(r"\b(?:\w+\.)+\w*Exception\b(?:(?! ---> ).)*")
STANDARD = re.compile(r"(System|Microsoft\.(Extensions|AspNetCore|Win32)|Interop)[.+]")
LOGGER = re.compile(r"(Microsoft\.Extensions\.Logging|Serilog|NLog|log4net)[.+]")
PROJECT = re.compile(r"^(\w+)\.\w.*\.")  # the outermost namespace
# The compiler's names for lambdas and asynchronous methods, such as `Log+<Load>d__4.MoveNext`
GENERATED = re.compile(r"[.+](?:<>c\w*[.+])?<+(\w+)>.*")


def read(text: str) -> Crash:
    matches = list(match_stack(FRAME, text, within_lines=6))
    if not matches:
        return Crash()
    stack, heading = tuple(map(_make_frame, matches)), text[: matches[0].start()]
    projects = ["".join(PROJECT.findall(GENERATED.sub(r".\1", match["name"]))) for match in matches]
    clues = Clues(projects=tuple(projects), is_overflow=text.startswith("Stack overflow"))
    return Crash(message=heading, gist=tuple(EXCEPTION.findall(heading)[-1:]), stack=stack, clues=clues)


def _make_frame(match: re.Match[str]) -> Frame:
    name = GENERATED.sub(r".\1", re.sub(r"`\d+|\[.*\]", "", match["name"]))
    place = f"{match['file']}:{match['line']}" if match["file"] else ""
    return Frame(
        ".".join(re.split(r"\.+", name)[-2:]),
        place,
        choose_origin(logger=LOGGER.match(name), runtime=STANDARD.match(name)),
    )


DOTNET = Runtime(re.compile(r"^(Unhandled [Ee]xception[.:]|(Fatal error|Process terminated|Stack overflow)\.)"), read)
