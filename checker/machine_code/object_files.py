"""Keeps the object files of kernels on disk, and has the missing ones compiled.

They lie in NUMBA_CACHE_DIR if that is set, else beside the bytecode, or in the user's cache if that is read-only. A
file's name has a digest of the kernel's code and constants, so an outdated one is never loaded. Its content has a
checksum, so neither is one that is damaged or still being written.
"""

from __future__ import annotations

import functools
import hashlib
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple, TypeAlias

import numpy as np

from ..budget import CLOCK

Signature: TypeAlias = tuple[Any, ...]
"""The class of a tuple, and for each item `int`, None, an array's (scalar type, dimensions), or another signature."""

_FORMAT = 1
"""Raise it if `kernels.py` passes its words differently, or `compiler.py` must make other code."""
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
    return any(any(folder.glob(f"{_name_version(function)}_*.o")) for folder in _list_folders())


def read_or_compile(function: FunctionType, signature: Signature) -> ObjectFile | None:
    """Returns None if the code needs numba. Compiling counts toward no time limit, since it happens only once."""
    symbol = _name_symbol(function, signature)
    if stored := _read(symbol):
        return stored
    CLOCK.pause()
    try:
        return _compile(function, signature, symbol)
    finally:
        CLOCK.resume()


def list_called_functions(function: FunctionType) -> list[FunctionType]:
    """Returns the function and all that it calls, directly or not."""
    functions = [function]
    for caller in functions:
        callees = (value for value in _iter_globals(caller) if isinstance(value, FunctionType))
        functions += [callee for callee in callees if callee not in functions]
    return functions


def create_target_machine() -> Any:
    from llvmlite import binding

    binding.initialize_native_target()
    binding.initialize_native_asmprinter()
    # The processor is left open, so that machines can share the files.
    return binding.Target.from_triple(binding.get_process_triple()).create_target_machine(opt=3, jit=True)


def _iter_globals(function: FunctionType) -> Iterator[Any]:
    return (function.__globals__[name] for name in function.__code__.co_names if name in function.__globals__)


@functools.cache
def _name_version(function: FunctionType) -> str:
    """Digests the loaded code, since an update may have changed its files by now."""
    functions = list_called_functions(function)
    setting = _FORMAT, sys.platform, sys.implementation.cache_tag, os.uname().machine, os.environ.get("NUMBA_OPT")
    digest = hashlib.sha256(repr(setting).encode())
    for each in functions:
        code = each.__code__  # Kernels have no nested functions, whose `repr` would have an address.
        digest.update(repr((code.co_code, code.co_consts, code.co_names, code.co_varnames, each.__defaults__)).encode())
    for value in (value for each in functions for value in _iter_globals(each)):
        if isinstance(value, int | float | bytes | tuple | np.ndarray):
            digest.update(repr(value.tolist() if isinstance(value, np.ndarray) else value).encode())
    return f"{function.__name__.strip('_')}_{digest.hexdigest()[:16]}"


def _name_symbol(function: FunctionType, signature: Signature) -> str:
    digest = hashlib.sha256(f"{signature} {list(_iter_field_names(signature))}".encode())
    return f"{_name_version(function)}_{digest.hexdigest()[:16]}"


def _iter_field_names(signature: Signature) -> Iterator[str]:
    yield from getattr(signature[0], "_fields", ())
    for item in signature[1:]:
        if isinstance(item, tuple):
            yield from _iter_field_names(item)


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
    if not (code := compiler.emit_object_file(compiler.compile_entry_point(function, signature), symbol)):
        return None
    if folder := find_writable_folder():
        with suppress(OSError):
            (folder / f"{symbol}.o").write_bytes(hashlib.sha256(code).digest() + code)
    else:
        logger.warning("the checker compiles its loops each time: set NUMBA_CACHE_DIR to a folder that can be written")
    return ObjectFile(symbol, code)
