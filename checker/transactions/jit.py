"""Runs the inner loops of the transaction checker: as plain Python on small inputs, and with numba on large ones."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

_THRESHOLD_STACK = [20_000]
"""A stack of thresholds, of which the last one applies: a call with fewer elements in its arrays is interpreted."""
_ELEMENTS_TO_LOAD = 100_000
"""Larger calls are interpreted too, until they add up to this many elements, which take as long as loading llvmlite."""
_ELEMENTS_TO_COMPILE, _CALL_TO_COMPILE = 1_000_000, 150_000
"""Compiling a kernel takes a second or two. It pays after this many elements, or for a history with such a call."""
_elements_by_kernel: Counter[Callable[..., int]] = Counter()


@contextlib.contextmanager
def override_min_input_size_for_jit(element_count: int) -> Iterator[None]:
    """Temporarily sets how large an input must be before the inner loops are compiled with numba.

    A call runs as plain Python if its arrays have fewer than `element_count` elements in total.
    """
    _THRESHOLD_STACK.append(element_count)
    try:
        yield
    finally:
        _THRESHOLD_STACK.pop()


def compile_kernels_if_total_input_is_large(total_element_count: int) -> contextlib.AbstractContextManager[None]:
    """Returns a context manager that runs all inner loops with numba if the whole history is large.

    Normally a loop over a small input runs as plain Python, to avoid the cost of loading machine code. A large history
    needs that anyway, so even its small loops may as well run compiled.
    """
    if total_element_count >= _THRESHOLD_STACK[-1]:
        return override_min_input_size_for_jit(0)
    return contextlib.nullcontext()


def run_interpreted_or_compiled(kernel: Callable[..., int], *arguments: Any) -> int:
    """Calls a function from `numba_graph_loops.py` and returns its result.

    The function runs as plain Python on a small input, and is compiled on a large one. Each argument is a number, an
    array, or a named tuple of numbers and arrays. The function may modify the arrays in place.
    """
    if _is_worth_compiled_code(kernel, sum(map(len, _find_arrays_in_arguments(arguments)))):
        from ..machine_code import kernels

        return kernels.kernel(kernel)(*arguments)
    list_arguments = [_arrays_to_lists(argument) for argument in arguments]
    result = kernel(*list_arguments)
    for argument, list_argument in zip(arguments, list_arguments, strict=True):
        for array, values in zip(_as_tuple(argument), _as_tuple(list_argument), strict=True):
            if isinstance(array, np.ndarray):
                array[:] = values
    return result


def _is_worth_compiled_code(kernel: Callable[..., int], element_count: int) -> bool:
    if element_count < _THRESHOLD_STACK[-1]:
        return False
    _elements_by_kernel[kernel] += element_count
    total = _elements_by_kernel[kernel]
    if len(_THRESHOLD_STACK) > 1 or total >= _ELEMENTS_TO_COMPILE or element_count >= _CALL_TO_COMPILE:
        return True
    from ..machine_code import kernels

    return total >= _ELEMENTS_TO_LOAD and kernels.kernel(kernel).is_ready()


def _find_arrays_in_arguments(arguments: tuple[Any, ...]) -> list[Any]:
    return [field for argument in arguments for field in _as_tuple(argument) if isinstance(field, np.ndarray)]


def _as_tuple(argument: Any) -> tuple[Any, ...]:
    if isinstance(argument, tuple):
        return argument
    return (argument,)


def _arrays_to_lists(argument: Any) -> Any:
    """Replaces the arrays in an argument with lists, which plain Python indexes much faster."""
    if isinstance(argument, tuple):
        return type(argument)(*map(_arrays_to_lists, argument))
    if isinstance(argument, np.ndarray):
        return argument.tolist()
    return argument
