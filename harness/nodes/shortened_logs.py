"""Cuts parts out of a huge log, and finds the rest by its original offsets, to which a run's records refer."""

from __future__ import annotations

import mmap
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

GAP = re.compile(rb"\n\[(\d+) bytes were left out here\]\n")
MAX_SHORTENED_BYTES = 16 << 20  # No gap lies beyond this.


class KeptPart(NamedTuple):
    start: int
    end: int
    shift: int  # Adding it to an offset in the file gives the original one.


def keep_ranges(content: mmap.mmap, ranges: Iterable[tuple[int, int]]) -> bytes:
    parts, copied_until = [], 0
    for start, end in sorted(ranges):
        if start > copied_until:
            parts.append(b"\n[%d bytes were left out here]\n" % (start - copied_until))
        parts.append(content[max(start, copied_until) : end])
        copied_until = max(copied_until, end)
    return b"".join(parts)


def iter_kept_parts(content: bytes | mmap.mmap) -> Iterator[KeptPart]:
    start = shift = 0
    for gap_start, gap_end, size in [
        (*gap.span(), int(gap[1])) for gap in GAP.finditer(content, 0, MAX_SHORTENED_BYTES)
    ]:
        yield KeptPart(start, gap_start, shift)
        start, shift = gap_end, shift + size - (gap_end - gap_start)
    yield KeptPart(start, len(content), shift)


def measure_original_size(path: Path) -> int:
    """Returns the size that a log had before it was shortened, or 0 if it is missing."""
    try:
        with path.open("rb") as file:
            *_, last = iter_kept_parts(file.read(MAX_SHORTENED_BYTES))
        return path.stat().st_size + last.shift
    except FileNotFoundError:
        return 0
