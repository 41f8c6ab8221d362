"""Reads the functions, files and lines of a Go program from its pclntab.

Go needs this table for tracebacks, so stripping leaves it in place. Its records are declared in Go's runtime:
`pcHeader`, `moduledata`, `_func` and `inlinedCall`. A pc-value table maps each offset in a function to a number: its
file, its line, or its entry in the function's inline tree, which lists the calls that were inlined. Each
of those has a mark: an instruction that has the file and line of the call.
"""

import itertools
import re
import struct
from collections.abc import Iterator
from typing import NamedTuple

from splitbrain.harness.cluster import InapplicableReason
from splitbrain.harness.holds.elf_image import ElfImage
from splitbrain.harness.holds.places import UnsupportedProgramError


class _Layout(NamedTuple):
    """The `struct` formats that differ between versions of Go."""

    header: str
    function: str
    inlined_call: str
    is_relative: bool  # has 32-bit offsets in place of pointers


_LAYOUTS = {
    0xFFFFFFFA: _Layout("<8xQ8x5Q", "<8xi12x4I3xB", "<12xii", is_relative=False),  # Go 1.16 and 1.17
    0xFFFFFFF0: _Layout("<8xQ16x5Q", "<4xi12x4I3xB", "<12xii", is_relative=True),  # Go 1.18 and 1.19
    0xFFFFFFF1: _Layout("<8xQ16x5Q", "<4xi12x4I7xB", "<4xii4x", is_relative=True),  # since Go 1.20
}
_HEADER_TAIL = b"\xff\xff\xff\0\0\x01\x08"  # follows the first byte of the magic number
_BUILD_INFO_MAGIC = b"\xff Go buildinf:"
_MODULE_INFO_MAGIC = bytes.fromhex("3077af0c9274080241e1c107e6d618e6")
_MODULEDATA_WORDS = 64
_MODULEDATA_TEXT = 22
_PCDATA_INLINE_INDEX = 2
_FUNCDATA_INLINE_TREE = 3
_SAMPLED_INLINE_TREES = 50


class Function(NamedTuple):
    """A function's code, and where the table describes it."""

    name: str
    address: int
    size: int  # includes the padding up to the next function
    compilation_unit: int
    file_table: int
    line_table: int
    inline_table: int  # 0 if nothing was inlined
    inline_tree: int


class Source(NamedTuple):
    """The line of a function that an instruction belongs to."""

    file: str
    line: int
    inlined: tuple[str, ...]  # the inlined functions that lead from that line to the instruction, innermost first
    innermost_line: int


class GoTable:
    """The pclntab of a program built with Go 1.16 or later."""

    def __init__(self, image: ElfImage) -> None:
        """Raises `UnsupportedProgramError` if the program has no such table."""
        self._image = image
        header, self._layout, moduledata = _find_table(image)
        count, *offsets = image.unpack(self._layout.header, header)
        self._names, self._units, self._files, self._values, index = (header + offset for offset in offsets)
        row_format, text = ("<II", moduledata[_MODULEDATA_TEXT]) if self._layout.is_relative else ("<QQ", 0)
        rows = struct.iter_unpack(row_format, image.read(index, (count + 1) * struct.calcsize(row_format)))
        self.functions = [
            self._read_function(index + record, text + start, end - start)
            for (start, record), (end, _) in itertools.pairwise(rows)
        ]
        self._tree_base = self._find_tree_base(moduledata) if self._layout.is_relative else 0

    def read_main_module(self) -> str | None:
        """Returns the path of the module that has the main package. GOPATH builds have none."""
        for address in self._image.find_all(_MODULE_INFO_MAGIC + b"path\t"):
            if match := re.search(rb"\nmod\t(\S+)", self._image.read(address, 1024)):
                return match[1].decode(errors="replace")
        return None

    def find_source(self, function: Function, offset: int) -> Source | None:
        """Returns the source of the instruction at an offset, or None for padding and for code linked in from C."""
        inlined = []
        innermost_line = self._look_up(function.line_table, offset)
        index = self._look_up(function.inline_table, offset)
        while index >= 0:
            name, offset, index = self._read_inlined_call(self._tree_base, function, index)
            inlined.append(name)
        file_index = self._look_up(function.file_table, offset)
        if file_index < 0:
            return None
        (file,) = self._image.unpack("<i", self._units + 4 * (function.compilation_unit + file_index))
        if file < 0:
            return None
        line = self._look_up(function.line_table, offset)
        return Source(self._image.read_text(self._files + file), line, tuple(inlined), innermost_line)

    def list_inline_marks(self, function: Function) -> list[tuple[str, int]]:
        """Returns the callee and the offset of the mark of each inlined call."""
        indexes = {index for _, index in self._read_values(function.inline_table) if index >= 0}
        calls = (self._read_inlined_call(self._tree_base, function, index) for index in sorted(indexes))
        return [(name, offset) for name, offset, _ in calls]

    def _read_function(self, record: int, address: int, size: int) -> Function:
        image = self._image
        name, files, lines, pcdata_count, unit, funcdata_count = image.unpack(self._layout.function, record)
        inline_table = tree = 0
        if pcdata_count > _PCDATA_INLINE_INDEX and funcdata_count > _FUNCDATA_INLINE_TREE:
            pcdata = record + struct.calcsize(self._layout.function)
            funcdata = pcdata + 4 * pcdata_count
            (inline_table,) = image.unpack("<I", pcdata + 4 * _PCDATA_INLINE_INDEX)
            if self._layout.is_relative:
                (tree,) = image.unpack("<I", funcdata + 4 * _FUNCDATA_INLINE_TREE)
            else:
                (tree,) = image.unpack("<Q", funcdata + funcdata % 8 + 8 * _FUNCDATA_INLINE_TREE)
        return Function(image.read_text(self._names + name), address, size, unit, files, lines, inline_table, tree)

    def _read_inlined_call(self, tree_base: int, function: Function, index: int) -> tuple[str, int, int]:
        """Returns the callee, the offset of its mark, and the caller's index. Raises `LookupError`."""
        layout = self._layout.inlined_call
        name, offset = self._image.unpack(layout, tree_base + function.inline_tree + index * struct.calcsize(layout))
        caller = self._look_up(function.inline_table, offset)
        starts_string = name == 0 or self._image.read(self._names + name - 1, 1) == b"\0"
        if not (starts_string and 0 <= offset < function.size and caller < index):
            raise LookupError(f"the inline tree of {function.name} is invalid")
        return self._image.read_text(self._names + name), offset, caller

    def _find_tree_base(self, moduledata: tuple[int, ...]) -> int:
        """Returns `moduledata.gofunc`. Releases of Go move that field, so it is recognized by what it points to."""
        sample = [each for each in self.functions if each.inline_table][:_SAMPLED_INLINE_TREES]
        for base in moduledata[_MODULEDATA_TEXT:]:
            try:
                calls = {self._read_inlined_call(base, function, 0) for function in sample}
            except (LookupError, struct.error):
                continue
            if len(calls) > 1 or not sample:  # zeros also look like a call
                return base
        raise LookupError("its inline trees are missing")

    def _look_up(self, table: int, offset: int) -> int:
        """Returns what a pc-value table says about an offset, or -1."""
        return next((value for end, value in self._read_values(table) if offset < end), -1)

    def _read_values(self, table: int) -> Iterator[tuple[int, int]]:
        """Yields the end and the value of each range of offsets."""
        if not table:
            return
        numbers = self._read_varints(self._values + table)
        value, end = -1, 0
        while (zigzag := next(numbers)) or end == 0:
            value += (zigzag >> 1) ^ -(zigzag & 1)
            end += next(numbers)
            yield end, value

    def _read_varints(self, address: int) -> Iterator[int]:
        data = self._image.data
        number = shift = 0
        for position in itertools.count(self._image.to_offset(address)):
            byte = data[position]
            number |= (byte & 0x7F) << shift
            shift += 7
            if not byte & 0x80:
                yield number
                number = shift = 0


def _find_table(image: ElfImage) -> tuple[int, _Layout, tuple[int, ...]]:
    """Returns the table's address, its layout, and the words of `moduledata`.

    A table counts only if `moduledata` points to it, since a program may embed another one.
    """
    for tail in image.find_all(_HEADER_TAIL):
        header = tail - 1
        layout = _LAYOUTS.get(image.unpack("<I", header)[0])
        if layout is None:
            continue
        names = image.unpack(layout.header, header)[1]
        if names >= len(image.data):
            continue
        for moduledata in image.find_all(struct.pack("<QQ", header, header + names)):
            return header, layout, image.unpack(f"<{_MODULEDATA_WORDS}Q", moduledata)
    if any(address % 16 == 0 for address in image.find_all(_BUILD_INFO_MAGIC)):
        raise UnsupportedProgramError("its function table has an unknown format; Go 1.16 or later is needed")
    raise UnsupportedProgramError(InapplicableReason("it is not a Go program"))
