"""Keeps the object files of kernels on disk, and has the missing ones compiled.

They lie in NUMBA_CACHE_DIR if that is set, else beside the bytecode, or in the user's cache if that is read-only. A
file's name has a digest of the kernel's code and constants, so an outdated one is never loaded. Its content has a
checksum, so neither is one that is damaged or still being written.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple

from ..budget import CLOCK
from .symbols import Signature, name_symbol, name_version

_CHECKSUM_BYTES = hashlib.sha256().digest_size
_SLOW_KERNELS = {
    "_scan": "fast reader",
    "run_depth_first_search_loop": "depth-first search",
    "run_breadth_first_search_loop": "breadth-first search",
}


class ObjectFile(NamedTuple):
    symbol: str  # of its entry point, and the name of the file
    code: bytes


def is_stored(function: FunctionType) -> bool:
    """Returns whether today's code of the function has been compiled, for any signature."""
    return any(any(folder.glob(f"{name_version(function)}_*.o")) for folder in _list_folders())


def read_or_compile(function: FunctionType, signature: Signature) -> ObjectFile | None:
    """Returns None if the code needs numba. Compiling counts toward no time limit, since it happens only once."""
    symbol = name_symbol(function, signature)
    if stored := _read(symbol):
        return stored
    CLOCK.pause()
    try:
        return _compile(function, signature, symbol)
    finally:
        CLOCK.resume()


def create_target_machine() -> Any:
    from llvmlite import binding

    binding.initialize_native_target()
    binding.initialize_native_asmprinter()
    # The processor is left open, so that machines can share the files.
    return binding.Target.from_triple(binding.get_process_triple()).create_target_machine(opt=3, jit=True)


def find_writable_folder() -> Path | None:
    for folder in _list_folders():
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            if os.access(folder, os.W_OK):
                return folder
    return None


def _list_folders() -> list[Path]:
    if chosen := os.environ.get("NUMBA_CACHE_DIR"):
        return [Path(chosen)]
    user_cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")  # noqa: PTH111 - never raises
    return [Path(__file__).with_name("__pycache__"), Path(user_cache, "splitbrain", "machine-code")]


def _read(symbol: str) -> ObjectFile | None:
    for folder in _list_folders():
        with suppress(OSError):
            content = (folder / f"{symbol}.o").read_bytes()
            if hashlib.sha256(content[_CHECKSUM_BYTES:]).digest() == content[:_CHECKSUM_BYTES]:
                return ObjectFile(symbol, content[_CHECKSUM_BYTES:])
    return None


def _compile(function: FunctionType, signature: Signature, symbol: str) -> ObjectFile | None:
    import logging

    from . import compiler

    logger = logging.getLogger(__name__)
    if algorithm := _SLOW_KERNELS.get(function.__name__):
        logger.warning("compiling the checker's %s for its first use; this takes about ten seconds", algorithm)
    entry_point = compiler.compile_entry_point(function, signature)
    if not (code := compiler.emit_object_file(entry_point, symbol, create_target_machine())):
        return None
    if folder := find_writable_folder():
        with suppress(OSError):
            (folder / f"{symbol}.o").write_bytes(hashlib.sha256(code).digest() + code)
    else:
        logger.warning("the checker compiles its loops each time: set NUMBA_CACHE_DIR to a folder that can be written")
    return ObjectFile(symbol, code)
