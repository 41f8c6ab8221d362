"""Reads the crashed thread's frames from `hs_err_pid*.log`, which the JVM writes when it crashes.

The JVM's output has only the innermost frame, such as `Unsafe_GetLong` for every bad access outside the heap.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Frame, Origin
from splitbrain.harness.nodes.crashes.runtimes import jvm, native_frames
from splitbrain.harness.nodes.crashes.site import MAX_FRAMES

MAX_BYTES = 1 << 18
BANNER_LINES = 100
BANNER = re.compile(r"(?P<ids>pid=\d+, tid=\w+)\n(?:.*\n)*?# An error report file .* saved as:\n# (?P<path>.+)")
SECTIONS = tuple(re.compile(rf"(?m)^{kind} frames: .*\n((?:[A-Za-z] .*\n)*)") for kind in ("Native", "Java"))
NATIVE_FRAME = re.compile(r"(?P<kind>[CV]) +\[(?P<module>\S+)\+(?P<offset>0x\w+)\] *(?P<symbol>.*?)(?:\+0x\w+.*)?$")
# An interpreted frame starts with "j". A compiled one starts with "J", and hides the methods that were inlined.
JAVA_FRAME = re.compile(r"(?P<kind>[JjA]) (?:[^(]* )?(?P<name>[\w.$<>]+)\(")


def read_frame_lines(output: Sequence[str], node_folder: Path) -> list[str]:
    """Returns nothing unless the output ends in the JVM's banner, and the file that it names is about that crash."""
    banner = BANNER.search("\n".join(output[-BANNER_LINES:]))
    for text in _read_candidates(Path(banner["path"]), node_folder) if banner else ():
        if banner and banner["ids"] in text:
            native, java = ("".join(section.findall(text)[:1]).splitlines() for section in SECTIONS)
            # Unwinding may end inside a library.
            return (native if any(map(JAVA_FRAME.match, native)) else native + java)[:MAX_FRAMES]
    return []


def _read_candidates(path: Path, node_folder: Path) -> Iterator[str]:
    """A container has other paths for the node's files."""
    with suppress(OSError, ValueError):
        for candidate in chain([path], node_folder.rglob(path.name)):
            with suppress(OSError):
                if candidate.is_file():
                    with candidate.open("rb") as file:
                        yield file.read(MAX_BYTES).decode(errors="replace")


def parse_frames(lines: Sequence[str]) -> tuple[Frame, ...]:
    return tuple(filter(None, map(_parse_frame, lines)))


def _parse_frame(line: str) -> Frame | None:
    if native := NATIVE_FRAME.match(line):
        frame = native_frames.make_frame(*native.group("symbol", "module", "offset"))
        is_launcher = native["module"].startswith(("libjli.", "libjava."))
        return replace(frame, origin=Origin.RUNTIME) if native["kind"] == "V" or is_launcher else frame
    java = JAVA_FRAME.match(line)
    return replace(jvm.make_frame(java["name"], ""), may_inline=java["kind"] != "j") if java else None
