"""Provides what the compiled searches share: numba decorators, the transition function, hashing and bit tricks.

A *kernel* is a function that numba compiles. A kernel pauses and returns to Python in three cases:

- It needs a state transition that is not cached, and only Python can ask the model.
- Its memory is full.
- Python is due to check the search's time and memory budget.

The next call resumes where the kernel stopped. The tests interrupt the kernels at every point where they can pause.

Kernels take a few arrays with several columns each, because passing twenty arrays made every call four times as slow.
"""

from __future__ import annotations

import functools
import logging
import warnings
import zlib
from collections.abc import Callable
from pathlib import Path
from types import FunctionType
from typing import Any, TypeVar, cast

import numpy as np
from numba import int64, njit, uint64
from numba.core import event
from numba.core.options import DefaultOptions
from numba.extending import register_jitable

from ..budget import CLOCK
from .numba_cache import enable_disk_cache
from .problem_arrays import EMPTY_KEY, HASH_MULTIPLIER, NONE, UNKNOWN, StepArrays

_Function = TypeVar("_Function", bound=Callable[..., object])


def _can_cache_on_disk() -> bool:
    """Returns whether numba has a writable directory for its cache of compiled code.

    Numba can use a directory next to the modules, the user's cache directory, or NUMBA_CACHE_DIR.
    """
    try:
        # Numba raises an error here if it finds no writable cache directory. It does not matter which function is
        # passed.
        njit(cache=True)(_can_cache_on_disk)
    except RuntimeError as error:
        warnings.warn(
            f"the checker compiles its search again in each process, which takes about ten seconds: {error};"
            " set NUMBA_CACHE_DIR to a folder that can be written",
            RuntimeWarning,
            stacklevel=2,
        )
        return False
    return True


_CACHE_ON_DISK = _can_cache_on_disk()
_SLOW_KERNELS = {"_run_search_loop": "depth-first search", "run_breadth_first_search_loop": "breadth-first search"}


class _CompileListener(event.Listener):
    """Announces slow compilations, and stops compile time from counting toward the check's time limit.

    Each kernel is compiled when a history first needs it, so announcing the small ones too would repeat the notice
    in one command after another.
    """

    def on_start(self, event: Any) -> None:
        CLOCK.pause()
        kernel = event.data["dispatcher"].py_func
        algorithm = _SLOW_KERNELS.get(kernel.__name__)
        if algorithm and _CACHE_ON_DISK:  # Without a disk cache, `_can_cache_on_disk` has already warned.
            logging.getLogger(__name__).warning(
                "compiling the checker's %s for its first use; this takes about ten seconds", algorithm
            )

    def on_end(self, event: object) -> None:
        CLOCK.resume()


event.register("numba:compile", _CompileListener())  # type: ignore[no-untyped-call]


def _cache_on_disk_if_possible(kernel: _Function) -> _Function:
    if _CACHE_ON_DISK:
        enable_disk_cache(kernel)
    return kernel


def compile_with_numba(function: _Function) -> _Function:
    """Compiles a function on its first call, and caches the machine code on disk if possible."""
    return _cache_on_disk_if_possible(cast("_Function", njit(function)))


@functools.cache
def jit_compile_with_callees(loop: FunctionType) -> Callable[..., int]:
    """Compiles a plain Python function with numba, together with the functions that it calls.

    The functions in `transactions/numba_graph_loops.py` are compiled this way.
    """
    for name in loop.__code__.co_names:
        callee = loop.__globals__.get(name)
        if isinstance(callee, FunctionType):
            register_jitable(callee)
    return compile_with_numba(loop)


_INNER_KERNEL_OPTIONS = {
    name: value
    for name, value in {"_nrt": False, "no_cpython_wrapper": True, "no_cfunc_wrapper": True}.items()
    if hasattr(DefaultOptions, name)
}
"""Numba's internal options that turn off reference counting and the wrappers for calls from Python and C.

Without these options the results are the same, but the code is five times slower.
"""


def jit_compile_without_refcounting(function: _Function) -> _Function:
    """Decorates a small helper function, so that numba compiles it into its callers without reference counting.

    Counting references to the array arguments would cost more than the helper's real work. Skipping it is safe, because
    the Python code that started the compiled call keeps all arrays alive.

    The helper must not allocate arrays, and cannot be called from Python.
    """
    return cast("_Function", cast("Callable[..., Any]", njit)(**_INNER_KERNEL_OPTIONS)(function))


SOURCE_CHECKSUM = zlib.crc32(b"".join(path.read_bytes() for path in sorted(Path(__file__).parent.glob("*.py"))))
"""The checksum of all source files in this folder.

Numba invalidates a cached kernel only when the kernel's own file changes. A kernel that calls functions in other files
takes this checksum as a parameter default, which makes it part of the cache key.
"""

_DE_BRUIJN = 0x03F79D71B4CB0A89
_DE_BRUIJN_SHIFT = 58
_DE_BRUIJN_BITS = np.zeros(64, np.int64)
for _bit in range(64):
    _DE_BRUIJN_BITS[((_DE_BRUIJN << _bit) & (2**64 - 1)) >> _DE_BRUIJN_SHIFT] = _bit


@_cache_on_disk_if_possible
@njit(inline="always")
def find_lowest_set_bit_index(mask: int) -> int:
    """Returns the index of the lowest set bit, using a de Bruijn sequence (Leiserson, Prokop & Randall 1998)."""
    return int(_DE_BRUIJN_BITS[int64((uint64(mask & -mask) * uint64(_DE_BRUIJN)) >> uint64(_DE_BRUIJN_SHIFT))])


@_cache_on_disk_if_possible
@njit(inline="always")
def hash_int(number: int) -> int:
    """Returns a hash whose low bits depend on all bits of the number (Fibonacci hashing)."""
    product = int64(number) * int64(HASH_MULTIPLIER)
    return int(product ^ int64(uint64(product) >> uint64(32)))


@compile_with_numba
def look_up_model_state_after_operation(steps: StepArrays, state: int, op_class: int) -> int:
    """Returns the model's state after an operation, from the cached transitions.

    `op_class` identifies the operation: identical operations share this number. Returns NONE if the operation is
    illegal in `state`, and UNKNOWN if the transition has not been computed yet.
    """
    # A register-like model needs no transition table. Each operation is described by the value that it expects and the
    # value that it writes.
    if len(steps.cells) == 0:
        requires, produces = steps.requires[op_class], steps.produces[op_class]
        if requires != NONE and requires != state:  # noqa: PLR1714 - a tuple is slower to compile and to test
            return NONE
        if produces == NONE:
            return state
        return int(produces)
    key = state * steps.width + op_class
    size = len(steps.keys)
    if size == 0:  # A small table of state transitions is a plain array. Only a large one is a hash table.
        if key < len(steps.cells):
            return int(steps.cells[key])
        return UNKNOWN
    bucket = hash_int(key) & (size - 1)
    while steps.keys[bucket] != key:
        if steps.keys[bucket] == EMPTY_KEY:
            return UNKNOWN
        bucket = (bucket + 1) & (size - 1)
    return int(steps.cells[bucket])
