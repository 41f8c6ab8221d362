"""Reads an x86-64 ELF file by virtual address, as if it were loaded where the linker put it."""

import mmap
import struct
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

from elftools.common.exceptions import ELFError
from elftools.common.utils import struct_parse
from elftools.elf.elffile import ELFFile

from splitbrain.harness.holds.places import UnsupportedProgramError

_DT_RELA, _DT_RELASZ = 7, 8
_R_X86_64_RELATIVE = 8


class _Segment(NamedTuple):
    address: int
    offset: int
    size: int


class ElfImage:
    """A private copy of a program. Only its segments are used, since its sections may have been stripped."""

    def __init__(self, file: BinaryIO) -> None:
        """Raises `UnsupportedProgramError` for any other kind of file."""
        try:
            elf = ELFFile(file)
            if elf["e_machine"] != "EM_X86_64":
                raise UnsupportedProgramError(f"it is built for {elf.get_machine_arch()}, not for x86-64")
            # `iter_segments` would also parse the sections, which patchelf can leave invalid.
            segments = [
                struct_parse(elf.structs.Elf_Phdr, file, elf["e_phoff"] + index * elf["e_phentsize"])
                for index in range(elf["e_phnum"])
            ]
        except ELFError as error:
            raise UnsupportedProgramError("it is not a valid ELF file") from error
        self._segments = [
            _Segment(each["p_vaddr"], each["p_offset"], each["p_filesz"])
            for each in segments
            if each["p_type"] == "PT_LOAD"
        ]
        self.data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)
        for each in segments:
            if each["p_type"] == "PT_DYNAMIC":
                tags = dict(struct.iter_unpack("<QQ", self.read(each["p_vaddr"], each["p_filesz"])))
                if tags.get(_DT_RELASZ):
                    self._relocate(self.read(tags[_DT_RELA], tags[_DT_RELASZ]))

    def _relocate(self, relocations: bytes) -> None:
        """Fills in the pointers of a position-independent program, which some linkers leave zero."""
        for address, kind, target in struct.iter_unpack("<QQQ", relocations):
            if kind == _R_X86_64_RELATIVE:
                struct.pack_into("<Q", self.data, self.to_offset(address), target)

    def to_offset(self, address: int) -> int:
        """Returns an address's offset in the file. Raises `LookupError` if it has none."""
        for start, offset, size in self._segments:
            if start <= address < start + size:
                return address - start + offset
        raise LookupError(f"address {address:#x} is outside the file")

    def read(self, address: int, size: int) -> bytes:
        """Returns the bytes at an address."""
        offset = self.to_offset(address)
        return self.data[offset : offset + size]

    def unpack(self, layout: str, address: int) -> tuple[int, ...]:
        """Returns the integers at an address, given their `struct` format."""
        return struct.unpack_from(layout, self.data, self.to_offset(address))

    def read_text(self, address: int, terminator: bytes = b"\0") -> str:
        """Returns the string at an address."""
        offset = self.to_offset(address)
        return self.data[offset : self.data.find(terminator, offset)].decode(errors="replace")

    def find_all(self, needle: bytes) -> Iterator[int]:
        """Yields each address at which the bytes occur. It starts at the last segment, since data follows code."""
        for start, offset, size in reversed(self._segments):
            found = offset - 1
            while (found := self.data.find(needle, found + 1, offset + size)) >= 0:
                yield found - offset + start
