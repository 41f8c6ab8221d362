"""Reads a history that has one event in a line, block by block and directly into columns.

`scanner.py` splits the lines in machine code, `dialects.py` has what differs between formats, `events.py` decodes, and
`builder.py` pairs. The general reader (`history_loader.py` and `history.EventPairer`) handles the special cases of
every format and produces all error messages. This one raises `FastPathError` at the first block with an unusual event,
and the general reader then starts over. So it never changes the meaning of a history; a fuzzer compares the two.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from types import GenericAlias
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np

from ...garbage_collection import pause_cycle_collector
from ...history import NEMESIS, History, get_event_process
from ...ignored_input import IgnoredKind
from ...value_interning import Integers
from ..input_limits import exempt_from_memory_budget
from ..reader_helpers import OTHER_LOG_LINE, OTHER_LOG_LINES, TruncatedInputError, strip_edn_keyword_colons
from ..source import Source
from .builder import EventBlock, FastHistoryBuilder
from .dialects import DIALECTS, Dialect
from .events import FastEvent, FastPathError, convert_event, decode_events
from .packing import JSON, REFUSED, SET_EXTENSION

if TYPE_CHECKING:
    from .scanner import ScannedLines

_SIZES_TO_SCAN = {True: (1 << 21, 1 << 24), False: (1 << 17, 1 << 21)}
"""For JSON and for the rest: from which number of bytes it pays to load the scanner, and to compile it."""


@pause_cycle_collector()
def read_history(source: Source, format_name: str) -> History:
    """Raises `FastPathError` if the input needs the general reader, or is too short for this one to pay."""
    reader = _Reader(DIALECTS[format_name]())
    is_json = reader.dialect.syntax == JSON
    to_load, to_compile = _SIZES_TO_SCAN[is_json]
    uses_scanner = not source.fits_in(to_load) and _load_scanner(may_compile=not source.fits_in(to_compile))
    if not uses_scanner and not is_json:
        raise FastPathError
    try:
        if uses_scanner:
            for block, scanned in _scan_ahead(source, reader.dialect):
                reader.add_scanned_block(block, scanned)
        else:
            for block in source.blocks():
                reader.add_json_block(block)
        return reader.finish()
    except (ValueError, TypeError, OverflowError, RecursionError, TruncatedInputError):
        raise FastPathError from None


def _load_scanner(*, may_compile: bool) -> bool:
    from . import scanner

    with exempt_from_memory_budget():
        if is_available := scanner.is_compiled() or may_compile:
            scanner.scan_lines(b"", JSON)
    return is_available


def _scan_ahead(source: Source, dialect: Dialect) -> Iterator[tuple[bytes, ScannedLines]]:
    """Scans the next block on another core, which machine code can use, while the caller works on this one."""
    from concurrent.futures import ThreadPoolExecutor

    from . import scanner

    with ThreadPoolExecutor(1) as pool:
        earlier = None
        for block in chain(source.blocks(), [None]):
            later = block and (block, pool.submit(scanner.scan_lines, dialect.prepare(block), dialect.syntax))
            if earlier:
                yield earlier[0], earlier[1].result()
            earlier = later


class _Reader:
    def __init__(self, dialect: Dialect) -> None:
        self.dialect = dialect
        self._builder = FastHistoryBuilder()
        self._set_decoder = msgspec.msgpack.Decoder(set, ext_hook=self._decode_extension)
        self._next_line = 1
        self._event_lines = range(0)
        self._last_block = b""

    def add_json_block(self, block: bytes) -> None:
        """Needs no machine code, but decodes what repeats again and again."""
        # msgspec accepts empty lines, two objects on one line, and objects that span lines. JSON allows no "}" before a
        # "{" inside an object, so it is enough to count the lines, the objects, and these brackets around newlines.
        block = block.replace(b"\r\n", b"\n").removesuffix(b"\n")
        events = decode_events(lambda event_type: msgspec.json.Decoder(event_type).decode_lines(block))
        if not len(events) - 1 == block.count(b"\n") == block.count(b"}\n{"):
            raise FastPathError
        labels = {label for event in events for label in (event.process, event.f, event.node, event.op, event.workload)}
        if any(type(label) is str and label.startswith(":") for label in labels):  # The general reader drops it.
            raise FastPathError
        self._builder.add_events(EventBlock.from_events(events), self._next_line + np.arange(len(events)))
        self._next_line += len(events)

    def add_scanned_block(self, block: bytes, scanned: ScannedLines) -> None:
        if not block.isascii():
            block.decode()  # Plain lists are never decoded.
        decode: Callable[..., Any] = partial(msgspec.msgpack.decode, ext_hook=self._decode_extension)
        events = EventBlock(
            decode_events(lambda event_type: decode(scanned.templates, type=GenericAlias(list, event_type))),
            decode(scanned.values),
            scanned.template_picks,
            scanned.key_picks,
            scanned.value_picks,
            scanned.numbers,
        )
        lines = self._next_line + np.arange(len(events.template_picks))
        if len(refused := np.flatnonzero(events.template_picks == REFUSED)):
            self._add_refused_lines(events, block, refused)
            offsets = np.flatnonzero(events.template_picks != REFUSED)
            events, lines = events.take(offsets), lines[offsets]
        self._next_line += len(scanned.template_picks)
        self._last_block = block
        if len(lines):
            self._event_lines = range(self._event_lines.start or lines[0], lines[-1] + 1)
            self._builder.add_events(events, lines)

    def _decode_extension(self, extension: int, content: memoryview) -> Any:
        if extension == SET_EXTENSION:
            return self._set_decoder.decode(content)
        return self.dialect.parse_token(bytes(content))

    def _add_refused_lines(self, events: EventBlock, block: bytes, offsets: Integers) -> None:
        """Each event among them gets a template and values of its own."""
        if b"\0" in block:
            raise FastPathError
        lines = [*block.split(b"\n"), self._last_block.removesuffix(b"\n").rpartition(b"\n")[2]]
        for numbers in events.numbers.values():
            numbers[offsets] = 0
        for offset in offsets.tolist():
            number = self._next_line + offset
            match self.dialect.parse_line(lines[offset].decode(), number, lines[offset - 1].decode()):
                case []:
                    pass
                case [dict(raw_event)]:
                    fields = strip_edn_keyword_colons(raw_event)
                    is_nemesis = get_event_process(fields) == NEMESIS
                    events.put(offset, FastEvent("info", NEMESIS) if is_nemesis else convert_event(fields))
                case [other] if other is OTHER_LOG_LINE:
                    self._builder.skipped.add(IgnoredKind.LINE, OTHER_LOG_LINES, number)
                case _:
                    raise FastPathError

    def finish(self) -> History:
        history = self._builder.finish()
        if not len(history):
            raise FastPathError
        self.dialect.finish(self._event_lines, self._last_block)
        return history
