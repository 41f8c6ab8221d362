"""Finds the places of a Go program by decoding its instructions.

Each function is decoded from its entry, because a breakpoint inside an instruction would break a correct store. Calls
alone would not do: Go inlines the fast paths of its locks, which leaves only an atomic instruction. An atomic
load is a plain move, so the window between a load and a store can only be found from the store.
"""

import re
import struct
from typing import BinaryIO, NamedTuple

from iced_x86 import Decoder, Instruction, Mnemonic, OpKind
from msgspec.structs import replace

from splitbrain.harness.holds.elf_image import ElfImage
from splitbrain.harness.holds.go_table import Function, GoTable, Source
from splitbrain.harness.holds.places import Place, PlaceKind, UnsupportedProgramError
from splitbrain.harness.holds.scope import is_file_in_scope, is_function_in_scope

_INT3 = 0xCC


class _Sides(NamedTuple):
    """The kinds of the places around an instruction."""

    before: PlaceKind | None = None
    after: PlaceKind | None = None


_AROUND_STORE = _Sides(PlaceKind.BEFORE_STORE, PlaceKind.AFTER_ATOMIC)
_ATOMIC_TYPES = r"(sync/atomic\.\(\*Value\)|sync\.\(\*Map\)|internal/sync\.\(\*HashTrieMap\[.*\]\))"
_CALLEES = {
    r"sync\.\(\*(RW)?Mutex\)\.(Try)?R?Lock": _Sides(before=PlaceKind.BEFORE_LOCK),
    # Only the slow path wakes a goroutine that already waits for the lock.
    r"(internal/)?sync\.\(\*(RW)?Mutex\)\.(R?Unlock|unlockSlow|rUnlockSlow)": _Sides(after=PlaceKind.AFTER_UNLOCK),
    rf"{_ATOMIC_TYPES}\.Load|sync/atomic\.LoadPointer": _Sides(after=PlaceKind.AFTER_ATOMIC),
    rf"{_ATOMIC_TYPES}\.(Load\w|Store|Swap|Delete|Compare)\w*|sync/atomic\.\w+Pointer": _AROUND_STORE,
    r"runtime\.(chansend1|selectnbsend|closechan|selectgo)": _Sides(PlaceKind.BEFORE_CHANNEL, PlaceKind.AFTER_CHANNEL),
    r"runtime\.(chanrecv[12]|selectnbrecv2?)": _Sides(after=PlaceKind.AFTER_CHANNEL),
    r"sync\.\(\*\w+\)\.(Wait|Add|Done|Go|Signal|Broadcast|Put)"
    r"|sync\.runtime_notifyListNotify\w+|runtime\.newproc": _Sides(after=PlaceKind.AFTER_HANDOFF),
}


def scan_program(file: BinaryIO) -> dict[int, Place]:
    """Returns a program's places by their offset in the file. Raises `UnsupportedProgramError`."""
    try:
        return _Scanner(ElfImage(file)).scan()
    except (LookupError, struct.error) as error:
        raise UnsupportedProgramError(f"its function table cannot be read: {error}") from error


class _Scanner:
    def __init__(self, image: ElfImage) -> None:
        self._image = image
        self._table = GoTable(image)
        self._sides_by_callee = {
            function.address: sides for function in self._table.functions if (sides := _classify_callee(function.name))
        }

    def scan(self) -> dict[int, Place]:
        main_module = self._table.read_main_module()
        return {
            self._image.to_offset(function.address + place.offset): place
            for function in self._table.functions
            if is_function_in_scope(function.name, main_module)
            for place in self._scan_function(function)
        }

    def _scan_function(self, function: Function) -> list[Place]:
        entry = self._table.find_source(function, 0)
        if entry is None or not is_file_in_scope(entry.file):
            return []
        code = self._image.read(function.address, function.size)
        found = []
        for instruction in Decoder(64, code, ip=function.address):
            mnemonic = instruction.mnemonic
            if mnemonic == Mnemonic.INVALID:
                return []
            if mnemonic == Mnemonic.CALL:
                sides = self._sides_by_callee.get(instruction.near_branch_target)
            elif mnemonic == Mnemonic.CMPXCHG:
                sides = _Sides(before=PlaceKind.BEFORE_ATOMIC)
            elif instruction.has_lock_prefix or (mnemonic == Mnemonic.XCHG and instruction.op0_kind == OpKind.MEMORY):
                sides = _AROUND_STORE
            else:
                continue
            if sides is not None:
                found.append((instruction, sides))
        places = {0: Place(function.name, 0, entry.file, entry.line, PlaceKind.ENTRY)}
        inlined_calls = self._classify_inlined_calls(function) if found else {}
        for instruction, sides in found:
            for place in self._list_places_around(function, instruction, sides, inlined_calls):
                places[place.offset] = _merge_places(places.get(place.offset), place)
        return [place for place in places.values() if place.offset < len(code) and code[place.offset] != _INT3]

    def _classify_inlined_calls(self, function: Function) -> dict[Source, _Sides]:
        """Some compilers attribute the atomic instruction of an inlined `Lock` to the line that calls it."""
        return {
            source: sides
            for callee, offset in self._table.list_inline_marks(function)
            if (sides := _classify_callee(callee)) and (source := self._table.find_source(function, offset))
        }

    def _list_places_around(
        self, function: Function, instruction: Instruction, sides: _Sides, inlined_calls: dict[Source, _Sides]
    ) -> list[Place]:
        offset = instruction.ip - function.address
        source = self._table.find_source(function, offset)
        if source is None:
            return []
        if instruction.mnemonic != Mnemonic.CALL:
            sides = inlined_calls.get(source, sides)
        for callee in source.inlined:
            sides = _classify_callee(callee) or sides
        return [
            Place(function.name, at, source.file, source.line, kind)
            for at, kind in ((offset, sides.before), (offset + instruction.len, sides.after))
            if kind is not None
        ]


def _merge_places(earlier: Place | None, later: Place) -> Place:
    """Names an instruction that is a place for two reasons. Scenarios of release 1.1 know no place before a store."""
    if earlier is None or later.kind is not PlaceKind.BEFORE_STORE:
        return later
    if earlier.kind is PlaceKind.ENTRY:  # A mere entry is held only for kills.
        return replace(earlier, kind=later.kind)
    return earlier


def _classify_callee(name: str) -> _Sides | None:
    if not name.startswith(("sync", "internal/sync", "runtime")):
        return None
    return next((sides for pattern, sides in _CALLEES.items() if re.fullmatch(pattern, name)), None)
