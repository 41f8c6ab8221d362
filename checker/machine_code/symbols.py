"""Names the machine code of a kernel by a digest of what it is made from."""

from __future__ import annotations

import functools
import hashlib
import os
import sys
from collections.abc import Iterator
from types import FunctionType
from typing import Any, TypeAlias

import numpy as np

Signature: TypeAlias = tuple[Any, ...]
"""The class of a tuple, and for each item `int`, None, an array's (scalar type, dimensions), or another signature."""

_FORMAT = 1
"""Raise it if `kernels.py` passes its words differently, or `compiler.py` must make other code."""


def list_called_functions(function: FunctionType) -> list[FunctionType]:
    """Returns the function and all that it calls, directly or not."""
    functions = [function]
    for caller in functions:
        callees = (value for value in _iter_globals(caller) if isinstance(value, FunctionType))
        functions += [callee for callee in callees if callee not in functions]
    return functions


def _iter_globals(function: FunctionType) -> Iterator[Any]:
    return (function.__globals__[name] for name in function.__code__.co_names if name in function.__globals__)


@functools.cache
def name_version(function: FunctionType) -> str:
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


def name_symbol(function: FunctionType, signature: Signature) -> str:
    digest = hashlib.sha256(f"{signature} {list(_iter_field_names(signature))}".encode())
    return f"{name_version(function)}_{digest.hexdigest()[:16]}"


def _iter_field_names(signature: Signature) -> Iterator[str]:
    yield from getattr(signature[0], "_fields", ())
    for item in signature[1:]:
        if isinstance(item, tuple):
            yield from _iter_field_names(item)
