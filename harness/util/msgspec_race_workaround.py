"""Works around a crash of msgspec when two threads decode a struct type for the first time.

msgspec 0.22 analyzes a struct's annotations at its first use, and caches the result before all fields are filled in.
The analysis runs Python code, so another thread can run meanwhile. That thread then dereferences a null pointer, and
the process dies with SIGSEGV.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

StructT = TypeVar("StructT", bound=msgspec.Struct)


def make_struct_decoding_thread_safe(struct_type: type[StructT]) -> type[StructT]:
    """A class decorator that makes a msgspec struct safe to decode from several threads.

    msgspec analyzes a struct type at its first use, and can crash if another thread uses the type meanwhile. So this
    decorator triggers the analysis at import time.
    """
    msgspec.json.Decoder(struct_type)
    return struct_type
