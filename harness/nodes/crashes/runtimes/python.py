"""Reads the tracebacks of Python, and the stacks of its `faulthandler`."""

from __future__ import annotations

import re
from collections.abc import Sequence

from splitbrain.harness.nodes.crashes.last_words import list_notable_lines
from splitbrain.harness.nodes.crashes.record import Clues, Crash, CrashKind, Frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, choose_origin, match_stack
from splitbrain.harness.nodes.crashes.site import MAX_FRAMES
from splitbrain.harness.nodes.crashes.survival import STOPPING
from splitbrain.harness.nodes.error_lines import looks_like_error

BUGS = (
    "AssertionError|AttributeError|IndexError|KeyError|NameError|RecursionError|TypeError|UnboundLocalError"
    "|ZeroDivisionError"
)
STACK = r"Traceback \(most recent call last\):\n(?: .*\n)+"
CHAIN = r"\n\n(?:During handling of the above exception|The above exception was the direct cause).*\n\n"
# An AssertionError is a bug anywhere in a chain of exceptions. Any other counts only as the last one, because a correct
# program may catch a KeyError, for example, and raise a different error.
ERROR = rf"AssertionError\b.*|(?:{BUGS})\b.*(?!.*{CHAIN})"
TRACEBACK_OF_BUG = rf"(?:{STACK}\S.*{CHAIN})*?(?P<stack>{STACK})(?P<error>{ERROR})"
# The first member of an exception group that shows a bug. Its lines have a margin, such as "    | ".
GROUP_WITH_BUG = (
    r"  \+ Exception Group Traceback .*\n(?: +[|+].*\n)*?"
    r"(?P<stack>(?P<margin> +\| )Traceback .*\n(?:(?P=margin) .*\n)+)(?P=margin)"
    rf"(?P<error>AssertionError\b.*|(?:{BUGS})\b.*(?=\n +\+))"
)
# What asyncio logs for an exception that nobody has caught, from its calls of `call_exception_handler`
ASYNCIO_HEADINGS = (
    "Task exception was never",
    "Unhandled exception in client_connected_cb",
    "Exception in callback ",
    "Fatal error: protocol.",
    "has errored out but its parent",
    "unhandled exception during asyncio.run",
)
# Lines such as "transport: <...>" follow. In debug mode, one of them has a stack.
ASYNCIO_CONTEXT = r"(?:[a-z_]+: .*\n(?:  File .*\n(?:    .*\n)*)*)*"

MAX_MESSAGE_LINES = 3
FATAL_ERROR = "Fatal Python error: "
TRACEBACK = re.compile(rf"(?:.*\n){{0,2}}?.*(?P<stack>{STACK})(?P<error>\S.*)(?:(?:\n.+){{0,9}}?(?P<link>{CHAIN}))?")
FINALIZATION = re.compile(r"^Exception ignored |Task was destroyed but|^sys:1: ")
GROUP_MEMBER = re.compile(r"(?m)^( +\| )Traceback .*\n(?:\1.*\n?)+")
FRAME = re.compile(r'(?m)^  File "(?P<file>.*)", line (?P<line>\d+),? in (?P<name>\S+)')
DEPENDENCY = re.compile(r"/(site|dist)-packages/")
STANDARD = re.compile(r"/lib(64)?/python[\d.]+t?/(?!(site|dist)-packages/)|^<frozen ")


def read(text: str) -> Crash:
    if text.startswith(FATAL_ERROR):
        current = text[max(0, text.find("Current thread ")) :]
        stack = tuple(map(_make_frame, match_stack(FRAME, current, within_lines=4)))
        return Crash(stack=stack, clues=Clues(is_doubtful=True))  # The bug is in the native code below.
    is_group = "Exception Group Traceback" in text.partition("\n")[0]
    if member := GROUP_MEMBER.search(text) if is_group else GROUP_MEMBER.match(text):
        text = member[0].replace(member[1], "")
    cause = last = TRACEBACK.match(text)
    if cause is None or last is None:
        return Crash()
    while last["link"] and (following := TRACEBACK.match(text, last.end())):
        if "During handling" in last["link"] and not cause["error"].startswith("AssertionError"):
            cause = following
        last = following
    frames = [frame for part in (last, cause)[last is cause :] for frame in FRAME.finditer(part["stack"])]
    stack = tuple(map(_make_frame, reversed(frames[-MAX_FRAMES:])))
    message = last["error"] if last is cause else f"{last['error']} (from {cause['error']})"
    clues = Clues(is_overflow=cause["error"].startswith("RecursionError"))
    return Crash(message=message, gist=(cause["error"],), stack=stack, clues=clues)


def _make_frame(match: re.Match[str]) -> Frame:
    file = match["file"]
    module = file.removesuffix(".py").removesuffix("/__init__").rpartition("/")[2]
    is_inlined = re.fullmatch(r"<\w+comp>", match["name"])  # since Python 3.12
    is_standard = STANDARD.search(file)
    origin = choose_origin(
        logger=is_standard and "/logging/" in file, runtime=is_inlined or is_standard, library=DEPENDENCY.search(file)
    )
    return Frame(f"{module}.{match['name']}", f"{file}:{match['line']}", origin)


class _Python(Runtime):
    def list_headings(self, lines: Sequence[str]) -> list[int]:
        """Healthy programs log tracebacks, so only a chain that ends the output counts."""
        headings = super().list_headings(lines)
        if not headings or lines[headings[-1]].startswith(FATAL_ERROR):
            return headings[-1:]
        uncaught = [index for index in headings if self.has_ended_main_thread(lines[index : index + 2])]
        tail = range(uncaught[-1], len(lines)) if uncaught else ()
        end = next((index for index in tail if FINALIZATION.search(lines[index])), len(lines))
        headings = [index for index in headings if index < end]
        later = [line for line in lines[headings[-1] + 1 : end] if line[:1].strip()][1:]
        if headings[-1] in uncaught:  # Its message may have several lines.
            has_ended = len(later) <= MAX_MESSAGE_LINES and not any(map(looks_like_error, later))
        else:
            has_ended = not list_notable_lines(later) and all(map(STOPPING.search, later[:1]))
        if not has_ended:
            return []
        return [index for index in headings if not re.match(CHAIN, f"\n\n{lines[max(0, index - 2)]}\n\n")][-1:]


PYTHON = _Python(
    re.compile(rf"^(  \+ Exception Group )?Traceback \(most recent call last\):|^{FATAL_ERROR}"),
    read,
    patterns=(
        *(
            LogPattern(b"Exception in thread ", rf"Exception in thread .*:\n{bug}")
            for bug in (TRACEBACK_OF_BUG, GROUP_WITH_BUG)
        ),
        *(
            LogPattern(heading.encode(), rf".*\n{ASYNCIO_CONTEXT}{bug}")
            for heading in ASYNCIO_HEADINGS
            for bug in (TRACEBACK_OF_BUG, GROUP_WITH_BUG)
        ),
        LogPattern(FATAL_ERROR.encode(), FATAL_ERROR),
    ),
    survivable=re.compile("Traceback"),
    main_thread=re.compile(r"call last\):\n.*, in (<module>|_run_module_as_main)"),
    bugs=re.compile(rf"^({BUGS})\b"),
    kind=CrashKind.DELIBERATE_EXIT,
)
