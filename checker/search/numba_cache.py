"""Provides a disk cache for numba's compiled code that recovers from unreadable cache files.

Numba's own cache pickles the argument types of each function. If an update renames one of these classes or its module,
the file can no longer be unpickled. Numba fails on that before it notices that the file is outdated. Every call would
then fail until the user deleted the cache. A truncated file has the same effect.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from numba.core.caching import FunctionCache
from numba.core.dispatcher import Dispatcher


class _RecoveringCache(FunctionCache):
    """Treats an unreadable cache entry as a miss, so that numba recompiles the function and replaces the entry."""

    def load_overload(self, sig: Any, target_context: Any) -> Any:
        try:
            with suppress(ImportError, AttributeError, TypeError):  # Another release may have other internals.
                return self._load_without_compiler(sig, target_context)
            return super().load_overload(sig, target_context)  # type: ignore[no-untyped-call]
        except Exception:  # noqa: BLE001 - unpickling can raise any exception
            self._discard_index()
            return None

    def _load_without_compiler(self, sig: Any, target_context: Any) -> Any:
        """Numba's own method first imports all that it can compile, including SciPy, which takes half a second.

        Compiled loops over integers need only its memory manager.
        """
        from numba.core.runtime.nrt import rtsys

        rtsys.initialize(target_context)
        return self._load_overload(sig, target_context)  # type: ignore[no-untyped-call]

    def _discard_index(self) -> None:
        """Empties the cache's broken index file. Otherwise numba would fail on it again when saving the new code."""
        try:
            self.flush()  # type: ignore[no-untyped-call]
        except OSError:
            self.disable()  # type: ignore[no-untyped-call]


def enable_disk_cache(kernel: object) -> None:
    """Enables numba's disk cache for a function, as `njit(cache=True)` does, but tolerates unreadable cache files.

    Numba has no public option for that, so this sets a private attribute.
    """
    if isinstance(kernel, Dispatcher):  # With NUMBA_DISABLE_JIT set, `kernel` is a plain function with no cache.
        cache = _RecoveringCache(kernel.py_func)  # type: ignore[no-untyped-call]
        kernel._cache = cache  # type: ignore[attr-defined]  # noqa: SLF001
