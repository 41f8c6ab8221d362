"""Compiles one kernel with numba, to an object file that needs nothing of numba's.

Its *entry point* is a C function that takes the words of `kernels.py` twice: as pointers, and as integers.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from itertools import count
from types import FunctionType
from typing import Any

import numba
from llvmlite import binding
from numba import carray  # type: ignore[attr-defined]
from numba.extending import register_jitable

from .symbols import Signature, list_called_functions

# Numba counts the references to each array that it passes on, which would take most of the time. The caller of a kernel
# keeps all arrays alive.
_NO_REFERENCE_COUNTS = "define void @NRT_incref(ptr) { ret void }\ndefine void @NRT_decref(ptr) { ret void }"


def register_callees(function: FunctionType) -> None:
    """Lets compiled code call the function, and all that it calls."""
    for callee in list_called_functions(function):
        _register(callee)


@functools.cache
def _register(function: FunctionType) -> None:
    register_jitable(error_model="numpy")(function)


@functools.cache
def compile_entry_point(function: FunctionType, signature: Signature) -> Any:
    """Returns numba's `CFunc`, whose code lives as long as this process."""
    register_callees(function)
    names = {"carray": carray, "function": function}
    call = f"function({_write_items(signature, count(), names)})"
    has_result = function.__annotations__["return"] not in {None, "None"}
    source = f"def enter(pointers, words): {f'return {call}' if has_result else f'{call}; return 0'}"
    exec(source, names)  # noqa: S102 - Numba can unpack the words only in code that names each of them.
    return numba.cfunc("int64(CPointer(voidptr), CPointer(int64))", error_model="numpy")(names["enter"])


def emit_object_file(entry_point: Any, symbol: str, machine: Any) -> bytes | None:
    """Returns None if the code needs numba's library, as it does to allocate or to raise."""
    module = binding.parse_assembly(entry_point.inspect_llvm())
    module.link_in(binding.parse_assembly(_NO_REFERENCE_COUNTS))
    for value in (*module.functions, *module.global_variables):
        if value.name == entry_point.native_name:
            value.name = symbol
        elif not value.is_declaration:
            value.linkage = "internal"
    passes = binding.create_pass_builder(machine, binding.create_pipeline_tuning_options(speed_level=3))
    passes.getModulePassManager().run(module, passes)
    needed = (value.name for value in (*module.functions, *module.global_variables) if value.is_declaration)
    return machine.emit_object(module) if all(name.startswith("llvm.") for name in needed) else None


def _write_items(signature: Signature, positions: Iterator[int], names: dict[str, Any]) -> str:
    """Returns the expressions that rebuild a tuple's items from the words, and adds their types to `names`."""
    expressions = []
    for item in signature[1:]:
        if not isinstance(item, tuple):
            expressions.append("None" if item is None else f"words[{next(positions)}]")
            continue
        name = f"type{len(names)}"
        names[name] = item[0]
        if issubclass(item[0], tuple):
            expressions.append(f"{name}({_write_items(item, positions, names)})")
        else:
            pointer, shape = next(positions), "".join(f"words[{next(positions)}], " for _ in range(item[1]))
            expressions.append(f"carray(pointers[{pointer}], ({shape}), {name})")
    return ", ".join(expressions)
