"""The modes of fallocate(2) that change a file's content, and how to repeat them on its copy.

An *extent edit* zeroes, removes or inserts a range by changing the file's extents. ext4 journals that like a resize, so
a power cut leaves all of it or nothing. The two edits that move the rest of the file are *shifts*.
"""

from __future__ import annotations

import ctypes
import os
import tempfile
from pathlib import Path
from typing import NamedTuple

FALLOC_FL_KEEP_SIZE = 0x01
FALLOC_FL_PUNCH_HOLE = 0x02
FALLOC_FL_COLLAPSE_RANGE = 0x08
FALLOC_FL_ZERO_RANGE = 0x10
FALLOC_FL_INSERT_RANGE = 0x20
FALLOC_FL_WRITE_ZEROES = 0x80
SHIFT_MODES = FALLOC_FL_COLLAPSE_RANGE | FALLOC_FL_INSERT_RANGE
EDIT_MODES = SHIFT_MODES | FALLOC_FL_PUNCH_HOLE | FALLOC_FL_ZERO_RANGE | FALLOC_FL_WRITE_ZEROES
NON_ALLOCATING_MODES = SHIFT_MODES | FALLOC_FL_PUNCH_HOLE

_fallocate = ctypes.CDLL(None, use_errno=True).fallocate
_fallocate.argtypes = ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64


class ExtentEdit(NamedTuple):
    mode: int
    offset: int
    length: int

    @property
    def end(self) -> int:
        return self.offset + self.length

    @property
    def is_shift(self) -> bool:
        return bool(self.mode & SHIFT_MODES)

    def is_accepted(self, file_size: int, folder: Path) -> bool:
        """Returns whether the folder's file system takes this call, by trying it on an empty file of the same size.

        seccomp does not show a call's result, and stores often try a mode that their file system lacks.
        """
        length = self.length if self.mode & NON_ALLOCATING_MODES else min(self.length, 1)
        with tempfile.TemporaryFile(dir=folder) as scratch:
            scratch.truncate(file_size)
            return not _fallocate(scratch.fileno(), self.mode, self.offset, length)

    def apply(self, copy_fd: int) -> None:
        """The copy may be shorter than the file was. Zeroing never extends it: that is a resize of its own."""
        size = os.fstat(copy_fd).st_size
        if self.offset >= size:
            return
        mode = self.mode if self.is_shift else FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
        if mode == FALLOC_FL_COLLAPSE_RANGE and self.end >= size:
            os.ftruncate(copy_fd, self.offset)
        elif _fallocate(copy_fd, mode, self.offset, self.length):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
