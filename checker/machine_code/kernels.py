"""Calls a plain Python function as machine code, without importing numba.

A *kernel* is such a function. It takes integers, arrays, None and named tuples of those, and returns an integer or
nothing. It may call other plain functions, but may neither allocate nor raise. Indexes are not checked.

The first call with a new *signature*, which is the types of the arguments, has `compiler.py` make an object file. Later
processes load that file in a tenth of the time that importing numba takes.
"""

from __future__ import annotations

import ctypes
import functools
import os
import threading
from collections.abc import Callable
from types import FunctionType
from typing import Any, cast

import numpy as np

from . import object_files
from .symbols import Signature

_ENTRY_POINT = ctypes.CFUNCTYPE(ctypes.c_int64, ctypes.c_void_p, ctypes.c_void_p)
_LOADING = threading.Lock()


class Kernel:
    """Use `kernel` to get the one instance for a function."""

    def __init__(self, function: FunctionType) -> None:
        self.function = function
        self.loaded: dict[Signature, Callable[[Any, Any], int]] = {}

    def __call__(self, *arguments: Any) -> int:
        if os.environ.get("NUMBA_DISABLE_JIT") == "1":
            with np.errstate(over="ignore"):
                return int(self.function(*arguments) or 0)
        words: list[int] = []
        signature = _flatten(arguments, words)
        if signature not in self.loaded:
            with _LOADING:
                self.loaded[signature] = _load_entry_point(self.function, signature)
        buffer = (ctypes.c_int64 * len(words))(*words)
        return self.loaded[signature](buffer, buffer)

    def is_ready(self) -> bool:
        """Returns whether the usual call would not wait for the compiler."""
        return bool(self.loaded) or object_files.is_stored(self.function)


@functools.cache
def kernel(function: Callable[..., object]) -> Kernel:
    return Kernel(cast("FunctionType", function))


def _flatten(values: tuple[Any, ...], words: list[int]) -> Signature:
    """Appends each integer to `words`, and for each array its address and its shape."""
    signature: list[Any] = [type(values)]
    for value in values:
        if isinstance(value, np.ndarray):
            if not value.flags.c_contiguous:
                raise TypeError("a kernel takes only contiguous arrays")
            words += (value.ctypes.data, *value.shape)
            signature.append((value.dtype.type, value.ndim))
        elif isinstance(value, tuple):
            signature.append(_flatten(value, words))
        elif value is None:
            signature.append(None)
        else:
            words.append(int(value))
            signature.append(int)
    return tuple(signature)


@functools.cache
def _start_engine() -> Any:
    from llvmlite import binding

    return binding.create_mcjit_compiler(binding.parse_assembly(""), object_files.create_target_machine())


@functools.cache
def _load_entry_point(function: FunctionType, signature: Signature) -> Callable[[Any, Any], int]:
    from llvmlite import binding

    if not (object_file := object_files.read_or_compile(function, signature)):
        from .compiler import compile_entry_point

        return _ENTRY_POINT(compile_entry_point(function, signature).address)
    engine = _start_engine()
    engine.add_object_file(binding.ObjectFileRef.from_data(object_file.code))
    engine.finalize_object()
    return _ENTRY_POINT(engine.get_function_address(object_file.symbol))
